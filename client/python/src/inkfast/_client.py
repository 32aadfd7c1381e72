"""The operations of a client."""

import contextlib
import os
from collections.abc import Sequence
from typing import TypeVar

from . import _convert, _events
from ._calls import Operation, Result, Timeout, call, deadline_after, nothing
from ._convert import Buffer, Duration, FilePath
from ._errors import Closed, Forked
from ._native import Handle, lib

C = TypeVar("C", bound="BaseClient")


class BaseClient:
    def __init__(self, result: Result, where: str) -> None:
        self._handle = Handle(result.number("client"))
        self._where = where

    @classmethod
    def _connect(
        cls: type[C],
        config: FilePath | None = None,
        *,
        metastore: Sequence[str] | None = None,
        certs: FilePath | None = None,
        identity: str | None = None,
        authority: Buffer | None = None,
        certificate: Buffer | None = None,
        key: Buffer | None = None,
        add_deadline: Duration | None = None,
        read_deadline: Duration | None = None,
        metastore_deadline: Duration | None = None,
        quorum_deadline: Duration | None = None,
        close_deadline: Duration | None = None,
        recovery_deadline: Duration | None = None,
        unconfirmed_bytes: int | None = None,
        backlog_bytes: int | None = None,
        threads: int | None = None,
        metrics: bool = False,
        rack: str | None = None,
        archive: FilePath | None = None,
        timeout: Timeout = None,
    ) -> Operation[C]:
        """Connects to a cluster.

        `config` is the path of a client.toml; by default, the environment variable INKFAST_CONFIG names it. Instead,
        `metastore` lists addresses. It needs either the directory `certs`, with an optional `identity`, or the PEM
        texts `authority`, `certificate` and `key`. Deadlines are in seconds. `threads` is the number of native threads,
        1 by default. `metrics` enables `Client.metrics`. Reads prefer the bookies in `rack`; by default, INKFAST_RACK
        names it. Reads from a position, tails and consumers take trimmed records from `archive`, a URL or an absolute
        path; by default, INKFAST_ARCHIVE names it.
        """
        options = {
            **_convert.options(_convert.path, config=config, certs=certs, archive=archive),
            **_convert.options(_addresses, metastore=metastore),
            **_convert.options(_convert.text, identity=identity, rack=rack),
            **_convert.options(_convert.data, authority=authority, certificate=certificate, key=key),
            **_convert.options(
                _convert.milliseconds,
                add_deadline=add_deadline,
                read_deadline=read_deadline,
                metastore_deadline=metastore_deadline,
                quorum_deadline=quorum_deadline,
                close_deadline=close_deadline,
                recovery_deadline=recovery_deadline,
            ),
            **_convert.options(
                _convert.number, unconfirmed_bytes=unconfirmed_bytes, backlog_bytes=backlog_bytes, threads=threads
            ),
            "metrics": _convert.flag("metrics", metrics),
        }
        _events.start()
        where = ",".join(metastore) if metastore else os.fspath(config or os.environ.get("INKFAST_CONFIG", ""))
        return call(lambda it: cls(it, where), lib.inkfast_connect, options=options, deadline=deadline_after(timeout))

    def __repr__(self) -> str:
        return f"<inkfast.Client {self._where!r}{' closed' if self._handle.is_freed else ''}>"

    def _list_logs(self, *, timeout: Timeout = None) -> Operation[list[str]]:
        """Returns the names of all logs."""
        deadline = deadline_after(timeout)
        return call(lambda it: it.texts("names"), lib.inkfast_list_logs, self._handle.value, deadline=deadline)

    def _metrics(self, *, timeout: Timeout = None) -> Operation[str]:
        """Returns the metrics of all clients that were connected with `metrics=True`, in the format of Prometheus."""
        return call(
            lambda it: it.text("text"), lib.inkfast_metrics, self._handle.value, deadline=deadline_after(timeout)
        )

    def _close(self, *, timeout: Timeout = None) -> Operation[None]:
        """Closes all connections. Open writers end as if they were aborted, and readers and waits raise `Closed`."""
        with contextlib.suppress(Closed, Forked):
            yield from call(nothing, lib.inkfast_disconnect, self._handle.value, deadline=deadline_after(timeout))
        self._handle.free()


def _addresses(name: str, addresses: Sequence[str]) -> bytes:
    if isinstance(addresses, str):
        raise _convert.wrong_type(name, "a list of addresses", addresses)
    return b",".join(_convert.text("an address", address) for address in addresses)
