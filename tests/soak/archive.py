"""An archiver that copies all logs, and the check that the archive alone has every confirmed record."""

import asyncio
import json

from launcher.processes import Process, for_each, require, within

from .access import Identity
from .checker import History
from .cluster import SoakCluster
from .workloads import note_json


class Archiver:
    def __init__(self, cluster: SoakCluster, interval: int) -> None:
        self.cluster, self.interval = cluster, interval
        self.url = str(cluster.home / "archive")
        self.identity = Identity("archiver", {"*": ["read"]})
        self.process: Process | None = None
        # The first position from which a log's policy has waited for the archiver, if it had one before.
        self.firsts: dict[str, int] = {}

    async def set_up(self, logs: list[History], bucket: str | None) -> None:
        """Without the URL of a bucket, the archive is a directory."""
        if bucket:
            self.url = bucket
        await self.cluster.run("archive", "init", self.url)
        for log in logs:
            if log.max_age or log.max_bytes:
                self.firsts[log.name] = (await self.cluster.query("log", "show", log.name))["first"]

    async def run(self) -> None:
        """Restarts the archiver after each kill. It also exits if it finds no metastore at its start."""
        config = {"INKFAST_CONFIG": self.cluster.config("archiver")}
        command = [self.cluster.inkfast, "archive", "copy", self.url, "*", "--every", f"{self.interval}s"]
        while True:
            self.process = process = await self.cluster.supervisor.start("archiver", command, config)
            status = await process.child.wait()
            require(process.was_stopped or status == 1, f"unprompted: {process.describe_exit()}")
            await asyncio.sleep(1)

    async def finish(self) -> None:
        """Copies the rest, while the other archiver is still running."""
        await self.cluster.run("--config", self.cluster.config("archiver"), "archive", "copy", self.url, "*")
        await for_each(await self._names(), self._check)

    async def _names(self) -> list[str]:
        """The listing only warns of a folder that belongs to no log, and no check by name would find that folder."""
        command = [self.cluster.inkfast, "archive", "list", self.url, "-o", "json"]
        process = await self.cluster.supervisor.start("archive-list", command, {})
        output = await process.output()
        require(await process.wait() == 0, process.describe_exit())
        for line in process.errors().splitlines():
            require("warning:" not in line or "waiting and retrying" in line, f"archive list: {line}")
        return sorted({log["log"] for log in json.loads(output)})

    async def _check(self, name: str) -> None:
        """Only a log that was trimmed before its policy waited for the archiver may have a hole."""
        options = ["--allow-holes"] if self.firsts.get(name) else []
        await self.cluster.run("archive", "check", self.url, name, *options)

    async def verify(self, log: History) -> None:
        position = self.firsts.get(log.name, 0)
        command = [self.cluster.inkfast, "archive", "read", self.url, log.name, "--from", position, "--json"]
        process = await self.cluster.supervisor.start("command-archive", command, {})
        while line := await within(f"reading {log.name} from the archive", process.receive()):
            note_json(log, "the archive", position, line)
            position += 1
        log.require(await process.wait() == 0, process.describe_exit())
        log.require(position == max(log.records) + 1, f"the archive ends at {position}, before {max(log.records)}")
