"""A writer and a standby, which append to one log during all steps."""

import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from script import note

import inkfast

from .cluster import wait_until

LOG = "service"
APPEND_INTERVAL = 0.05
# A campaign ends after this many seconds, so that the standby notices the end of the run.
CAMPAIGN_SECONDS = 15
# Short segments make the writer depend on the metastore in every step.
OPTIONS = inkfast.LogOptions(segment_age=5)


class Service:
    def __init__(self, config: Path) -> None:
        # The longest time between two confirmations, in seconds.
        self.longest_pause = 0.0
        self._config = config
        self._confirmed: list[tuple[int, bytes]] = []
        self._confirmed_at = time.monotonic()
        self._stopped = threading.Event()
        self._threads = ThreadPoolExecutor()
        self._candidates = [self._threads.submit(self._run, name) for name in ("a", "b")]

    def __enter__(self) -> Service:
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._threads.shutdown()

    def _run(self, name: str) -> None:
        """Starts again with a new client after a failure, like a supervised process."""
        while not self._stopped.wait(APPEND_INTERVAL):
            try:
                with inkfast.connect(self._config) as client:
                    self._lead(client.log(LOG), name)
            except (inkfast.Unavailable, inkfast.Fenced, inkfast.UnknownOutcome, inkfast.Ended) as error:
                note(f"candidate {name} starts again: {error}")

    def _lead(self, log: inkfast.Log, name: str) -> None:
        while not self._stopped.is_set():
            try:
                writer = log.campaign(name.encode(), options=OPTIONS, timeout=CAMPAIGN_SECONDS)
            except TimeoutError:
                continue
            with writer:
                while not self._stopped.wait(APPEND_INTERVAL):
                    record = os.urandom(16)
                    position = writer.append(record)
                    now = time.monotonic()
                    self.longest_pause = max(self.longest_pause, now - self._confirmed_at)
                    self._confirmed_at = now
                    self._confirmed.append((position, record))

    async def wait_for_append(self) -> None:
        count = len(self._confirmed)

        async def has_appended() -> bool:
            for candidate in self._candidates:
                if candidate.done():
                    # This raises the error that has ended the candidate.
                    candidate.result()
            return len(self._confirmed) > count

        await wait_until("an append", has_appended)

    def verify(self) -> int:
        """Checks that each confirmed record is at its position, and returns their number."""
        with inkfast.connect(self._config) as client:
            stored = {record.position: record.data for record in client.log(LOG).read()}
        for position, record in self._confirmed:
            if stored.get(position) != record:
                raise RuntimeError(f"log {LOG} has lost the confirmed record at position {position}")
        return len(self._confirmed)
