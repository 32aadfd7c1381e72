"""Network partitions. The run has a network namespace of its own, whose loopback device silently drops datagrams."""

import os
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from .processes import report, require

# A UDP port, or None for all of them. A daemon sends from the port on which it listens.
Port = int | None
Link = tuple[Port, Port]

ISOLATE = ("unshare", "--net", "--map-root-user")
IS_ISOLATED = "INKFAST_SOAK_IS_ISOLATED"
# The class 1:1 has no room in its queue. All other traffic bypasses the classes.
SET_UP = """
    ip link set lo up
    tc qdisc add dev lo root handle 1: htb direct_qlen 100000
    tc class add dev lo parent 1: classid 1:1 htb rate 1gbit quantum 1500
    tc qdisc add dev lo parent 1:1 pfifo limit 0
    tc filter add dev lo parent 1: protocol ip prio 1 u32 match ip dport 0 0xffff flowid 1:1
    tc filter del dev lo parent 1:
"""


def isolate() -> None:
    """Continues this program in a new namespace, or returns if the machine does not allow that."""
    if can_partition():
        return
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    trial = subprocess.run(["env", *ISOLATE, "sh", "-ec", SET_UP], capture_output=True, text=True, check=False)
    if trial.returncode:
        report(f"skipped: partitions, which need a network namespace and `tc`: {trial.stderr.strip()}")
        return
    command = [*ISOLATE, "sh", "-ec", f'{SET_UP} exec "$@"', "sh", sys.executable, *sys.orig_argv[1:]]
    os.execvpe(command[0], command, os.environ | {IS_ISOLATED: "1"})


def can_partition() -> bool:
    return IS_ISOLATED in os.environ


def reserve(ports: Iterable[int]) -> None:
    """Keeps the system from picking these ports, if the run has a namespace of its own."""
    if can_partition():
        try:
            Path("/proc/sys/net/ipv4/ip_local_reserved_ports").write_text(",".join(map(str, ports)))
        except OSError as error:
            # A container may have a read-only /proc/sys.
            report(f"  skipped: reserving ports, so a daemon may find its own in use: {error}")


def cut(dropped: Iterable[Link], kept: Iterable[Link] = ()) -> None:
    """Drops the datagrams from the first to the second port of each link, except on the links that are kept."""
    rules = [_rule(link, 1, "1:0") for link in kept] + [_rule(link, 2, "1:1") for link in dropped]
    _tc("-batch", "-", rules="".join(rules))


def heal() -> int:
    """Ends the partition, and returns how many datagrams were dropped in this run."""
    _tc("filter", "del", "dev", "lo", "parent", "1:")
    words = _tc("-s", "qdisc", "show", "dev", "lo", "parent", "1:1").split()
    return int(words[words.index("(dropped") + 1].rstrip(","))


def _rule(link: Link, priority: int, target: str) -> str:
    ports = [f"match ip {name} {port} 0xffff" for name, port in zip(("sport", "dport"), link, strict=True) if port]
    match = " ".join(["match ip protocol 17 0xff", *ports])
    return f"filter add dev lo parent 1: protocol ip prio {priority} u32 {match} flowid {target}\n"


def _tc(*words: str, rules: str = "") -> str:
    assert can_partition(), "the machine's own loopback device must not be changed"
    done = subprocess.run(["tc", *words], input=rules, capture_output=True, text=True, check=False, timeout=60)
    require(done.returncode == 0, f"tc {' '.join(words)}: {done.stderr}")
    return done.stdout
