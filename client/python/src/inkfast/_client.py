"""The operations of a client."""

import contextlib
from collections.abc import Sequence
from typing import TypeVar

from . import _convert, _events
from ._calls import Operation, Result, call, nothing
from ._convert import Buffer, FilePath
from ._errors import Closed, Forked
from ._native import Handle, lib

C = TypeVar("C", bound="BaseClient")


class BaseClient:
    def __init__(self, result: Result) -> None:
        self._handle = Handle(result.number("client"))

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
        add_deadline: float | None = None,
        read_deadline: float | None = None,
        metastore_deadline: float | None = None,
        quorum_deadline: float | None = None,
        close_deadline: float | None = None,
        recovery_deadline: float | None = None,
        unconfirmed_bytes: int | None = None,
        backlog_bytes: int | None = None,
        threads: int | None = None,
        metrics: bool = False,
    ) -> Operation[C]:
        """Connects to a cluster.

        `config` is the path of a client.toml; by default, the environment variable INKFAST_CONFIG names it. Instead,
        `metastore` lists addresses. It needs either the directory `certs`, with an optional `identity`, or the PEM
        texts `authority`, `certificate` and `key`. Deadlines are in seconds. `threads` is the number of native threads,
        1 by default. `metrics` enables `Client.metrics`.
        """
        options = {
            **_convert.options(_convert.path, config=config, certs=certs),
            **_convert.options(_addresses, metastore=metastore),
            **_convert.options(_convert.text, identity=identity),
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
        return call(cls, lib.inkfast_connect, options=options)

    def _list_logs(self) -> Operation[list[str]]:
        """Returns the names of all logs."""
        return call(lambda result: result.texts("names"), lib.inkfast_list_logs, self._handle.value)

    def _metrics(self) -> Operation[str]:
        """Returns the metrics of all clients that were connected with `metrics=True`, in the format of Prometheus."""
        return call(lambda result: result.text("text"), lib.inkfast_metrics, self._handle.value)

    def _close(self) -> Operation[None]:
        """Closes all connections. Open writers end as if they were aborted, and readers and waits raise `Closed`."""
        with contextlib.suppress(Closed, Forked):
            yield from call(nothing, lib.inkfast_disconnect, self._handle.value)
        self._handle.free()


def _addresses(name: str, addresses: Sequence[str]) -> bytes:
    if isinstance(addresses, str):
        raise _convert.wrong_type(name, "a list of addresses", addresses)
    return b",".join(_convert.text("an address", address) for address in addresses)
