"""A minimal admin client of the metastore. The field numbers are those of metastore/src/messages.proto."""

import asyncio
import importlib
import io
import os
import select
import socket
import ssl
import struct
import time
from pathlib import Path

from launcher.processes import DEADLINE
from script import note

from .cluster import ScaleCluster

PROTOCOL_VERSION = 4
WRITES_PER_TRANSACTION = 1000
TRIES_MAX = 10
# A frame begins with its length, which includes the following byte for its kind.
FRAME_HEADER = struct.Struct("<IB")
HANDSHAKE_STREAM = 0
REQUEST_STREAM = 4


def varint(value: int) -> bytes:
    encoded = bytearray()
    while value > 127:
        encoded.append(value & 127 | 128)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def read_varint(source: io.BytesIO) -> int:
    byte = source.read(1)[0]
    if byte < 128:
        return byte
    return byte & 127 | read_varint(source) << 7


def integer(field: int, value: int) -> bytes:
    """Encodes a protobuf field with an integer."""
    return varint(field << 3) + varint(value)


def nested(field: int, value: bytes) -> bytes:
    """Encodes a protobuf field with bytes, a string or a message."""
    return varint(field << 3 | 2) + varint(len(value)) + value


class Connection:
    def __init__(self, address: str, certs: Path) -> None:
        # These are imported by name, so that the type check does not need the package.
        configuration = importlib.import_module("aioquic.quic.configuration")
        connection = importlib.import_module("aioquic.quic.connection")
        self._events = importlib.import_module("aioquic.quic.events")

        settings = configuration.QuicConfiguration(alpn_protocols=["inkfast"], server_name="metastore.inkfast.inkfast")
        # The library cannot verify a certificate with an Ed25519 key, and the server is this script's own, on loopback.
        settings.verify_mode = ssl.CERT_NONE
        settings.load_cert_chain(certs / "admin.pem", certs / "admin.key")
        host, port = address.split(":")
        self._udp = socket.socket(type=socket.SOCK_DGRAM)
        self._udp.connect((host, int(port)))
        self._received = b""
        self._quic = connection.QuicConnection(configuration=settings)
        self._quic.connect(self._udp.getpeername(), time.monotonic())
        hello = integer(1, PROTOCOL_VERSION) + integer(2, PROTOCOL_VERSION) + nested(4, os.urandom(16))
        self._send(HANDSHAKE_STREAM, hello)
        self._receive()

    def call(self, requests: list[bytes], expected_field: int) -> io.BytesIO:
        """Sends requests at once, and waits for all responses. Returns the last one, after its field's tag."""
        for request in requests:
            self._send(REQUEST_STREAM, request)
        for _ in requests:
            response = io.BytesIO(self._receive())
            if read_varint(response) >> 3 != expected_field:
                raise ConnectionError(f"the member has refused a request: {response.getvalue()!r}")
        return response

    def _send(self, stream: int, body: bytes) -> None:
        frame = FRAME_HEADER.pack(len(body) + 1, 1) + body
        self._quic.send_stream_data(stream, frame, end_stream=stream == HANDSHAKE_STREAM)

    def _receive(self) -> bytes:
        length, _ = FRAME_HEADER.unpack(self._read(FRAME_HEADER.size))
        return self._read(length - 1)

    def _read(self, count: int) -> bytes:
        deadline = time.monotonic() + DEADLINE
        while len(self._received) < count:
            if time.monotonic() > deadline:
                raise RuntimeError(f"the metastore has not responded for {DEADLINE} s")
            self._exchange_datagrams()
        data = self._received[:count]
        self._received = self._received[count:]
        return data

    def _exchange_datagrams(self) -> None:
        for datagram, _ in self._quic.datagrams_to_send(time.monotonic()):
            self._udp.send(datagram)
        wait = min(max(self._quic.get_timer() - time.monotonic(), 0.001), 0.5)
        if not select.select([self._udp], [], [], wait)[0]:
            self._quic.send_ping(0)
        while select.select([self._udp], [], [], 0)[0]:
            self._quic.receive_datagram(*self._udp.recvfrom(65536), time.monotonic())
        if self._quic.get_timer() <= time.monotonic():
            self._quic.handle_timer(time.monotonic())
        while event := self._quic.next_event():
            if isinstance(event, self._events.StreamDataReceived):
                self._received += event.data
            elif isinstance(event, self._events.ConnectionTerminated):
                raise ConnectionError(f"the connection to the metastore was closed: {event.reason_phrase}")


class Metastore:
    def __init__(self, cluster: ScaleCluster) -> None:
        self._cluster = cluster
        self._connection: Connection | None = None

    async def allocate_ledgers(self, count: int) -> range:
        allocated = await self._call([nested(5, nested(1, b"ledgers") + integer(2, count))], expected_field=4)
        # The range's length and the tag of its start come first. The start is present, because ledger 0 exists.
        allocated.read(2)
        start = read_varint(allocated)
        return range(start, start + count)

    async def put(self, values: dict[str, bytes]) -> None:
        """Writes keys in concurrent transactions, and waits for all of them."""
        writes = [nested(2, nested(1, key.encode()) + nested(2, nested(1, values[key]))) for key in sorted(values)]
        transactions = []
        for start in range(0, len(writes), WRITES_PER_TRANSACTION):
            transactions.append(nested(4, b"".join(writes[start : start + WRITES_PER_TRANSACTION])))
        await self._call(transactions, expected_field=3)

    async def _call(self, bodies: list[bytes], expected_field: int) -> io.BytesIO:
        """Repeats the requests, with the same ids, if the leader changes."""
        requests = [body + nested(15, os.urandom(16)) for body in bodies]
        for _ in range(TRIES_MAX):
            try:
                if self._connection is None:
                    leader = await self._cluster.leader()
                    self._connection = await asyncio.to_thread(Connection, leader.address, self._cluster.certs)
                return await asyncio.to_thread(self._connection.call, requests, expected_field)
            except ConnectionError as error:
                note(f"connecting to the leader again: {error}")
                self._connection = None
                await asyncio.sleep(3)
        raise RuntimeError(f"a request to the metastore has failed {TRIES_MAX} times")
