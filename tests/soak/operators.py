"""Two random operators, which work at the same time: one on the servers, and one on the clients."""

import asyncio
import json
import random
import shutil
import signal
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence

from launcher.cluster import Daemon
from launcher.processes import DEADLINE, Process, first_of, require, until, within

from . import network
from .access import Access
from .archive import Archiver
from .checker import History
from .clients import Client
from .cluster import LEASE, RACKS, WAIT, SoakCluster, spell
from .health import HealthWatch
from .imports import Imports
from .progress import report
from .service import Service
from .workloads import Workloads, note_json, note_takeover

Operation = Callable[[], Awaitable[None]]

# A run of fewer seconds has shorter faults, and begins with fewer ordinary events.
LONG_RUN = 300


def scale_of(seconds: int) -> float:
    """A short run has short faults, and so reaches more kinds of operation."""
    return min(1, seconds / LONG_RUN)


class Operator:
    def __init__(
        self, cluster: SoakCluster, workloads: Workloads, service: Service, imports: Imports, seconds: int
    ) -> None:
        self.cluster, self.workloads, self.service = cluster, workloads, service
        self.imports = imports
        self.scale = scale_of(seconds)
        self.random = random.Random(f"{workloads.context.seed} {type(self).__name__}")
        self.paused: list[asyncio.Task[None]] = []
        self.counts: Counter[str] = Counter()
        self.counts.update({operation.__name__: 0 for operation in self.operations()})

    def operations(self) -> list[Operation]:
        raise NotImplementedError

    async def perform(self, operation: Operation) -> None:
        report(operation.__name__)
        await operation()
        self.counts[operation.__name__] += 1

    async def run(self, end: float) -> None:
        """Shuffles all kinds of operation for each round, so that a short run repeats none."""
        while True:
            operations = self.operations()
            self.random.shuffle(operations)
            for operation in operations:
                if time.monotonic() >= end:
                    return
                await self.perform(operation)

    def pause(self, *words: object, note: Callable[[str], object] = str) -> None:
        """Starts a command, and freezes it at a random point. It continues during later operations, and may fail."""
        # Most commands end within 50 ms, and some work for seconds.
        pause = (0.005 * 400 ** self.random.random(), self.duration(120))

        async def run() -> None:
            output, _ = await self.cluster.attempt(*words, pause=pause)
            if output:
                note(output)

        report(f"  pausing inkfast {spell(words)} after {pause[0]:.3f} s for {pause[1]:.0f} s")
        self.paused.append(self.cluster.supervisor.spawn(run()))

    async def linger(self, longest: float) -> None:
        """Lets a fault last for a random time, which is more often short."""
        await asyncio.sleep(self.duration(longest))

    def duration(self, longest: float) -> float:
        return self.scale * longest * self.random.random() ** 2


class ServerOperator(Operator):
    """Follows the manuals. Between operations it waits only for `can-stop`.

    Leaks need time to show. So the first member and the first bookie are frozen but not restarted, and the restores,
    which replace all members, end after three rounds.

    A colleague starts some of the same commands, and is paused in them.
    """

    def __init__(
        self,
        cluster: SoakCluster,
        workloads: Workloads,
        service: Service,
        imports: Imports,
        seconds: int,
        access: Access,
        health: HealthWatch,
    ) -> None:
        super().__init__(cluster, workloads, service, imports, seconds)
        self.access = access
        self.health = health
        self.dropped = 0

    def operations(self) -> list[Operation]:
        return [
            *(self.kill_bookie, self.kill_member, self.kill_rack, self.kill_cluster, self.restart_rack),
            *(self.freeze_bookie, self.freeze_member, self.transfer_leader),
            *(self.replace_disk, self.replace_member, self.lose_bookie, self.drain_bookie, self.rebalance),
            *(self.renew_certificates, self.rotate_ca, self.join_member),
            *(self.move_member, self.swap_members, self.move_bookies, self.swap_bookies),
            self.import_over_limited_link,
            *([self.partition] * 4 if network.can_partition() else []),
            *([self.restore_metastore] if self.counts["restore_metastore"] < 3 else []),
        ]

    async def perform(self, operation: Operation) -> None:
        ordinary = [
            *(self.rolling_restart, self.restart_rack, self.join_member, self.transfer_leader, self.move_member),
            *(self.drain_bookie, self.rebalance, self.renew_certificates, self.rotate_ca, self.restore_metastore),
            self.import_over_limited_link,
        ]
        period = self.health.event(operation.__name__) if operation in ordinary else self.health.fault()
        with period:
            await super().perform(operation)

    async def _stoppable(self, daemons: Sequence[Daemon]) -> Daemon:
        daemon = self.random.choice(daemons)
        await self.cluster.can_stop(daemon)
        report(f"  {daemon.name} at {daemon.address}")
        return daemon

    async def _stoppable_rack(self) -> list[Daemon]:
        rack = self.random.choice(RACKS[1:])
        await self.cluster.run("can-stop", "--rack", rack, *WAIT)
        report(f"  {rack}")
        return [daemon for daemon in self.cluster.daemons if daemon.rack == rack]

    async def _restart(self, daemons: Sequence[Daemon], number: signal.Signals, longest: float) -> None:
        await asyncio.gather(*(self.cluster.stop(daemon, number) for daemon in daemons))
        await self.linger(longest)
        await asyncio.gather(*(self.cluster.start(daemon) for daemon in daemons))

    async def kill_bookie(self) -> None:
        await self._restart([await self._stoppable(self.cluster.bookies[1:])], signal.SIGKILL, 20)

    async def kill_member(self) -> None:
        await self._restart([await self._stoppable(self.cluster.members[1:])], signal.SIGKILL, 5)

    async def kill_rack(self) -> None:
        await self._restart(await self._stoppable_rack(), signal.SIGKILL, 15)

    async def restart_rack(self) -> None:
        await self._restart(await self._stoppable_rack(), signal.SIGTERM, 0)

    async def rolling_restart(self) -> None:
        """Restarts the first rack too, and so runs only before the random operations."""
        for daemon in self.cluster.daemons:
            await self._restart([await self._stoppable([daemon])], signal.SIGTERM, 0)

    async def kill_cluster(self) -> None:
        """An outage asks nobody, and must lose nothing while the disks are intact."""
        frozen = [daemon for daemon in self.cluster.daemons if daemon.rack == RACKS[0]]
        for daemon in frozen:
            daemon.running.kill(signal.SIGSTOP)
        await self._restart([daemon for daemon in self.cluster.daemons if daemon not in frozen], signal.SIGKILL, 10)
        for daemon in frozen:
            daemon.running.kill(signal.SIGCONT)

    async def freeze_bookie(self) -> None:
        await (await self._stoppable(self.cluster.bookies)).running.freeze(self.duration(20))

    async def freeze_member(self) -> None:
        await (await self._stoppable(self.cluster.members)).running.freeze(self.duration(8))

    async def partition(self) -> None:
        """Cuts a daemon or a rack off from the other daemons, the clients or both, in one direction or in both."""
        daemons, chosen = self.cluster.daemons, self.random.choice(self.cluster.daemons)
        inside = [it for it in daemons if it.rack == chosen.rack] if self.random.random() < 0.5 else [chosen]
        peers = self.random.choice(["daemons", "clients", "all"])
        directions = self.random.choice([("out",), ("in",), ("out", "in"), ("out", "in")])
        report(f"  {' '.join(it.name for it in inside)} from {peers}: {' and '.join(directions)}")

        outside = []
        if peers != "clients":
            outside += [daemon.host for daemon in daemons if daemon not in inside]
        if peers != "daemons":
            outside.append(network.CLIENT_HOST)
        links = []
        if "out" in directions:
            links += [(daemon.host, peer) for daemon in inside for peer in outside]
        if "in" in directions:
            links += [(peer, daemon.host) for daemon in inside for peer in outside]

        network.cut(links)
        # Daemons always talk to each other, whereas the clients may have no reason to talk to these ones.
        if peers != "clients":
            await until("a datagram that the partition drops", lambda: network.dropped() > self.dropped)
        await asyncio.sleep(1)
        await self.linger(40)
        network.heal()
        self.dropped = network.dropped()

    async def move_member(self) -> None:
        """A member returns at a new IP address, under its old host name."""
        member = await self._stoppable(self.cluster.members[1:])
        await self._move([member], [(network.new_host(), member.port)], signal.SIGTERM)
        await self._require_found_as_leader(member)

    async def swap_members(self) -> None:
        """Two members return at each other's IP addresses. The metastore has no majority in between."""
        members = self.cluster.members[1:]
        for member in members:
            await self.cluster.can_stop(member)
        await self._swap(members)
        await self._require_found_as_leader(self.random.choice(members))

    async def move_bookies(self) -> None:
        """bookie/docs/operate.md, "Move a daemon": the bookies of a rack return at new addresses."""
        bookies = [daemon for daemon in await self._stoppable_rack() if daemon.kind == "bookie"]
        await self._move(bookies, [(network.new_host(), bookie.port) for bookie in bookies], signal.SIGTERM)
        await self._require_found_by_writers(bookies)

    async def swap_bookies(self) -> None:
        """The bookies of a rack return at each other's addresses."""
        bookies = [daemon for daemon in await self._stoppable_rack() if daemon.kind == "bookie"]
        await self._swap(bookies)
        await self._require_found_by_writers(bookies)

    async def _swap(self, daemons: list[Daemon]) -> None:
        """Each daemon gets the address of the next one, and the last daemon that of the first."""
        addresses = [(daemon.host, daemon.port) for daemon in (*daemons[1:], daemons[0])]
        await self._move(daemons, addresses, self.random.choice([signal.SIGTERM, signal.SIGKILL]))

    async def _move(self, daemons: list[Daemon], addresses: list[tuple[str, int]], number: signal.Signals) -> None:
        await asyncio.gather(*(self.cluster.stop(daemon, number) for daemon in daemons))
        for daemon, (host, port) in zip(daemons, addresses, strict=True):
            self.cluster.move(daemon, host, port)
        await self.linger(5)
        await asyncio.gather(*(self.cluster.start(daemon) for daemon in daemons))

    async def _require_found_as_leader(self, member: Daemon) -> None:
        """Makes a moved member the leader, which the bookies and the readers must find. No reader ever restarts."""
        await self.cluster.run("metastore", "transfer-leader", member.address)
        since = time.monotonic()
        # Until its lease expires, a bookie that cannot find the leader still counts as running.
        await asyncio.sleep(LEASE + 1)
        readers = self.workloads.readers
        await until(f"the readers' way to {member.name}", lambda: all(it.reached_metastore > since for it in readers))
        await self.cluster.run("status", *WAIT)

    async def _require_found_by_writers(self, moved: list[Daemon]) -> None:
        """Stops all other bookies but the first, so that each confirmation needs an acknowledgement of a moved one.

        This outage does not wait for `can-stop`, so it also meets the writers that have left the moved bookies.
        """
        others = [bookie for bookie in self.cluster.bookies[1:] if bookie not in moved]
        await asyncio.gather(*(self.cluster.stop(bookie, signal.SIGTERM) for bookie in others))
        since = time.monotonic()
        # One log is enough. The other operator may kill a writer whose newest segment is on both stopped bookies, and
        # then the takeover of that log must wait for them.
        logs = [*self.workloads.logs, *self.service.logs]
        await until("a confirmation by a moved bookie", lambda: any(log.newest_confirmed > since for log in logs))
        await asyncio.gather(*(self.cluster.start(bookie) for bookie in others))

    async def import_over_limited_link(self) -> None:
        """This operator runs the import, so that no fault of the servers can excuse a failure or a low rate."""
        await self.cluster.run("status", *WAIT)
        await self.imports.slow.run()

    async def transfer_leader(self) -> None:
        self.pause("metastore", "transfer-leader", self.random.choice(self.cluster.members).address)
        await self.cluster.run("metastore", "transfer-leader", self.random.choice(self.cluster.members).address)

    async def _wipe(self, daemons: Sequence[Daemon]) -> Daemon:
        daemon = await self._stoppable(daemons)
        await self.cluster.stop(daemon, self.random.choice([signal.SIGTERM, signal.SIGKILL]))
        shutil.rmtree(daemon.directory)
        return daemon

    async def replace_disk(self) -> None:
        """bookie/docs/disaster-recovery.md, "A disk"."""
        bookie = await self._wipe(self.cluster.bookies[1:])
        await self.cluster.start(bookie, f"--rejoin-empty={bookie.address}")

    async def replace_member(self) -> None:
        """bookie/docs/disaster-recovery.md, "A machine": its member."""
        member = await self._wipe(self.cluster.members[1:])
        await within(f"the removal of {member.name}", self._remove_member(member))
        await self.cluster.start(member)

    async def join_member(self) -> None:
        """bookie/docs/operate.md, "Add or remove a member": a fourth member joins, and leaves again."""
        member = await self.cluster.add_member(self.random.choice(RACKS))
        await self.cluster.can_stop(member)
        process = member.running
        process.was_stopped = True
        await within(f"the removal of {member.name}", self._remove_member(member))
        await within(f"the exit of {member.name}", process.child.wait())

        require(process.child.returncode == 2, process.describe_exit())
        member.process = None
        self.cluster.retire(member)

    async def _remove_member(self, member: Daemon) -> None:
        """An attempt that times out may still remove the member, and then the next attempt does not find it."""
        while True:
            output, problem = await self.cluster.attempt("metastore", "remove-member", member.address)
            if output is not None or "no member has the address" in problem:
                return
            report(f"  repeating the removal of {member.name}: {problem[-300:]}")
            await asyncio.sleep(2)

    async def lose_bookie(self) -> None:
        """A bookie never returns, and a new one joins its rack."""
        bookie = await self._stoppable(self.cluster.bookies[1:])
        await self.cluster.stop(bookie)
        self.cluster.retire(bookie)
        await self.cluster.add_bookie(bookie.rack, "--new-bookie")
        self.pause("bookie", "decommission", bookie.address)
        await self.cluster.run("bookie", "decommission", bookie.address)

    async def drain_bookie(self) -> None:
        """bookie/docs/operate.md, "Add a bookie" and "Remove a bookie"."""
        bookie = self.random.choice(self.cluster.bookies[1:])
        await self.cluster.add_bookie(bookie.rack)
        self.pause("bookie", "drain", bookie.address)
        await self.cluster.run("bookie", "drain", bookie.address)
        await self.cluster.stop(await self._stoppable([bookie]), signal.SIGTERM)
        self.cluster.retire(bookie)
        await self.cluster.run("bookie", "decommission", bookie.address)

    async def rebalance(self) -> None:
        # The previous operation may have left the metastore without a leader, and then no command can connect.
        await self.cluster.run("bookie", "list")
        self.pause("bookie", "rebalance")
        output, problem = await self.cluster.attempt("bookie", "rebalance")
        require(output is not None, f"inkfast bookie rebalance needs repeating: {problem}")

    async def _certs(self, *words: str) -> None:
        await self.cluster.run("certs", *words, "--dir", self.cluster.certs)

    async def renew_certificates(self) -> None:
        """bookie/docs/security.md, "Renew the certificates"."""
        await self._certs("renew")
        self.cluster.distribute("*")
        await self._certs("show")
        await self.cluster.run("status", *WAIT)

    async def rotate_ca(self) -> None:
        """bookie/docs/security.md, "Rotate the CA"."""
        await self._certs("rotate-ca")
        self.cluster.distribute("ca.pem")
        await self.renew_certificates()
        await self._certs("rotate-ca", "--finish")
        self.cluster.distribute("ca.pem")
        await self.cluster.run("status", *WAIT)

    async def restore_metastore(self) -> None:
        """bookie/docs/disaster-recovery.md, "The metastore": from any scheduled backup, or from the bookies alone."""
        cluster = self.cluster
        await until("a scheduled backup", lambda: any(cluster.backups.glob("*/*.backup")))
        lost_at = time.monotonic()
        await asyncio.gather(*(cluster.stop(member) for member in cluster.members))
        for member in cluster.members:
            shutil.rmtree(member.directory)
        await self.linger(10)
        first, *others = self.random.sample(cluster.members, len(cluster.members))
        backups, choice = sorted(cluster.backups.glob("*/*.backup")), self.random.random()
        source = [backups[int(choice * len(backups))]] if self.random.random() < 0.7 else []
        bookies = ",".join(bookie.address for bookie in cluster.bookies)
        output = await cluster.run("metastore", "recover", *source, "--dir", first.directory, "--bookies", bookies)
        report("  " + output.strip().replace("\n", "\n" + " " * 20))
        for log in (*self.workloads.logs, *self.service.logs, *self.imports.logs):
            log.restored(lost_at)
        await cluster.start(first, joins=False)
        await cluster.run("status", *WAIT)
        for member in others:
            await cluster.start(member)
        await cluster.run("metastore", "resume-retention")
        await self.access.verify()

    async def upgrade(self) -> None:
        """bookie/docs/upgrades.md, "Rolling upgrade"."""
        self.cluster.installed = self.cluster.inkfast
        await self.rolling_restart()
        for client in (*self.workloads.followers, *self.workloads.quiet_writers):
            if client.process:
                await client.process.stop()


class ClientOperator(Operator):
    """Disturbs the applications, whatever the state of the cluster. Readers and intruders run undisturbed."""

    def __init__(
        self,
        cluster: SoakCluster,
        workloads: Workloads,
        service: Service,
        imports: Imports,
        seconds: int,
        archiver: Archiver,
    ) -> None:
        super().__init__(cluster, workloads, service, imports, seconds)
        self.archiver = archiver

    def operations(self) -> list[Operation]:
        return [
            *(self.kill_leader, self.freeze_leader, self.fence_leader, self.roll_log, self.pause_commands),
            *(self.replay_after_failover, self.fail_over_service, self.import_file, self.delay_consumer),
            *(self.kill_idle_writer, self.kill_reader, self.freeze_reader, self.disturb_archiver),
        ]

    async def perform(self, operation: Operation) -> None:
        await self.linger(10)
        await super().perform(operation)

    async def _appending_leader(self) -> Process:
        """Waits for a burst on a random log, so that a signal meets records in flight."""
        log = self.random.choice(self.workloads.busy_logs)
        writers = [writer for writer in self.workloads.busy_writers if writer.log is log]
        await first_of([asyncio.create_task(writer.appending.wait()) for writer in writers], DEADLINE)
        leaders = [writer for writer in writers if writer.appending.is_set()]
        await self.linger(0.005)
        return await self._process(leaders or writers)

    async def _process(self, clients: Sequence[Client]) -> Process:
        def running() -> list[Process]:
            return [client.process for client in clients if client.process and client.process.is_running]

        await until(f"the start of {clients[0].name}", running)
        process = self.random.choice(running())
        report(f"  {process.name}")
        return process

    async def kill_leader(self) -> None:
        await (await self._appending_leader()).stop()

    async def replay_after_failover(self) -> None:
        """Kills a leader, and reads all logs at once while its standby takes over."""
        await self.kill_leader()
        await asyncio.gather(*(self._replay(log) for log in self.workloads.logs))

    async def _replay(self, log: History) -> None:
        # The records of earlier writers are all visible.
        least_end = max(log.takeovers.values())
        lines = (await self.cluster.run("log", "read", log.name, "--json")).splitlines()
        # Retention may have trimmed all records.
        first = json.loads(lines[0])["position"] if lines else least_end
        log.starts_at(first)
        for position, line in enumerate(lines, first):
            note_json(log, "a replay", position, line)
        log.require(first + len(lines) >= least_end, f"a replay ended at {first + len(lines)}, before {least_end}")

    async def fail_over_service(self) -> None:
        await within("the takeover and replay of all tenants", self.service.fail_over())

    async def import_file(self) -> None:
        await self.imports.fast.run()

    async def freeze_leader(self) -> None:
        """Its announcement expires after 5 s, and the standby takes over."""
        await (await self._appending_leader()).freeze(self.random.uniform(4, 8))

    async def fence_leader(self) -> None:
        log = self.random.choice(self.workloads.busy_logs)
        # The takeover may lose against a standby.
        output, _ = await self.cluster.attempt("log", "write", log.name)
        if output:
            note_takeover(log, output)

    async def roll_log(self) -> None:
        await self.cluster.run("log", "roll", self.random.choice(self.workloads.busy_logs).name)

    async def pause_commands(self) -> None:
        log = self.random.choice(self.workloads.busy_logs)
        self.pause("log", "roll", log.name)
        self.pause("log", "write", log.name, note=lambda output: note_takeover(log, output))

    async def kill_idle_writer(self) -> None:
        await (await self._process(self.workloads.quiet_writers)).stop()

    async def kill_reader(self) -> None:
        await (await self._process(self.workloads.followers)).stop()

    async def delay_consumer(self) -> None:
        """Kills a late consumer, which stays down until it is far behind. It catches up during later operations."""
        consumers = self.workloads.late_consumers
        await until("a late consumer that has caught up", lambda: any(it.has_caught_up for it in consumers))
        consumer = self.random.choice([it for it in consumers if it.has_caught_up])
        consumer.has_caught_up = False
        await (await self._process([consumer])).stop()

    async def freeze_reader(self) -> None:
        """Long enough for retention to reach a consumer's cursor, or to overtake a tail."""
        await (await self._process(self.workloads.followers)).freeze(self.duration(40))

    async def disturb_archiver(self) -> None:
        """Freezes the archiver, and sometimes kills it afterwards."""
        if process := self.archiver.process:
            await process.freeze(self.duration(20))
            if self.random.random() < 0.5:
                await process.stop()
