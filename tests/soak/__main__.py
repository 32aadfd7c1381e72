"""Runs the phases of a soak test: deployment, operations under load, verification, and a disaster."""

import argparse
import asyncio
import random
import shutil
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path

from launcher.processes import DEADLINE, Failure, Supervisor, for_each, until, within

from . import network
from .access import Access
from .archive import Archiver
from .checker import History
from .clients import ROOT, Context
from .cluster import WAIT, SoakCluster
from .disaster import Disaster
from .health import HealthWatch
from .imports import Imports
from .ledgers import REPLICATION, StripedLedgers
from .operators import LONG_RUN, ClientOperator, ServerOperator, scale_of
from .progress import report
from .resources import ResourceWatch, require_no_panics
from .s3 import S3
from .service import Service
from .workloads import Workloads, read_range


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/soak")
    parser.add_argument("--seconds", type=int, default=600, help="how long new operations start (default: 600)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="default: a random one")
    parser.add_argument("--rate", type=int, default=512, help="KiB/s of the busiest log (default: 512)")
    parser.add_argument("--tenants", type=int, default=200, help="the number of the service's logs (default: 200)")
    parser.add_argument("--old", type=Path, help="the command of an earlier release, from which to upgrade")
    parser.add_argument("--dir", type=Path, default=ROOT / "target/soak", help="where the run's directory is created")
    for name in ("--inkfast", "--library", "--rust-driver", "--processes"):
        parser.add_argument(name, type=Path, required=True, help=argparse.SUPPRESS)
    return parser.parse_args()


class Soak:
    def __init__(self, arguments: argparse.Namespace, home: Path) -> None:
        # Copies, so that a build during the run changes nothing.
        inkfast = Path(shutil.copy(arguments.inkfast, home / "inkfast"))
        library = Path(shutil.copy(arguments.library, home / "libinkfast_c.so"))
        rust_driver = Path(shutil.copy(arguments.rust_driver, home / "rust-driver"))
        processes = Path(shutil.copy(arguments.processes, home / "processes"))
        self.seconds: int = arguments.seconds
        self.supervisor = Supervisor(home / "logs")
        self.cluster = SoakCluster(self.supervisor, home, inkfast, arguments.old and arguments.old.resolve())
        self.context = Context(self.cluster, arguments.seed, library, rust_driver, asyncio.Event())
        self.workloads = Workloads(self.context, arguments.rate << 10, scale_of(self.seconds))
        self.service = Service(self.context, max(2, arguments.tenants))
        self.imports = Imports(self.context, arguments.rate << 10, scale_of(self.seconds))
        self.ledgers = StripedLedgers(self.context)
        self.logs = [*self.workloads.logs, *self.service.logs, *self.imports.logs]
        self.s3 = S3(self.supervisor, processes, home)
        # Each pass stores an object for each active log.
        self.archiver = Archiver(self.cluster, interval=max(2, arguments.tenants // 10))
        programs = [*self.workloads.identities(), self.service.identity, self.archiver.identity, self.ledgers.identity]
        programs += [importer.identity for importer in self.imports.importers]
        self.access = Access(self.cluster, programs)
        self.health = HealthWatch(self.cluster)
        self.servers = ServerOperator(
            self.cluster, self.workloads, self.service, self.imports, self.seconds, self.access, self.health
        )
        self.clients = ClientOperator(
            self.cluster, self.workloads, self.service, self.imports, self.seconds, self.archiver
        )
        self.disaster = Disaster(self.context, self.workloads, self.service, self.imports, self.access)
        self.resources = ResourceWatch(self.cluster, self.logs)

    async def run(self) -> None:
        try:
            await self.supervisor.run(self._phases())
        finally:
            self._summarise()
        require_no_panics(self.supervisor.logs)
        self.s3.require_no_refusals()
        self.access.check_audit_logs()
        self.access.require_intended_denials()
        self.resources.require_no_leaks()

    async def _phases(self) -> None:
        workloads, service, spawn = self.workloads, self.service, self.supervisor.spawn
        spawn(self.resources.run())
        spawn(self.access.watch_audit_logs())
        await self.s3.start()
        await self.cluster.slow_down_disks(ROOT / "scripts/bench/volume.c")
        await self.cluster.deploy(list(self.access.identities))
        await self.access.set_up()
        await workloads.set_up()
        await service.set_up()
        report("deployed")
        until_ending = [spawn(it.run()) for it in (*workloads.quiet_writers, *workloads.readers)]
        until_seal = [spawn(it.run()) for it in (*workloads.busy_writers, *workloads.followers, service)]
        until_seal += [spawn(consumer.run()) for consumer in workloads.late_consumers]
        await workloads.await_confirmations(workloads.logs)
        await until("a confirmation for each tenant", lambda: all(log.confirmations for log in service.logs))
        until_ending.append(spawn(workloads.watch_progress()))
        if not self.cluster.is_upgraded:
            await asyncio.sleep(min(120, self.seconds / 4))  # The earlier release stores and trims some segments.
            await self.servers.perform(self.servers.upgrade)
            await workloads.set_policies()
        await self.archiver.set_up(workloads.logs, await self.s3.connect())
        await service.set_policies()
        for importer in self.imports.importers:
            await importer.set_up()
        archiving = spawn(self.archiver.run())
        # These need upgraded servers. After the roll, a trim of the log `archive` has something to delete.
        await self.cluster.run("log", "roll", "archive")
        until_ending += [spawn(intruder.run()) for intruder in workloads.intruders]
        await self.cluster.run("log", "options", "archive", *REPLICATION, "--segment-bytes", "256KiB")
        until_ending.append(spawn(self.ledgers.run()))
        await self.cluster.run("bookie", "repairs", "--delay", "5s")
        spawn(self.health.watch_status())
        spawn(self.health.watch_metrics())
        await self._ordinary_events()
        if self.seconds >= LONG_RUN:
            await self._change_addresses()
        end = time.monotonic() + self.seconds
        await asyncio.gather(self.servers.run(end), self.clients.run(end))
        await within("the end of the paused commands", asyncio.gather(*self.servers.paused, *self.clients.paused))
        # Retention may have trimmed all earlier imports, and the restore is to have one.
        await self.imports.fast.run()
        await workloads.await_late_consumers()

        report("verifying")
        self.context.ending.set()
        await within("the end of the idle writers, readers and intruders", asyncio.gather(*until_ending))
        await within("the end of the tenants", service.has_stopped_writing.wait())
        await for_each([log for log in self.logs if log.max_age or log.max_bytes], self._await_retention)
        await self.cluster.run("log", "retain", "--matching", "*", "--forever", "--yes")
        await self.disaster.seal_and_back_up()
        await within("the end of the busy writers, consumers and tails", asyncio.gather(*until_seal))
        await self.cluster.run("status", *WAIT)
        await self.access.verify()
        await self.archiver.finish()
        archiving.cancel()
        if self.archiver.process:
            await self.archiver.process.stop()
        report("reading the archive")
        await for_each(self.logs, self.archiver.verify)
        with self.health.fault():
            await self._verify_replicas()
            report("destroying all servers")
            await self.cluster.rebuild()
        await self.health.await_calm()
        with self.health.event("restore_archive"):
            await self.disaster.restore(self.archiver.url)
        with self.health.event("run_again"):
            await self.disaster.run_again()
        await self.health.verify()

    async def _ordinary_events(self) -> None:
        """Performs ordinary events before any fault can excuse an alarm."""
        servers = self.servers
        await self.health.await_calm()
        with self.health.event("failover"):
            await self.clients.perform(self.clients.kill_leader)
            await self.clients.perform(self.clients.fail_over_service)
            await self.workloads.await_confirmations(self.workloads.busy_logs)
        operations = [servers.import_over_limited_link, servers.restart_rack]
        if self.seconds >= LONG_RUN:
            with self.health.event("import_file"):
                await self.clients.perform(self.clients.import_file)
            await self.clients.perform(self.clients.delay_consumer)
            operations += [servers.rolling_restart, servers.join_member, servers.drain_bookie, servers.rebalance]
        for operation in operations:
            await servers.perform(operation)

    async def _change_addresses(self) -> None:
        """No client is restarted yet, so those that are running must find the new addresses."""
        servers = self.servers
        for operation in (servers.move_member, servers.swap_members, servers.move_bookies, servers.swap_bookies):
            await servers.perform(operation)

    async def _await_retention(self, log: History) -> None:
        """Waits until the policy has trimmed what is overdue."""
        overdue, deadline = log.overdue(), time.monotonic() + DEADLINE
        while (first := (await self.cluster.query("log", "show", log.name))["first"]) < overdue:
            log.require(time.monotonic() < deadline, f"retention has trimmed to {first}, but {overdue} is overdue")
            await asyncio.sleep(1)

    async def _verify_replicas(self) -> None:
        """A healthy status means that all three replicas are complete, so the logs are read without two bookies."""
        for bookie in self.servers.random.sample(self.cluster.bookies, 2):
            report(f"reading without {bookie.name}")
            await self.cluster.stop(bookie, signal.SIGTERM)
        await for_each(self.logs, self._verify)

    async def _verify(self, log: History) -> None:
        info = await self.cluster.query("log", "show", log.name)
        first, end = info["first"], info["next"]
        log.starts_at(first)
        await read_range(self.cluster, log, "the final read", range(first, end))
        for it in (*self.workloads.followers, *self.workloads.late_consumers, *self.service.consumers):
            log.require(it.log is not log or it.position == end, f"{it.name} ended at {it.position}, not at {end}")
        log.verify(end)

    def _summarise(self) -> None:
        report(f"striped ledgers: {self.ledgers.verified_ledgers} with {self.ledgers.verified_entries} entries")
        groups = {f"log {log.name}": [log] for log in (*self.workloads.logs, *self.imports.logs)}
        groups["tenants"] = self.service.logs
        for name, logs in groups.items():
            report(
                f"{name}: {sum(log.confirmations for log in logs)} confirmed, "
                f"{sum(len(log.refusals) for log in logs)} refused, "
                f"{sum(log.trimmed_records() for log in logs)} trimmed, "
                f"{sum(len(log.takeovers) for log in logs)} takeovers"
            )
        if times := self.service.failovers:
            report(f"the service's failovers: median {statistics.median(times):.1f} s, longest {max(times):.1f} s")
        for consumer in self.workloads.late_consumers:
            times = consumer.catch_ups
            report(f"{consumer.name}: {len(times)} catch-ups, the longest in {max(times, default=0):.1f} s")
        for operator in (self.servers, self.clients):
            report(", ".join(f"{kind} {count}" for kind, count in operator.counts.items()))
        paused = len(self.servers.paused) + len(self.clients.paused)
        report(f"{paused} commands paused, {self.servers.dropped} datagrams dropped by partitions")
        report(f"{len(self.access.identities)} client certificates, {self.access.denials.total()} intended denials")
        self.health.report()
        self.resources.report()
        report(
            f"{sum(log.confirmations for log in self.logs)} records confirmed, "
            f"{self.servers.counts.total()} operations on servers, {self.clients.counts.total()} on clients"
        )


async def main(arguments: argparse.Namespace) -> int:
    arguments.dir.mkdir(parents=True, exist_ok=True)
    home = Path(tempfile.mkdtemp(prefix=f"{arguments.seed}-", dir=arguments.dir)).resolve()
    report(f"seed {arguments.seed}, in {home}")
    try:
        await Soak(arguments, home).run()
    except Failure as failure:
        report(f"FAILED with seed {arguments.seed}: {failure}\nThe data and the logs are kept in {home}")
        return 1
    shutil.rmtree(home)
    report(f"passed with seed {arguments.seed}")
    return 0


if __name__ == "__main__":
    given = parse_arguments()
    network.isolate()
    sys.exit(asyncio.run(main(given)))
