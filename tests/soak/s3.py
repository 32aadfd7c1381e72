"""A bucket of MinIO on loopback, behind the proxy of tests/processes/archive that enforces Amazon's rules."""

import asyncio
import json
from pathlib import Path

from launcher.processes import Failure, Process, Supervisor, require, within

from .progress import report

TEST = "archive::servers::serve_for_the_soak_test"
URL = "s3://logs/soak"
REFUSAL = "Amazon would refuse"


class S3:
    def __init__(self, supervisor: Supervisor, program: Path, home: Path) -> None:
        self.supervisor = supervisor
        self.program = program
        self.folder = home / "s3"
        self.process: Process | None = None

    async def start(self) -> None:
        """Returns at once, so that the server starts while the cluster is deployed."""
        self.folder.mkdir()
        command: list[object] = [self.program, "--ignored", "--exact", TEST, "--nocapture"]
        self.process = await self.supervisor.start("s3", command, {"INKFAST_FOLDER": self.folder})
        self.process.is_fixture = True

    async def connect(self) -> str | None:
        """Gives all later processes the endpoint and the keys. Returns the URL, or None if MinIO is not installed."""
        variables = await within("the start of MinIO", self._receive_variables())
        if variables is None:
            report("skipped: S3, which needs `minio`, so the archive is a directory")
            return None
        endpoint = variables["AWS_ENDPOINT_URL"]
        require(endpoint.startswith("http://127.0.0.1:"), f"the endpoint of S3 is not on loopback: {endpoint}")
        self.supervisor.variables.update(variables)
        self.supervisor.spawn(self._watch())
        report(f"the archive is {URL} at {endpoint}")
        return URL

    async def _receive_variables(self) -> dict[str, str] | None:
        assert self.process
        # The test program prints lines of its own too.
        while (line := await self.process.receive()) is not None:
            if line.startswith("s3 "):
                variables: dict[str, str] | None = json.loads(line.removeprefix("s3 "))
                return variables
        await self.process.wait()
        raise Failure(f"{TEST} has printed no endpoint: {self.process.describe_exit()}")

    async def _watch(self) -> None:
        assert self.process
        while True:
            self.require_no_refusals()
            require(self.process.is_running, f"unprompted: {self.process.describe_exit()}")
            await asyncio.sleep(2)

    def require_no_refusals(self) -> None:
        """A command may survive a refused request, so only the proxy's output shows all of them."""
        assert self.process
        for line in self.process.errors().splitlines():
            require(REFUSAL not in line, line)
