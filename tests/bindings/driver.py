"""The Python driver of README.md: on the blocking API, or with `--aio` on `inkfast.aio`.

Both modes run the same commands: `resolve` awaits a result only if it is a coroutine.

With `--concurrent`, each line after the first is `NUMBER SESSION COMMAND`, and runs in a task of its own. Its output
begins with the number. Each session has its own names for writers, readers and consumers.
"""

import asyncio
import collections
import copy
import inspect
import sys

import inkfast
import inkfast.aio

KINDS = {
    inkfast.Unavailable: "unavailable",
    inkfast.Ended: "ended",
    inkfast.Fenced: "fenced",
    inkfast.UnknownOutcome: "unknown",
    inkfast.NotFound: "not_found",
    inkfast.Invalid: "invalid",
}


async def resolve(value):
    return await value if inspect.iscoroutine(value) else value


def show(value):
    match value:
        case None:
            return "-"
        case bool():
            return str(int(value))
        case bytes():
            return value.decode(errors="replace")
        case inkfast.Entry():
            return f"{value.id}:{show(value.payload)}"
        case inkfast.Record():
            return f"{value.position}:{show(value.data)}"
        case _:
            return str(value)


def optional(word):
    return None if word == "-" else int(word)


def milliseconds(seconds):
    return None if seconds is None else round(seconds * 1000)


def log_options(options):
    return inkfast.LogOptions(**{name: int(value) for name, value in options.items()})


def parse_options(words):
    return dict(word.split("=", 1) for word in words)


def ledger_state(ledger):
    metadata = ledger.metadata
    return [metadata.state.name.lower(), metadata.last_entry, metadata.length]


async def collect(reader, count=sys.maxsize):
    items = []
    try:
        while len(items) < count and (item := await resolve(reader.next())) is not None:
            items.append(item)
    finally:
        reader.close()
    return items


async def count_items(reader):
    items = await collect(reader)
    return [len(items), reader.may_be_incomplete]


class Driver:
    """Each method `do_NAME` runs a command, and returns its results."""

    def __init__(self, client):
        self.client = client
        self.log = client.log
        self.writers = {}
        self.ledgers = {}
        self.consumers = {}
        self.versions = {}
        self.properties = None

    async def execute(self, line):
        command, *words = line.split(" ")
        try:
            results = await getattr(self, f"do_{command}")(*words)
        except inkfast.Error as error:
            kind = next(name for kind, name in KINDS.items() if isinstance(error, kind))
            first = f" {error.first}" if isinstance(error, inkfast.Trimmed) else ""
            return f"error {kind} {error.code}{first}"
        return " ".join(["ok", *map(show, results or [])])

    async def do_create_ledger(self, writer, *words):
        arguments = {}
        custom_metadata = {}
        for name, value in parse_options(words).items():
            if name.startswith("custom."):
                custom_metadata[name.removeprefix("custom.")] = value.encode()
            elif name == "namespace":
                arguments[name] = value
            else:
                arguments[name] = int(value)
        self.writers[writer] = await resolve(self.client.create_ledger(custom_metadata=custom_metadata, **arguments))
        return [self.writers[writer].id]

    async def do_open_ledger(self, reader, ledger_id):
        self.ledgers[reader] = await resolve(self.client.open_ledger(int(ledger_id)))
        return ledger_state(self.ledgers[reader])

    async def do_recover_ledger(self, reader, ledger_id):
        self.ledgers[reader] = await resolve(self.client.recover_ledger(int(ledger_id)))
        return ledger_state(self.ledgers[reader])

    async def do_metadata(self, reader):
        metadata = self.ledgers[reader].metadata
        quorums = [metadata.ensemble, metadata.write_quorum, metadata.ack_quorum]
        fragments = [f"{fragment.first_entry}/{len(fragment.bookies)}" for fragment in metadata.fragments]
        custom = [f"{name}:{show(value)}" for name, value in metadata.custom_metadata.items()]
        return [metadata.id, metadata.namespace, *quorums, *fragments, *custom]

    async def do_last_confirmed(self, reader):
        return [await resolve(self.ledgers[reader].last_add_confirmed())]

    async def do_entries(self, reader, start, end):
        return await collect(self.ledgers[reader].read(optional(start), optional(end)))

    async def do_follow(self, reader, start, count):
        return await collect(self.ledgers[reader].tail(int(start)), int(count))

    async def do_count(self, name):
        if name in self.ledgers:
            return await count_items(self.ledgers[name].read(allow_incomplete=True))
        results = await count_items(self.log(name).read(allow_incomplete=True))
        info = await resolve(self.log(name).info())
        return [*results, info.may_be_incomplete]

    async def do_ledgers(self, namespace):
        return await resolve(self.client.list_ledgers(None if namespace == "-" else namespace))

    async def do_delete_ledger(self, ledger_id):
        await resolve(self.client.delete_ledger(int(ledger_id)))

    async def do_length(self, writer):
        return [self.writers[writer].length]

    async def do_take(self, writer, log, *words):
        options, arguments = parse_options(words), {}
        if (after := options.pop("after", None)) is not None:
            arguments["after"] = None if after == "none" else self.writers[after].epoch
        if (announce := options.pop("announce", None)) is not None:
            arguments["announce"] = announce.encode()
        if options.pop("only_existing", None):
            arguments["only_existing"] = True
        if options:
            arguments["options"] = log_options(options)
        self.writers[writer] = await resolve(self.log(log).take_over(**arguments))
        return [self.writers[writer].start]

    async def do_campaign(self, writer, log, text, *words):
        only_existing = "only_existing" in parse_options(words)
        self.writers[writer] = await resolve(self.log(log).campaign(text.encode(), only_existing=only_existing))
        return [self.writers[writer].start]

    async def do_epoch(self, writer):
        return [self.writers[writer].epoch]

    async def do_append(self, writer, text):
        return [await resolve(self.writers[writer].append(text.encode()))]

    async def do_attempt(self, writer, text):
        try:
            await resolve(self.writers[writer].append(text.encode()))
        except inkfast.Error as error:
            return [error.code, error.may_have_happened]
        return [0, True]

    async def do_abort(self, writer):
        self.writers[writer].abort()

    async def do_large(self, writer, size):
        return [await resolve(self.writers[writer].append(b"x" * int(size)))]

    async def do_burst(self, writer, prefix, count):
        appends, results = [], []
        for number in range(int(count)):
            try:
                appends.append(await resolve(self.writers[writer].submit(f"{prefix}{number}".encode())))
            except inkfast.Error:
                break
        for append in appends:
            try:
                results.append(f"{await resolve(append.result())}:0")
            except inkfast.Error as error:
                results.append(f"{append.position}:{error.code}")
        return results

    async def do_commands(self, writer, *texts):
        return [await resolve(self.writers[writer].append_commands([text.encode() for text in texts]))]

    async def do_flush(self, writer):
        return [await resolve(self.writers[writer].flush())]

    async def do_linearize(self, writer):
        return [await resolve(self.writers[writer].ensure_linearizable())]

    async def do_close(self, writer):
        return [await resolve(self.writers[writer].close())]

    async def do_finish(self, writer):
        return [await resolve(self.writers[writer].seal())]

    async def do_closed(self, writer):
        raise await resolve(self.writers[writer].closed())

    async def do_status(self, writer):
        status = self.writers[writer].status()
        return [status.is_closed, status.end, status.unconfirmed_records]

    async def do_read(self, log, start, end):
        return await collect(self.log(log).read(optional(start), optional(end)))

    async def do_tail(self, log, start, count):
        return await collect(self.log(log).tail(int(start)), int(count))

    async def do_last(self, log):
        return [await resolve(self.log(log).last())]

    async def do_unpack(self, log, position):
        [record] = await collect(self.log(log).read(int(position), int(position) + 1))
        return record.commands()

    async def do_leader(self, log):
        [leader] = await collect(self.log(log).leaders(), 1)
        return [leader.epoch is not None, leader.announcement]

    async def do_outcome(self, log, writer, position):
        outcome = await resolve(self.log(log).outcome(self.writers[writer].epoch, int(position)))
        return [outcome.name.lower()]

    async def do_info(self, log):
        info = await resolve(self.log(log).info())
        return [info.first, info.end, info.segments, info.bytes, info.is_open, info.is_sealed, info.announcement]

    async def do_first(self, log):
        return [await resolve(self.log(log).first())]

    async def do_end(self, log):
        return [await resolve(self.log(log).end())]

    async def do_seal(self, log):
        return [await resolve(self.log(log).seal())]

    async def do_position_at(self, log, time):
        return [await resolve(self.log(log).position_at(int(time) / 1000))]

    async def do_trim_forced(self, log, position):
        return [await resolve(self.log(log).trim_forced(int(position)))]

    async def do_trim_consumed(self, log, position):
        return [await resolve(self.log(log).trim_consumed(int(position)))]

    async def do_trim(self, log, position):
        return [await resolve(self.log(log).trim(int(position)))]

    async def do_position_near(self, log, position, microseconds):
        [record] = await collect(self.log(log).read(int(position)), 1)
        return [await resolve(self.log(log).position_at(record.time + int(microseconds) / 1e6))]

    async def do_trim_older(self, log, time):
        return [await resolve(self.log(log).trim_older(int(time) / 1000))]

    async def do_roll(self, log):
        return [await resolve(self.log(log).roll())]

    async def do_replay(self, writer, start, end):
        return await collect(self.writers[writer].read(int(start), int(end)))

    async def do_properties(self, log):
        self.properties = await resolve(self.log(log).properties())
        return [f"{name}:{show(value)}" for name, value in self.properties.values.items()]

    async def do_set_property(self, log, name, value):
        properties = copy.deepcopy(self.properties)
        properties.values[name] = value.encode()
        await resolve(self.log(log).set_properties(properties))

    async def do_commit_at(self, consumer, position):
        await resolve(self.consumers[consumer].commit_at(int(position)))

    async def do_created(self, log):
        await resolve(self.log(log).created())

    async def do_delete(self, log):
        await resolve(self.log(log).delete())

    async def do_disconnect(self):
        await resolve(self.client.close())

    async def do_logs(self):
        return await resolve(self.client.list_logs())

    async def do_set_options(self, log, *words):
        await resolve(self.log(log).set_options(log_options(parse_options(words))))

    async def do_options(self, log):
        options = await resolve(self.log(log).options())
        quorums = [options.ensemble, options.write_quorum, options.ack_quorum]
        return [*quorums, options.strict_racks, options.segment_bytes, milliseconds(options.segment_age)]

    async def do_retain(self, log, age, size):
        limits = {"age": None if age == "-" else int(age) / 1000, "bytes": optional(size)}
        retention = inkfast.Retention(**{name: limit for name, limit in limits.items() if limit is not None})
        await resolve(self.log(log).set_retention(retention))

    async def do_retention(self, log):
        retention = await resolve(self.log(log).retention())
        return [milliseconds(retention.age), retention.bytes, retention.ignores_cursors]

    async def do_cursors(self, log):
        return [f"{name}:{position}" for name, position in (await resolve(self.log(log).cursors())).items()]

    async def do_cursor_get(self, log, name):
        position, self.versions[log, name] = await resolve(self.log(log).cursor(name).get())
        return [position]

    async def do_cursor_set(self, log, name, position):
        await resolve(self.log(log).cursor(name).set(int(position), self.versions.get((log, name), 0)))

    async def do_cursor_delete(self, log, name):
        await resolve(self.log(log).cursor(name).delete())

    async def do_consumer(self, consumer, log, name, start):
        self.consumers[consumer] = await resolve(self.log(log).consumer(name, at_end=start == "end"))
        return [self.consumers[consumer].position]

    async def do_next(self, consumer):
        return [await resolve(self.consumers[consumer].next())]

    async def do_commit(self, consumer):
        await resolve(self.consumers[consumer].commit())

    async def do_seek(self, consumer, position):
        await resolve(self.consumers[consumer].seek(int(position)))

    async def do_lag(self, consumer):
        return [await resolve(self.consumers[consumer].lag())]


def respond(output):
    sys.stdout.buffer.write(f"{output}\n".encode())
    sys.stdout.buffer.flush()


async def main(api):
    driver = Driver(await resolve(api.connect()))
    # Blocking the event loop between commands is harmless: nothing else runs in it.
    for line in sys.stdin.buffer:
        respond(await driver.execute(line.decode().rstrip("\n")))


async def main_concurrent():
    client = await inkfast.aio.connect()
    sessions, tasks = collections.defaultdict(lambda: Driver(client)), set()

    async def read():
        return (await asyncio.to_thread(sys.stdin.buffer.readline)).decode().rstrip("\n")

    async def run(number, session, command):
        respond(f"{number} {await sessions[session].execute(command)}")

    respond(await Driver(client).execute(await read()))
    while line := await read():
        tasks.add(task := asyncio.create_task(run(*line.split(" ", 2))))
        task.add_done_callback(tasks.remove)


if __name__ == "__main__":
    match sys.argv[1:]:
        case []:
            asyncio.run(main(inkfast))
        case ["--aio"]:
            asyncio.run(main(inkfast.aio))
        case ["--concurrent"]:
            asyncio.run(main_concurrent())
        case _:
            sys.exit("usage: driver.py [--aio | --concurrent]")
