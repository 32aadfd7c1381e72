"""Runs payments on a replicated SQLite while its primaries and bookies fail, and checks that none is lost."""

import argparse
import contextlib
import queue
import random
import shutil
import signal
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import inkfast
from inkfast.testing import Cluster

from sqlite_database import Database

LEASE, TIMEOUT = 1.0, 120.0
SCHEMA = [
    "create table if not exists payments (id integer primary key, server text, amount integer)",
    "create table if not exists accounts as select 0 as id, 0 as balance union select 1, 0",
]


def pay(sql: sqlite3.Connection | sqlite3.Cursor, server: str) -> str:
    amount = random.randrange(1, 1000)
    sql.execute("update accounts set balance = balance + iif(id, ?1, -?1)", [amount])
    payment = sql.execute("insert into payments (server, amount) values (?, ?)", [server, amount]).lastrowid
    return f"{payment} {server} {amount}"


def serve(config: str, directory: str) -> None:
    """Is a standby, and then the primary, which acknowledges each payment by printing it."""
    name = Path(directory).name
    database = Database(config, "bank", name, directory, LEASE)
    try:
        while True:
            with database.transaction() as sql:
                for statement in SCHEMA:
                    sql.execute(statement)
                payment = pay(sql, name)
            print("paid", payment, flush=True)
    except inkfast.Error as error:
        print(type(error).__name__, flush=True)


class Story:
    """Keeps two servers running, and collects what they acknowledge."""

    def __init__(self, cluster: Cluster, home: str, stack: contextlib.ExitStack) -> None:
        self.cluster, self.home, self.stack = cluster, home, stack
        self.servers: dict[str, subprocess.Popen[str]] = {}
        self.lines: queue.SimpleQueue[tuple[str, str]] = queue.SimpleQueue()
        self.acknowledged: list[str] = []
        self.last_words: dict[str, str] = {}
        self.ended: set[str] = set()
        self.primary, self.last_id, self.dead_bookie = "", 0, -1

    def start_server(self) -> None:
        name = f"server-{len(self.servers) + 1}"
        Path(self.home, name).mkdir()
        command = [sys.executable, __file__, "--serve", str(self.cluster.config), f"{self.home}/{name}"]
        server = self.servers[name] = self.stack.enter_context(
            subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        )

        def listen() -> None:
            for line in server.stdout or []:
                # A kill can cut the last line short.
                if line.endswith("\n"):
                    self.lines.put((name, line))
            self.lines.put((name, ""))

        listener = threading.Thread(target=listen)
        listener.start()
        self.stack.callback(listener.join)
        self.stack.callback(server.kill)

    def run_until(self, condition: Callable[[], object], servers: int = 2) -> float:
        """Returns how many seconds that took."""
        begin = time.monotonic()
        while not condition():
            while len(self.servers) - len(self.ended) < servers:
                self.start_server()
            name, line = self.lines.get(timeout=max(0, begin + TIMEOUT - time.monotonic()))
            if line.startswith("paid "):
                self.acknowledged.append(line.removeprefix("paid ").strip())
                self.last_id, self.primary = max((self.last_id, self.primary), (int(line.split()[1]), name))
            elif line:
                self.last_words[name] = line.strip()
            else:
                self.ended.add(name)
                if name not in self.last_words and self.servers[name].wait() != -signal.SIGKILL:
                    sys.exit(f"FAILED: {name} has crashed")
            if time.monotonic() > begin + TIMEOUT:
                sys.exit(f"no progress for {TIMEOUT} s")
        return time.monotonic() - begin

    def payments(self, count: int) -> None:
        goal = len(self.acknowledged) + count
        self.run_until(lambda: len(self.acknowledged) >= goal)
        print(f"{self.primary} is the primary, and {goal:,} payments are acknowledged")

    def fail_over(self, fault: signal.Signals) -> tuple[str, float]:
        old = self.primary
        self.servers[old].send_signal(fault)
        return old, self.run_until(lambda: self.primary != old)

    def kill(self) -> None:
        old, seconds = self.fail_over(signal.SIGKILL)
        shutil.rmtree(Path(self.home, old))
        print(f"  kill -9 {old}, and delete its database: {self.primary} commits {seconds:.1f} s later")

    def pause(self) -> None:
        old, seconds = self.fail_over(signal.SIGSTOP)
        print(f"  pause {old}: {self.primary} commits {seconds:.1f} s later")
        self.servers[old].send_signal(signal.SIGCONT)
        self.run_until(lambda: old in self.ended)
        print(f"  wake {old} up: it cannot commit, and exits with {self.last_words[old]}")

    def kill_bookie(self) -> None:
        if self.dead_bookie >= 0:
            self.cluster.start_bookie(self.dead_bookie)
        self.dead_bookie = random.randrange(3)
        self.cluster.kill_bookie(self.dead_bookie)
        print(f"  kill bookie {self.dead_bookie} of 3")

    def verify(self) -> None:
        for server in self.servers.values():
            server.kill()
        self.run_until(lambda: len(self.ended) == len(self.servers), servers=0)
        with contextlib.closing(Database(self.cluster.config, "bank", "auditor", self.home)) as database:
            stored = {" ".join(map(str, row)) for row in database.query("select * from payments")}
            [(total, balance)] = database.query("select sum(amount), (select max(balance) from accounts) from payments")
            [(integrity,), *_] = database.query("pragma integrity_check")
            info = database.log.info()
        lost = set(self.acknowledged) - stored
        print(f"A new server rebuilds the database from the last {info.end - info.first:,} of {info.end:,} records.")
        print(f"{len(self.acknowledged):,} payments acknowledged, {len(lost)} lost; integrity check: {integrity}")
        if lost or total != balance or integrity != "ok":
            sys.exit(f"FAILED: the payments add up to {total}, and the balance is {balance}; lost: {sorted(lost)}")


def bench(cluster: Cluster, home: str) -> None:
    plain = sqlite3.connect(Path(home, "plain.db"))
    plain.executescript("pragma journal_mode=wal; pragma synchronous=full")
    with contextlib.closing(plain), contextlib.closing(Database(cluster.config, "bank", "bench", home)) as database:
        transactions: dict[str, Callable[[], contextlib.AbstractContextManager[Any]]] = {
            "SQLite with synchronous=FULL": lambda: plain,
            "SQLite on Inkfast": database.transaction,
        }
        rates: dict[str, list[float]] = {name: [] for name in transactions}
        for name, transaction in [*transactions.items()] * 5:
            begin = time.monotonic()
            for number in range(2000):
                with transaction() as sql:
                    for statement in SCHEMA if number == 0 else []:
                        sql.execute(statement)
                    pay(sql, "bench")
            rates[name].append(2000 / (time.monotonic() - begin))
    for name, measured in rates.items():
        print(f"{name}: {statistics.median(measured):,.0f} commits/s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--faults", type=int, help="play this many random faults instead of the story")
    parser.add_argument("--seed", type=int, help="the seed of the random faults")
    parser.add_argument("--bench", action="store_true", help="compare the commits per second with plain SQLite")
    parser.add_argument("--serve", nargs=2, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.serve:
        return serve(*arguments.serve)
    random.seed(arguments.seed)
    with Cluster() as cluster, tempfile.TemporaryDirectory() as home, contextlib.ExitStack() as stack:
        if arguments.bench:
            return bench(cluster, home)
        story = Story(cluster, home, stack)
        faults = [story.kill, story.pause, story.kill_bookie]
        for fault in faults if arguments.faults is None else random.choices(faults, k=arguments.faults):
            story.payments(1000 if arguments.faults is None else random.randrange(1, 700))
            fault()
        story.payments(1000)
        return story.verify()


if __name__ == "__main__":
    main()
