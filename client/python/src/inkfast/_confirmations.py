"""Lets the tasks of an event loop wait for a writer's records with one native call, for the oldest of them."""

import asyncio
import heapq
import itertools

from ._calls import Result
from ._loop import queue_of, until
from ._native import Handle, lib


class Confirmations:
    def __init__(self, writer: Handle) -> None:
        self._writer = writer
        self._loop = asyncio.get_running_loop()
        self._queue = queue_of(self._loop)
        # A heap by position. The counter keeps the futures from being compared.
        self._waiters: list[tuple[int, int, asyncio.Future[int]]] = []
        self._counter = itertools.count()
        # The call that is under way, or 0, and its position.
        self._call = self._position = 0

    async def wait(self, position: int, deadline: float) -> int:
        """Returns the end of the confirmed records once it is beyond a position.

        It returns -1 if the caller needs a call of its own: a record has failed, or this is another event loop.
        """
        if asyncio.get_running_loop() is not self._loop:
            return -1
        future: asyncio.Future[int] = self._loop.create_future()
        heapq.heappush(self._waiters, (position, next(self._counter), future))
        if not self._call or position < self._position:
            self._watch()
        return await until(future, deadline)

    def _watch(self) -> None:
        self._cancel()
        self._position = self._waiters[0][0]
        self._call = lib.inkfast_confirmed(self._writer.value, self._position)
        self._queue.watch(self._call, self._on_finished)

    def _cancel(self) -> None:
        if self._call:
            self._queue.forget(self._call)
            lib.inkfast_free(self._call)
            self._call = 0

    def _on_finished(self) -> None:
        end = Result(self._call).number("end")
        self._cancel()
        while self._waiters and (end < 0 or self._waiters[0][0] < end):
            future = heapq.heappop(self._waiters)[2]
            if not future.done():
                future.set_result(end)
        if self._waiters:
            self._watch()
