"""Apache Kafka: a controller and three brokers, with acks=all and min.insync.replicas=2. A log is a partition.

Kafka waits for all three replicas while they are in sync, whereas Inkfast and BookKeeper wait for two. By default, it
acknowledges from memory. With fsync, a topic has flush.messages=1. With TLS, the clients and the replication use it.
"""

import os
import time
from pathlib import Path

from loads import Appends, Read, System
from processes import Process, Processes, build_client, free_ports

# The best linger.ms and batch.size of those that were tried, by record size and window. Others get 0 and 16 KiB.
BATCHES = {
    (1024, 1000): (5, 256 << 10),
    (128, 1000): (1, 64 << 10),
    (128, 16000): (5, 256 << 10),
    (65536, 32): (0, 1 << 20),
}
# On two cores, the JVMs take three minutes to reach their speed. At first they have a fifth of it.
WARM_UP = [Appends("", *load) for load in [(1024, 1), (128, 8), (1024, 1000), (128, 1000)]] * 9
BROKER_SETTINGS = {
    "controller.listener.names": "CONTROLLER",
    "min.insync.replicas": 2,
    "log.segment.delete.delay.ms": 0,
    "message.max.bytes": 8 << 20,
    "replica.fetch.max.bytes": 8 << 20,
    # The kernel sizes the socket buffers.
    "socket.send.buffer.bytes": -1,
    "socket.receive.buffer.bytes": -1,
    "replica.socket.receive.buffer.bytes": -1,
}


class Kafka(System):
    def __init__(self, name: str, client: Process, has_fsync: bool, can_read: bool) -> None:
        self.name, self.client, self.has_fsync, self.can_read = name, client, has_fsync, can_read

    def append(self, load: Appends, seconds: int) -> tuple[float, float] | None:
        # Kafka is not made for a thousand partitions with one record in flight each.
        if load.logs > 1:
            return None
        batches = BATCHES.get((load.record_bytes, load.window), (0, 16 << 10))
        rate, p99_us = self.client.ask("append", load.record_bytes, load.window, seconds, *batches, self.has_fsync)
        return rate, p99_us

    def settle(self) -> None:
        # The brokers delete the topics, and the kernel writes the rest back.
        time.sleep(8)
        os.sync()

    def fill(self, load: Read) -> None:
        self.client.ask("fill", load.record_bytes, load.records)
        for _ in range(10):
            self.read(load)

    def read(self, load: Read) -> float:
        return self.client.ask("read", load.record_bytes, load.records)[0]


def build() -> str:
    return build_client("kafka")


def start(processes: Processes, has_tls: bool) -> list[System]:
    java = ["java", "-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:+AlwaysPreTouch"]
    java += ["-cp", build()]
    protocol, ports = "SSL" if has_tls else "PLAINTEXT", free_ports(4)
    tls = create_certificate(processes) if has_tls else {}
    nodes = []
    for node, port in enumerate(ports):
        settings = {
            "node.id": node,
            "process.roles": "broker" if node else "controller",
            "log.dirs": processes.home / f"kafka-{node}",
            "listeners": f"{protocol if node else 'CONTROLLER'}://127.0.0.1:{port}",
            "listener.security.protocol.map": f"CONTROLLER:PLAINTEXT,{protocol}:{protocol}",
            "inter.broker.listener.name": protocol,
            "controller.quorum.voters": f"0@127.0.0.1:{ports[0]}",
        }
        file = processes.write_properties(f"kafka-{node}.properties", {**BROKER_SETTINGS, **settings, **tls})
        tool = ["kafka.tools.StorageTool", "format", "--cluster-id", "aW5rZmFzdC1rYWZrYS1yaQ", "--config"]
        processes.start(f"format-{node}", *java, *tool, file).wait_for_success()
        nodes.append(processes.start(f"kafka-{node}", *java, "kafka.Kafka", file))
    for process, port in zip(nodes, ports, strict=True):
        process.wait_for_port(port)
    servers = {"bootstrap.servers": ",".join(f"127.0.0.1:{port}" for port in ports[1:]), "security.protocol": protocol}
    config = processes.write_properties("client.properties", {**servers, **tls})
    client = processes.start("kafka-client", *java, "KafkaLoad", config, has_pipes=True)
    default = Kafka("Kafka", client, has_fsync=False, can_read=True)
    # The JVMs get warm sooner without fsync, because they handle more requests.
    for load in WARM_UP:
        default.append(load, 4)
    default.settle()
    if has_tls:
        return [Kafka("Kafka with TLS and fsync", client, has_fsync=True, can_read=True)]
    return [default, Kafka("Kafka with fsync", client, has_fsync=True, can_read=False)]


def create_certificate(processes: Processes) -> dict[str, str | Path]:
    """Creates one self-signed certificate for all brokers and clients, and returns the settings that use it."""
    certificate, key = processes.home / "certificate.pem", processes.home / "key.pem"
    request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    names = ["-subj", "/CN=kafka", "-addext", "subjectAltName=IP:127.0.0.1"]
    processes.start("openssl", *request, *names, "-keyout", key, "-out", certificate).wait_for_success()
    key.write_text(key.read_text() + certificate.read_text())
    return {
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": key,
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": certificate,
        # Inkfast prefers the same cipher, which is faster than Java's default.
        "ssl.cipher.suites": "TLS_AES_128_GCM_SHA256",
    }
