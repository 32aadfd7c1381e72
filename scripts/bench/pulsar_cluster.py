"""Apache Pulsar: ZooKeeper, stock brokers, and the client programs that client/java/pulsar/check has built."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from bookkeeper_cluster import ALLOW_UNSAFE, start_zookeeper
from launcher.cluster import Cluster
from launcher.processes import Process, Supervisor, require, until
from peers import free_ports, run_tool, start_server, write_properties
from script import HERE

ADAPTER = HERE.parents[1] / "client/java/pulsar"
OPENED_PACKAGES = ["java.io", "java.lang", "java.nio", "java.util.zip", "jdk.internal.misc", "sun.net", "sun.nio.ch"]
JVM_OPTIONS = [
    ALLOW_UNSAFE,
    *(f"--add-opens=java.base/{name}=ALL-UNNAMED" for name in OPENED_PACKAGES),
    "--add-opens=java.base/jdk.internal.platform=ALL-UNNAMED",
    "--add-opens=java.management/sun.management=ALL-UNNAMED",
    "--enable-native-access=ALL-UNNAMED",
    "-Dio.netty.tryReflectionSetAccessible=true",
    "-Djava.net.preferIPv4Stack=true",
    f"-Dlog4j2.configurationFile={ADAPTER}/src/test/resources/log4j2.properties",
]


@dataclass
class Broker:
    name: str
    port: int
    web_port: int
    process: Process | None = None

    @property
    def running(self) -> Process:
        assert self.process, f"{self.name} is down"
        return self.process


async def admit_pulsar(cluster: Cluster) -> dict[str, object]:
    """Gives Pulsar a certificate and its namespace, denies all else, and returns the lines of broker.conf."""
    await cluster.run("certs", "create", "--dir", cluster.certs, "--role", "client", "--name", "pulsar")
    await cluster.run("access", "grant", "pulsar", "pulsar", "--namespace", "--write", "--delete")
    await cluster.run("access", "close")
    cluster.write_config("pulsar", cluster.certs)
    return {
        "managedLedgerStorageClassName": "io.inkfast.pulsar.InkfastStorage",
        "inkfastConfig": cluster.config("pulsar"),
    }


class Pulsar:
    """A cluster of one release, with its files in `home`."""

    def __init__(self, supervisor: Supervisor, home: Path, release: str, jvm_options: Sequence[str]) -> None:
        home.mkdir(exist_ok=True)
        self.supervisor = supervisor
        self.home = home
        class_path = ADAPTER / f"target/{release}.classpath"
        require(class_path.exists(), f"{class_path} is missing: run client/java/pulsar/check --all")
        self.class_path = class_path.read_text().strip()
        self.java = ["java", *JVM_OPTIONS, *jvm_options, "-cp", self.class_path]
        self.zookeeper_port = 0
        self.brokers: list[Broker] = []

    @property
    def zookeeper(self) -> str:
        return f"127.0.0.1:{self.zookeeper_port}"

    async def start_zookeeper(self) -> None:
        self.zookeeper_port = await start_zookeeper(self.supervisor, self.home, self.java)

    async def initialize(self, broker_count: int) -> None:
        """Runs `pulsar initialize-cluster-metadata`, with one transaction coordinator. It starts no broker."""
        ports = free_ports(2 * broker_count)
        for number in range(broker_count):
            self.brokers.append(Broker(f"{self.home.name}-broker-{number}", ports.pop(), ports.pop()))
        store = f"zk:{self.zookeeper}"
        options = ["--cluster", "test", "--metadata-store", store, "--configuration-metadata-store", store]
        options += ["--web-service-url", self.web_url, "--broker-service-url", self.url]
        options += ["--initial-num-transaction-coordinators", "1"]
        await run_tool(self.supervisor, "setup", *self.java, "org.apache.pulsar.PulsarClusterMetadataSetup", *options)

    @property
    def url(self) -> str:
        return "pulsar://" + ",".join(f"127.0.0.1:{broker.port}" for broker in self.brokers)

    @property
    def web_url(self) -> str:
        return "http://" + ",".join(f"127.0.0.1:{broker.web_port}" for broker in self.brokers)

    def write_conf(self, broker: Broker, settings: Mapping[str, object]) -> Path:
        own = {
            "clusterName": "test",
            "metadataStoreUrl": f"zk:{self.zookeeper}",
            "bindAddress": "127.0.0.1",
            "advertisedAddress": "127.0.0.1",
            "brokerServicePort": broker.port,
            "webServicePort": broker.web_port,
            # Virtual machines do not report the speed of their network.
            "loadBalancerOverrideBrokerNicSpeedGbps": 10,
        }
        return write_properties(self.home / f"{broker.name}.conf", {**own, **settings})

    async def launch(self, broker: Broker, settings: Mapping[str, object]) -> Process:
        """Starts a broker, and does not wait for it."""
        file = self.write_conf(broker, settings)
        starter = ["-Dlog.level=info", "org.apache.pulsar.PulsarBrokerStarter", "--broker-conf", file]
        broker.process = await start_server(self.supervisor, broker.name, *self.java, *starter)
        return broker.process

    async def start(self, broker: Broker, settings: Mapping[str, object]) -> None:
        process = await self.launch(broker, settings)

        def is_ready() -> bool:
            require(process.is_running, process.describe_exit())
            return "PulsarService started" in process.errors()

        await until(f"the start of {broker.name}", is_ready)

    async def start_client(self, program: str) -> Process:
        command = [*self.java, f"io.inkfast.pulsar.programs.{program}", self.url, self.web_url]
        return await self.supervisor.start(f"{self.home.name}-{program}", command, {})
