"""The operations of a client."""

import contextlib
import os
from collections.abc import Callable, Mapping, Sequence
from typing import Self

from . import _convert, _events
from ._calls import Operation, Result, Timeout, call, deadline_after, nothing, start
from ._convert import Buffer, Duration, FilePath
from ._errors import Closed, Forked
from ._ledger import BaseLedgerReader
from ._native import Handle, lib
from ._values import BookieInfo
from ._writer import BaseLedgerWriter


class BaseClient[W: BaseLedgerWriter, R: BaseLedgerReader]:
    _ledger_writer_type: type[W]
    _ledger_reader_type: type[R]

    def __init__(self, result: Result, where: str) -> None:
        self._handle = Handle(result.number("client"))
        self._where = where
        self._cluster_id = result.text("cluster_id")

    @property
    def cluster_id(self) -> str:
        """The id of the cluster. Ledger ids are unique only within a cluster."""
        return self._cluster_id

    @classmethod
    def _connect(
        cls,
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
        read_bytes: int | None = None,
        threads: int | None = None,
        metrics: bool = False,
        rack: str | None = None,
        archive: FilePath | None = None,
        timeout: Timeout = None,
    ) -> Operation[Self]:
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
                _convert.number,
                unconfirmed_bytes=unconfirmed_bytes,
                backlog_bytes=backlog_bytes,
                read_bytes=read_bytes,
                threads=threads,
            ),
            "metrics": _convert.flag("metrics", metrics),
        }
        _events.start()
        where = ",".join(metastore) if metastore else os.fspath(config or os.environ.get("INKFAST_CONFIG", ""))
        return call(lambda it: cls(it, where), lib.inkfast_connect, options=options, deadline=deadline_after(timeout))

    def __repr__(self) -> str:
        return f"<inkfast.Client {self._where!r}{' closed' if self._handle.is_freed else ''}>"

    def _create_ledger(
        self,
        *,
        ensemble: int | None = None,
        write_quorum: int | None = None,
        ack_quorum: int | None = None,
        strict_racks: bool = False,
        survive_rack_loss: bool = False,
        group: str | None = None,
        namespace: str | None = None,
        custom_metadata: Mapping[str, Buffer] | None = None,
        timeout: Timeout = None,
    ) -> Operation[W]:
        """Creates a ledger, and returns its only writer.

        The ledger is stored on `ensemble` bookies. Each entry is sent to `write_quorum` of them, and is confirmed once
        `ack_quorum` have made it durable. The defaults are 3, 3 and 2, as far as the given numbers allow that.
        `strict_racks`, `survive_rack_loss` and `group` constrain the choice of bookies, as they do for a log. Without
        a `namespace`, the ledger is in "default". `custom_metadata` has at most 64 KiB, and no name that starts with
        "inkfast.".
        """
        options = {
            **_convert.options(_convert.number, ensemble=ensemble, write_quorum=write_quorum, ack_quorum=ack_quorum),
            "strict_racks": _convert.flag("strict_racks", strict_racks),
            "survive_rack_loss": _convert.flag("survive_rack_loss", survive_rack_loss),
            **_convert.options(_convert.text, group=group, namespace=namespace),
        }
        custom_options = _custom_options(custom_metadata)

        # The native function takes two sets of options. `call` creates the first, and `start` the second.
        def create(options_handle: int) -> int:
            return start(lib.inkfast_create_ledger, (self._handle.value, options_handle), custom_options)

        return call(self._ledger_writer_type, create, options=options, deadline=deadline_after(timeout))

    def _open_ledger(self, id: int, *, timeout: Timeout = None) -> Operation[R]:
        """Opens a ledger for reading, and does not fence its writer.

        While the ledger is open, reads end at the last add confirmed that the bookies know. After a crash of the
        writer, only `recover_ledger` returns all confirmed entries.
        """
        return self._ledger_reader(lib.inkfast_open_ledger, id, timeout)

    def _recover_ledger(self, id: int, *, timeout: Timeout = None) -> Operation[R]:
        """Fences the writer, closes the ledger with all confirmed entries, and opens it. It is safe to repeat."""
        return self._ledger_reader(lib.inkfast_recover_ledger, id, timeout)

    def _ledger_reader(self, function: Callable[..., int], id: int, timeout: Timeout) -> Operation[R]:
        id = _convert.number("the id of a ledger", id)
        return call(
            lambda result: self._ledger_reader_type(result, id),
            function,
            self._handle.value,
            id,
            deadline=deadline_after(timeout),
        )

    def _delete_ledger(self, id: int, *, timeout: Timeout = None) -> Operation[None]:
        """Deletes a ledger in any state."""
        id = _convert.number("the id of a ledger", id)
        return call(nothing, lib.inkfast_delete_ledger, self._handle.value, id, deadline=deadline_after(timeout))

    def _list_ledgers(self, namespace: str | None = None, *, timeout: Timeout = None) -> Operation[list[int]]:
        """Returns the ids of the ledgers in a namespace, or in all namespaces, in ascending order."""
        return call(
            lambda result: result.numbers("ids"),
            lib.inkfast_list_ledgers,
            self._handle.value,
            options=_convert.options(_convert.text, namespace=namespace),
            deadline=deadline_after(timeout),
        )

    def _list_bookies(self, *, timeout: Timeout = None) -> Operation[list[BookieInfo]]:
        """Returns the bookies that are not decommissioned, running or not, sorted by id."""
        return call(_decode_bookies, lib.inkfast_list_bookies, self._handle.value, deadline=deadline_after(timeout))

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
        """Closes all connections. Open writers end as if they were aborted, and readers and waits raise `Closed`.

        First it tells the bookies what the open writers have confirmed, for at most a second.
        """
        with contextlib.suppress(Closed, Forked):
            yield from call(nothing, lib.inkfast_disconnect, self._handle.value, deadline=deadline_after(timeout))
        self._handle.free()


def _decode_bookies(result: Result) -> list[BookieInfo]:
    def text(name: str, index: int) -> str:
        return (result.data(name, index) or b"").decode()

    is_running, capacities, free = map(result.numbers, ("is_running", "capacity_bytes", "free_bytes"))
    return [
        BookieInfo(
            id=id,
            is_running=bool(is_running[index]),
            addresses=tuple(filter(None, text("addresses", index).split(","))),
            rack=text("racks", index) or None,
            read_only=text("read_only", index) or None,
            capacity_bytes=capacities[index],
            free_bytes=free[index],
        )
        for index, id in enumerate(result.texts("ids"))
    ]


def _custom_options(custom_metadata: Mapping[str, Buffer] | None) -> _convert.Options:
    if custom_metadata is None:
        return {}
    if not isinstance(custom_metadata, Mapping):
        raise _convert.wrong_type("custom_metadata", "a mapping from strings to bytes", custom_metadata)
    return _convert.named_values("custom metadata value", custom_metadata)


def _addresses(name: str, addresses: Sequence[str]) -> bytes:
    if isinstance(addresses, str):
        raise _convert.wrong_type(name, "a list of addresses", addresses)
    return b",".join(_convert.text("an address", address) for address in addresses)
