"""Cuts the power of one machine, pauses one, and cuts the power of all three. No confirmed entry may be lost."""

import argparse
import asyncio
import random
import uuid
from pathlib import Path

from launcher.cluster import Cluster
from launcher.processes import Failure, Supervisor, require
from script import note, run_script, supervise_in_new_directory

import inkfast.aio

from .machine import MEMBERS, NUMBERS, Machine, build_system, connect_machines
from .streams import BURST_PAUSE, LedgerStream, LogStream, LostEntriesError, Stream

# Both ledgers are striped. Each has an ensemble, a write quorum and an ack quorum.
QUORUMS = [(6, 3, 2), (3, 2, 2)]
PAUSE_SECONDS = 20


class Trial:
    def __init__(self, supervisor: Supervisor, home: Path, arguments: argparse.Namespace) -> None:
        self.supervisor = supervisor
        self.home = home
        self.arguments = arguments
        self.rng = random.Random(arguments.seed)
        # Its daemons are on the machines, so this only runs the admin's commands.
        self.admin = Cluster(supervisor, home, arguments.inkfast)
        self.machines: list[Machine] = []
        self.recovered: list[Stream] = []

    async def run(self) -> None:
        await self.create_cluster()
        streams = await self.start_streams()
        await self.cut_power_of_one(await self.leader(), streams)
        await self.pause(await self.leader(), streams)
        await self.cut_power_of_all(streams)
        for _ in range(1, self.arguments.cuts):
            await self.cut_power_of_all(await self.start_streams())

        lost_sectors = sum(machine.disk.lost_sectors for machine in self.machines)
        require(lost_sectors > 0, "no power cut has met an unflushed write")
        note(f"no confirmed entry is lost, although the disks have lost {lost_sectors} unflushed sectors")
        await self.require_loss_without_flushes()

    async def create_cluster(self) -> None:
        note("starting three machines")
        await self.admin.run("certs", "create", "--dir", self.admin.certs)
        self.config = self.admin.config("admin")
        self.config.write_text(f"metastore = {MEMBERS}\ncerts = '{self.admin.certs}'\n")
        system = build_system(self.home, self.arguments.packages, self.arguments.inkfast, self.admin.certs)
        connect_machines()
        for number in NUMBERS:
            machine = Machine(self.supervisor, self.home, system, number, self.rng)
            await machine.disk.listen()
            await machine.power_on()
            self.machines.append(machine)
        await asyncio.gather(*(machine.waits_for_cluster() for machine in self.machines))
        await self.admin.run("metastore", "init")
        await self.admin.run("access", "open")
        await self.healthy()

    async def healthy(self) -> None:
        await asyncio.gather(*(machine.ready() for machine in self.machines))
        await self.admin.run("status", "--wait", "4m")

    async def leader(self) -> Machine:
        status = await self.admin.query("metastore", "status")
        [address] = [member["address"] for member in status["members"] if member["role"] == "leader"]
        return self.machines[MEMBERS.index(address)]

    async def start_streams(self) -> list[Stream]:
        writer, reader = await inkfast.aio.connect(self.config), await inkfast.aio.connect(self.config)
        name = f"log-{uuid.uuid4()}"
        streams: list[Stream] = [LogStream(name, await writer.log(name).take_over(), self.rng)]
        for ensemble, write, ack in QUORUMS:
            ledger = await writer.create_ledger(ensemble=ensemble, write_quorum=write, ack_quorum=ack)
            streams.append(LedgerStream(ledger, self.rng))
        for stream in streams:
            stream.start(self.supervisor, reader)
        await progress(streams)
        return streams

    async def cut_power_of_one(self, machine: Machine, streams: list[Stream]) -> None:
        note(f"cutting the power of {machine.name}, which has the metastore's leader")
        await machine.cut_power()
        await progress(streams)
        await machine.power_on()
        await self.healthy()
        await progress(streams)

    async def pause(self, machine: Machine, streams: list[Stream]) -> None:
        note(f"pausing {machine.name}, which has the metastore's leader, for {PAUSE_SECONDS} s")
        await machine.pause(PAUSE_SECONDS)
        await self.healthy()
        await progress(streams)

    async def cut_power_of_all(self, streams: list[Stream]) -> None:
        note("cutting the power of all machines, during a burst of appends")
        for stream in streams:
            stream.pause = BURST_PAUSE
        await progress(streams)
        await asyncio.sleep(self.rng.uniform(0, 2))
        await asyncio.gather(*(machine.cut_power() for machine in self.machines))
        for stream in streams:
            stream.crash_writer()

        for machine in self.machines:
            await machine.power_on()
        await asyncio.gather(*(machine.ready() for machine in self.machines))
        async with await inkfast.aio.connect(self.config) as client:
            for stream in streams:
                await stream.verify_recovery(client)
            for stream in self.recovered:
                await stream.verify_again(client)
        self.recovered += streams
        await self.healthy()
        note(f"all {sum(stream.confirmed_count for stream in streams)} confirmed entries are recovered, and tailed")

    async def require_loss_without_flushes(self) -> None:
        """Shows that the test can fail."""
        note("letting the disks ignore flushes")
        streams = await self.start_streams()
        for stream in streams:
            stream.stop_tail()
        for machine in self.machines:
            machine.disk.ignores_flushes = True
        try:
            await self.cut_power_of_all(streams)
        except LostEntriesError as error:
            note(f"the loss is detected: {error}")
        else:
            raise Failure("the disks have ignored flushes, but the test has found no loss")


async def progress(streams: list[Stream]) -> None:
    await asyncio.gather(*(stream.progress() for stream in streams))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--inkfast", type=Path, required=True, help="the command")
    parser.add_argument("--packages", type=Path, required=True, help="the directory with the kernel and BusyBox")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="chooses payloads and lost sectors")
    parser.add_argument("--cuts", type=int, default=2, help="how often all machines lose power")
    arguments = parser.parse_args()
    note(f"the seed is {arguments.seed}")
    run_script(lambda: supervise_in_new_directory(lambda supervisor, home: Trial(supervisor, home, arguments).run()))


if __name__ == "__main__":
    main()
