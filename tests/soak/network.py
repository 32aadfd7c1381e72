"""Partitions and a limited link. The run has a network namespace, whose loopback device drops and delays datagrams."""

import itertools
import os
import subprocess
import sys
from collections.abc import Iterable
from ipaddress import IPv4Address
from pathlib import Path

from launcher.processes import require

from .progress import report

# A link leads from one IP address to another. Each daemon sends from an address of its own: see `host.c`.
Link = tuple[str, str]

CLIENT_HOST = "127.0.0.1"
_host_numbers = itertools.count(1)
# A client at this address is behind a link of 5 Mbit/s in each direction. The rate is in bytes per second.
LIMITED_HOST = "127.1.0.1"
LINK_RATE = 5_000_000 // 8

ISOLATE = ("unshare", "--net", "--map-root-user")
IS_ISOLATED = "INKFAST_SOAK_IS_ISOLATED"
# The class 1:1 has no room in its queue, and the filters of priority 1 lead to it. The classes 1:2 and 1:3 are the two
# directions of the limited link, with queues of 200 ms. All other traffic bypasses the classes.
SET_UP = f"""
    ip link set lo up
    tc qdisc add dev lo root handle 1: htb direct_qlen 100000
    tc class add dev lo parent 1: classid 1:1 htb rate 1gbit quantum 1500
    tc qdisc add dev lo parent 1:1 pfifo limit 0
    tc filter add dev lo parent 1: protocol ip prio 1 u32 match ip dport 0 0xffff flowid 1:1
    tc filter del dev lo parent 1: prio 1
    for class in 1:2 1:3; do
        tc class add dev lo parent 1: classid $class htb rate {8 * LINK_RATE}bit quantum 1500
        tc qdisc add dev lo parent $class bfifo limit {LINK_RATE // 5}
    done
    tc filter add dev lo parent 1: protocol ip prio 2 u32 match ip src {LIMITED_HOST}/32 flowid 1:2
    tc filter add dev lo parent 1: protocol ip prio 2 u32 match ip dst {LIMITED_HOST}/32 flowid 1:3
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


def new_host() -> str:
    """Returns a loopback IP address that no daemon has had."""
    return str(IPv4Address(CLIENT_HOST) + next(_host_numbers))


def reserve(ports: Iterable[int]) -> None:
    """Keeps the system from picking these ports, if the run has a namespace of its own."""
    if can_partition():
        try:
            Path("/proc/sys/net/ipv4/ip_local_reserved_ports").write_text(",".join(map(str, ports)))
        except OSError as error:
            # A container may have a read-only /proc/sys.
            report(f"  skipped: reserving ports, so a daemon may find its own in use: {error}")


def cut(links: Iterable[Link]) -> None:
    """Drops the datagrams on these links."""
    _tc("-batch", "-", rules="".join(_rule(source, destination) for source, destination in links))


def heal() -> None:
    _tc("filter", "del", "dev", "lo", "parent", "1:", "prio", "1")


def dropped() -> int:
    """Returns how many datagrams the partitions have dropped in this run."""
    words = _tc("-s", "qdisc", "show", "dev", "lo", "parent", "1:1").split()
    return int(words[words.index("(dropped") + 1].rstrip(","))


def sent_over_limited_link() -> int:
    """Returns how many bytes the limited link has carried away from its client in this run."""
    words = _tc("-s", "class", "show", "dev", "lo", "classid", "1:2").split()
    return int(words[words.index("Sent") + 1])


def _rule(source: str, destination: str) -> str:
    match = f"match ip protocol 17 0xff match ip src {source}/32 match ip dst {destination}/32"
    return f"filter add dev lo parent 1: protocol ip prio 1 u32 {match} flowid 1:1\n"


def _tc(*words: str, rules: str = "") -> str:
    assert can_partition(), "the machine's own loopback device must not be changed"
    done = subprocess.run(["tc", *words], input=rules, capture_output=True, text=True, check=False, timeout=60)
    require(done.returncode == 0, f"tc {' '.join(words)}: {done.stderr}")
    return done.stdout
