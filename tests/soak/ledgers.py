"""An application that writes plain, striped ledgers, and whose writers crash."""

import asyncio

from launcher.processes import Process, is_set_within, require, within

from .clients import Command, Context

NAMESPACE = "wal"
REPLICATION = ("--ensemble", 6, "--survive-rack-loss")


class StripedLedgers(Command):
    """Writes bursts of small entries, and kills the writer within one. Then it recovers and verifies the ledger."""

    def __init__(self, context: Context) -> None:
        super().__init__(context, "striped-ledgers", {})
        self.identity.namespace_grants = {NAMESPACE: ["write"]}
        self.verified_ledgers = 0
        self.verified_entries = 0

    async def run(self) -> None:
        while not self.context.ending.is_set() or not self.verified_entries:
            process = await self.start("ledger", "write", *REPLICATION, "--namespace", NAMESPACE, "--confirmations")
            if line := await within(f"a new ledger of {self.name}", process.receive()):
                ledger = int(line.removeprefix("ledger "))
                sent, confirmed_count = await self._write(process, ledger)
                # A recovery of the metastore may forget a ledger that has no confirmed entry.
                if confirmed_count:
                    await self._verify(ledger, sent, confirmed_count)
                await self.context.cluster.attempt("ledger", "delete", ledger, "--yes")
            require(await process.wait() == 1 or process.was_stopped, process.describe_exit())
            await is_set_within(self.context.ending, 1)

    async def _write(self, process: Process, ledger: int) -> tuple[list[str], int]:
        """Writes until the writer fails or is killed. Returns the entries, and how many of them were confirmed."""
        sent: list[str] = []
        confirmed_count = 0
        for remaining_bursts in reversed(range(self.random.randint(2, 40))):
            await is_set_within(self.context.ending, self.random.uniform(0, 0.4))
            burst = [f"{ledger}-{len(sent) + offset}" for offset in range(self.random.randint(1, 500))]
            sent += burst
            process.send("\n".join(burst))
            if remaining_bursts == 0:
                await asyncio.sleep(self.random.uniform(0, 0.01))
                await process.stop()
            while confirmed_count < len(sent):
                line = await within(f"an append to ledger {ledger}", process.receive())
                if line is None:
                    return sent, confirmed_count
                confirmed_count = int(line.removeprefix("confirmed ")) + 1
        return sent, confirmed_count

    async def _verify(self, ledger: int, sent: list[str], confirmed_count: int) -> None:
        await self.context.cluster.run("ledger", "recover", ledger)
        entries = (await self.context.cluster.run("ledger", "read", ledger)).splitlines()
        require(len(entries) >= confirmed_count, f"ledger {ledger} has {len(entries)} of {confirmed_count} entries")
        require(entries == sent[: len(entries)], f"ledger {ledger} has other entries than were appended")
        self.verified_ledgers += 1
        self.verified_entries += len(entries)
