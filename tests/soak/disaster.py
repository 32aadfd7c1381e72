"""Restores all logs into a new cluster, and runs the applications on it again."""

import asyncio

from launcher.processes import for_each, require, until, within

from .access import Access
from .checker import History
from .clients import Context
from .cluster import WAIT
from .imports import Imports
from .progress import report
from .service import Service
from .workloads import Consumer, Workloads, note_takeover, read_range


class Disaster:
    """bookie/docs/disaster-recovery.md, "The whole cluster"."""

    def __init__(
        self, context: Context, workloads: Workloads, service: Service, imports: Imports, access: Access
    ) -> None:
        self.context = context
        self.cluster = context.cluster
        self.workloads = workloads
        self.service = service
        self.imports = imports
        self.access = access
        self.backup = self.cluster.home / "last.backup"

        self.busy_logs = [workloads.bulk, workloads.events]
        # The backup has the seals of these logs. The applications continue on all others.
        self.sealed = [log for log in workloads.logs if log not in self.busy_logs]
        self.continued = [*self.busy_logs, *service.logs, *imports.logs]
        self.writers = [writer for writer in workloads.busy_writers if writer.log in self.busy_logs]
        self.consumers: list[Consumer] = []
        for client in (*workloads.followers, *workloads.late_consumers):
            if isinstance(client, Consumer) and client.log in self.busy_logs:
                self.consumers.append(client)
        # For each log and consumer, the last commit that was confirmed before the backup.
        self._commits: dict[tuple[str, str], int] = {}

    async def seal_and_back_up(self) -> None:
        """Seals all logs that have a busy writer, a consumer or a tail, which ends those clients.

        Like a scheduled one, the backup is older than the last records, commits and seals.
        """
        await for_each(self.sealed, self._seal)
        for log in self.continued:
            for name, cursor in log.cursors.items():
                self._commits[log.name, name] = cursor.confirmed
        await self.cluster.run("metastore", "backup", self.backup)
        await self._seal_consumed_logs()

    async def _seal_consumed_logs(self) -> None:
        await for_each([log for log in self.continued if log.cursors], self._seal)

    async def _seal(self, log: History) -> None:
        await self.cluster.run("log", "seal", log.name, "--yes")

    async def restore(self, archive: str) -> None:
        cluster = self.cluster
        await cluster.run("archive", "restore", archive, "--all", "--settings", self.backup)
        # The restore itself must deny access by default. It gives the logs new ledgers, and deletes ledger 0.
        await self.access.verify_acls()
        await cluster.run("status", *WAIT)

        report("reading the restored logs")
        await for_each([*self.sealed, *self.continued], self._verify_restored)
        await for_each(self.sealed, self._require_seal)
        await for_each(self.continued, self._accept_gap)
        reader = self.workloads.readers[0].name
        await cluster.run("--config", cluster.config(reader), "log", "read", "archive")
        stranger = self.workloads.stranger.name
        output, problem = await cluster.attempt("--config", cluster.config(stranger), "log", "read", "archive")
        require(output is None and stranger in problem, f"the restore has lost the ACLs: {problem}")

    async def _verify_restored(self, log: History) -> None:
        if positions := retained(log):
            await read_range(self.cluster, log, "the restored log", positions, "--to", positions[-1])

    async def _require_seal(self, log: History) -> None:
        log.require((await self.cluster.query("log", "show", log.name))["sealed"], "the restore has lost the seal")

    async def _accept_gap(self, log: History) -> None:
        """A takeover without records fixes the end of the gap, which the operator passes to the applications."""
        end = retained(log).stop
        log.last_lost_epoch = max(log.takeovers)
        identity = self.service.name if log in self.service.logs else "admin"
        output = await self.cluster.run("--config", self.cluster.config(identity), "log", "write", log.name)
        start = log.takeovers[note_takeover(log, output)]
        log.require(start > end, f"the restore has left no gap: {output}")
        gaps = (await self.cluster.query("log", "show", log.name))["gaps"]
        log.require(gaps == [{"from": end, "to": start}], f"has the gaps {gaps}, and not one from {end} to {start}")
        log.gap = range(end, start)
        for name, cursor in log.cursors.items():
            cursor.confirmed = self._commits[log.name, name]

    async def run_again(self) -> None:
        """Runs the service, an import, and the writers and consumers of two busy logs, with their old histories."""
        report("running the applications again")
        service = self.service
        states = {log.name: retained(log) for log in service.logs}
        snapshots = sum(1 for log in service.logs if log.snapshot)
        await self.cluster.run("metastore", "resume-retention")
        self.context.ending.clear()
        service.has_stopped_writing.clear()
        running = [self.cluster.supervisor.spawn(it.run()) for it in (service, *self.writers, *self.consumers)]

        await self.imports.fast.run()
        written = [*self.busy_logs, *service.logs]
        await until("a confirmation after each gap", lambda: all(has_continued(log) for log in written))
        for tenant in service.tenants:
            expected = states[tenant.log.name]
            loaded = tenant.restored_state
            tenant.log.require(loaded == list(expected), f"the service has loaded {loaded}, and not {expected}")
        report(f"  the service has loaded {sum(map(len, states.values()))} records, with {snapshots} snapshots")
        # The next instance replays the old and the new records.
        await within("the failover of the restored service", service.fail_over())

        self.context.ending.set()
        await within("the end of the tenants", service.has_stopped_writing.wait())
        await self._seal_consumed_logs()
        await within("the end of the restored applications", asyncio.gather(*running))
        await for_each([*written, self.imports.fast.log], self._verify_continued)
        await self.cluster.run("status", *WAIT)

    async def _verify_continued(self, log: History) -> None:
        assert log.gap
        info = await self.cluster.query("log", "show", log.name)
        log.starts_at(info["first"])
        positions = range(max(info["first"], log.gap.stop), info["next"])
        await read_range(self.cluster, log, "the read after the gap", positions, "--from", positions.start)
        for it in (*self.consumers, *self.service.consumers):
            if it.log is log:
                log.require(it.position == positions.stop, f"{it.name} ended at {it.position}, not at {positions.stop}")
        log.verify_records(positions.stop)


def retained(log: History) -> range:
    """Returns the positions that a log had in the lost cluster, until the applications continue it."""
    return range(max(log.trims, default=0), max(log.records) + 1)


def has_continued(log: History) -> bool:
    assert log.gap
    return log.confirmed_end > log.gap.stop
