"""Durable counters: a replicated service on a log. client/docs/replicated-service.md has the rules that it follows."""

import asyncio
from collections.abc import Callable

import inkfast
from inkfast import aio
from inkfast.testing import Cluster

# How many keys a snapshot writes before it releases the lock.
SNAPSHOT_CHUNK = 100
# A snapshot ends by setting this key to the position at which it began.
SNAPSHOT_KEY = "snapshot"
RETRY_SECONDS = 0.1

# The state has the counters, and the number and the response of each client's last request.
State = dict[str, int]
# A change sets a key, or deletes it with None.
Changes = dict[str, int | None]


class Replica:
    """The state that the records before a position give."""

    def __init__(self, accepted_gap: int = 0, has_seen_log: bool = False) -> None:
        """An operator has accepted the gaps that end at the position `accepted_gap` or before."""
        self.state: State = {}
        self.position = 0
        # The position at which the replay began.
        self.start = 0
        self.accepted_gap = accepted_gap
        # An instance that knows that the log has existed never creates it.
        self.has_seen_log = has_seen_log

    async def follow(self, log: aio.Log, read: Callable[[int], aio.Reader[inkfast.Record]]) -> None:
        """Applies the records from `position` on."""
        await self.skip_trimmed(log)
        records = read(self.position)
        while True:
            try:
                async for record in records:
                    apply(self.state, dict(map(decode, record.commands())))
                    self.position = record.position + 1
                return
            except (inkfast.Trimmed, inkfast.Lost) as error:
                # With an archive, trimmed records are lost only if it lacks them.
                if not await self.skip_trimmed(log):
                    if not isinstance(error, inkfast.Lost) or error.end > self.accepted_gap:
                        raise
                    self.position = error.end
                records = read(self.position)
            except inkfast.Error as error:
                if not error.retryable:
                    raise

    async def skip_trimmed(self, log: aio.Log) -> bool:
        """Starts again at the log's first position if the next record was trimmed. Returns whether it was."""
        first = None
        while first is None:
            try:
                first = await log.first()
            except inkfast.Unavailable:
                await asyncio.sleep(RETRY_SECONDS)
        self.has_seen_log = True
        is_trimmed = self.position < first
        if is_trimmed:
            # The trimmed records may have deleted keys. The remaining ones hold the whole state.
            self.state, self.position, self.start = {}, first, first
        return is_trimmed

    def check_snapshot(self) -> None:
        if self.state.get(SNAPSHOT_KEY, 0) < self.start:
            raise RuntimeError("the log has no complete snapshot: restore it from an earlier position")


class Leader:
    """The instance that serves clients. Its methods can be called concurrently."""

    def __init__(self, log: aio.Log, writer: aio.LogWriter, state: State) -> None:
        self.log = log
        self.writer = writer
        # It includes changes that are not confirmed yet, so it is discarded with the writer.
        self.state = state
        self.lock = asyncio.Lock()

    @classmethod
    async def elect(cls, log: aio.Log, address: bytes, replica: Replica) -> Leader:
        """Follows the log as a warm standby, until this instance is the leader."""
        if not replica.has_seen_log:
            await create_if_missing(log)
        campaign = asyncio.create_task(log.campaign(address, only_existing=True))
        tail = asyncio.create_task(replica.follow(log, log.tail))
        try:
            await asyncio.wait([campaign, tail], return_when=asyncio.FIRST_COMPLETED)
            if tail.done():
                tail.result()
            writer = await campaign
        finally:
            campaign.cancel()
            tail.cancel()
        try:
            if replica.position > writer.start:
                raise RuntimeError(f"log {log.name} was deleted, and another program has created one with its name")
            await replica.follow(log, writer.read)
            leader = cls(log, writer, dict(replica.state))
            if replica.accepted_gap > 0:
                replica.check_snapshot()
                # Its trim deletes the gap, unless a cursor has not passed that yet.
                await leader.snapshot()
            return leader
        except BaseException:
            writer.abort()
            raise

    async def add(self, client: str, number: int, name: str, amount: int) -> int:
        """Adds to a counter, and returns the new value once it is durable."""
        return await self.update(client, number, name, lambda value: value + amount)

    async def delete(self, client: str, number: int, name: str) -> None:
        await self.update(client, number, name, lambda _: None)

    async def update(self, client: str, number: int, name: str, compute: Callable[[int], int | None]) -> int:
        """Executes a request once. A client numbers its requests, and repeats each until it has a response."""
        counter, last_number, last_response = f"counter/{name}", f"number/{client}", f"response/{client}"
        async with self.lock:
            if number < self.state.get(last_number, number):
                raise ValueError(f"request {number} of {client} is outdated: a client that restarts needs a new id")
            changes: Changes = {last_response: self.state.get(last_response, 0)}
            if number != self.state.get(last_number):
                value = compute(self.state.get(counter, 0))
                changes = {counter: value, last_number: number, last_response: value or 0}
            # A repeated request appends its response again, so it too waits until the first attempt is confirmed.
            append = await self.writer.submit_commands(map(encode, changes.items()))
            apply(self.state, changes)
            response = self.state[last_response]
        await append
        return response

    async def get(self, name: str) -> int | None:
        """Returns the current value of a counter, as a linearizable read."""
        value = self.state.get(f"counter/{name}")
        await self.writer.ensure_linearizable()
        return value

    async def snapshot(self) -> None:
        """Appends the whole state again without blocking updates for long, and trims the earlier records."""
        # A trim deletes only whole segments, so the snapshot starts a new one.
        begin = await self.log.roll()
        async with self.lock:
            keys = list(self.state)
        for index in range(0, len(keys), SNAPSHOT_CHUNK):
            async with self.lock:
                # A key that was deleted in the meantime is written as a deletion.
                chunk = [(key, self.state.get(key)) for key in keys[index : index + SNAPSHOT_CHUNK]]
                await self.writer.submit_commands(map(encode, chunk))
        self.state[SNAPSHOT_KEY] = begin
        await self.writer.submit_commands([encode((SNAPSHOT_KEY, begin))])
        await self.writer.ensure_linearizable()
        await self.log.trim(begin)


async def create_if_missing(log: aio.Log) -> None:
    """Creates the log at the service's first start. It fences no writer."""
    while True:
        try:
            writer = await log.take_over(after=None)
            await writer.close()
            return
        except inkfast.Fenced:
            # The log exists already.
            return
        except inkfast.Unavailable as error:
            print(f"retrying to create the log: {error}")
            await asyncio.sleep(1)


def apply(state: State, changes: Changes) -> None:
    for key, value in changes.items():
        if value is None:
            state.pop(key, None)
        else:
            state[key] = value


def encode(change: tuple[str, int | None]) -> bytes:
    key, value = change
    return (f"{key}=" if value is None else f"{key}={value:d}").encode()


def decode(command: bytes) -> tuple[str, int | None]:
    key, _, value = command.decode().rpartition("=")
    return key, int(value) if value else None


async def main(cluster: Cluster) -> None:
    async with await aio.connect(cluster.config) as one, await aio.connect(cluster.config) as other:
        first = await Leader.elect(one.log("counters"), b"10.0.0.1:8080", Replica())
        standby = asyncio.create_task(Leader.elect(other.log("counters"), b"10.0.0.2:8080", Replica()))
        for number in range(1, 21):
            await asyncio.gather(*(first.add(f"client-{client}", number, "visits", 1) for client in range(100)))
            await first.snapshot()

        # The first leader shuts down. If it crashed instead, the standby would wait for its lease to expire.
        await first.writer.close()
        second = await standby
        # The new leader recognises a repeated request, and executes only the next one.
        await second.add("client-0", 20, "visits", 1)
        await second.add("client-0", 21, "visits", 1)
        try:
            await first.get("visits")
        except inkfast.Error:
            print("the first leader serves nothing any more")
        print(f"the second leader has counted {await second.get('visits')} visits")
        await second.writer.close()


if __name__ == "__main__":
    with Cluster() as cluster:
        asyncio.run(main(cluster))
