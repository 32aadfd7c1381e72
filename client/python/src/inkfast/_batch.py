"""Records with several commands: the message `Batch` of batch.proto."""

from collections.abc import Iterable

from . import _convert

# Field 1, with a length.
_TAG = 0x0A
_LENGTH_BITS_MAX = 35


def encode(commands: Iterable[_convert.Buffer]) -> bytes:
    record = bytearray()
    for command in commands:
        data = _convert.data("a command", command)
        record.append(_TAG)
        length = len(data)
        while length >= 0x80:
            record.append(length & 0x7F | 0x80)
            length >>= 7
        record.append(length)
        record += data
    if not record:
        raise ValueError("a batch needs at least one command")
    return bytes(record)


def decode(record: bytes) -> list[bytes] | None:
    """Returns None unless the record is exactly the encoding of at least one command."""
    commands, offset = [], 0
    while offset < len(record) and record[offset] == _TAG:
        length = 0
        for shift in range(0, _LENGTH_BITS_MAX, 7):
            offset += 1
            if offset == len(record):
                return None
            length |= (record[offset] & 0x7F) << shift
            if record[offset] < 0x80:
                break
        commands.append(record[offset + 1 : offset + 1 + length])
        offset += 1 + length
    return commands if commands and encode(commands) == record else None
