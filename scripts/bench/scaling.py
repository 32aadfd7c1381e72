#!/usr/bin/env -S python3 -B
"""Measures one ledger's rate against the size of its ensemble, and draws the performance page's chart.

Each bookie has a modelled cloud volume, which is slowed down so that two cores can saturate nine of them. The run takes
about 3 minutes, and needs a C compiler. INKFAST is the path of the command; without it, the command is built.
"""

import argparse
import asyncio
import statistics
import subprocess
import time
from collections import defaultdict
from pathlib import Path

from inkfast_cluster import InkfastCluster, find_inkfast
from launcher.processes import Supervisor
from loads import Quorums
from report import CHART_WIDTH, COLOURS, svg, text
from script import HERE, TARGET, note, run_script, supervise_in_new_directory

ENSEMBLES = [3, 4, 5, 6, 9]
ROUNDS = 3
SLOWDOWN = 12
ENTRY_BYTES = 1024
# Each bookie stores 32 MiB of a ledger.
ENTRIES_PER_BOOKIE = 32 << 10
PLOT_TOP = 60
PLOT_BOTTOM = 260

# The megabytes per second of each round, by the size of the ensemble.
Rates = dict[int, list[float]]


async def start(supervisor: Supervisor, home: Path, inkfast: Path) -> InkfastCluster:
    model = home / "volume.so"
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-pthread", HERE / "volume.c", "-o", model], check=True)
    cluster = InkfastCluster(supervisor, home, inkfast)
    await cluster.deploy(bookie_count=0)
    for _ in range(max(ENSEMBLES) + 1):
        bookie = cluster.add("bookie")
        bookie.variables = {"LD_PRELOAD": model, "VOLUME_SLOWDOWN": SLOWDOWN}
        await cluster.start(bookie, "--memory=32MiB", "--scrub-rate=0")
    return cluster


async def measure(cluster: InkfastCluster) -> tuple[Rates, Rates]:
    """Returns the rates of appends, and those of catch-up reads."""
    appends: Rates = defaultdict(list)
    reads: Rates = defaultdict(list)
    for ensemble in ENSEMBLES * ROUNDS:
        quorums = Quorums(ensemble)
        count = ENTRIES_PER_BOOKIE * ensemble // quorums.write
        megabytes = count * ENTRY_BYTES / 1e6
        began = time.monotonic()
        ledger = await cluster.write_ledger(quorums, ENTRY_BYTES, count)
        appends[ensemble].append(megabytes / (time.monotonic() - began))

        # This evicts the ledger from the bookies' caches of 4 MiB. The pause ends their throttling of reads.
        everywhere = len(cluster.bookies)
        await cluster.write_ledger(Quorums(everywhere, everywhere, everywhere), ENTRY_BYTES, 5 << 10)
        await asyncio.sleep(1)
        began = time.monotonic()
        await cluster.run_without_output("ledger", "read", ledger)
        reads[ensemble].append(megabytes / (time.monotonic() - began))
        note(f"{quorums}: appends {appends[ensemble][-1]:.1f} MB/s, read {reads[ensemble][-1]:.1f} MB/s")
    return appends, reads


def plot(title: str, rates: Rates, left: int, colour: str) -> list[str]:
    """Draws the median rates, and a dashed line for a rate that is proportional to the ensemble."""
    medians = {ensemble: statistics.median(rates[ensemble]) for ensemble in ENSEMBLES}
    ideal = {ensemble: medians[ENSEMBLES[0]] * ensemble / ENSEMBLES[0] for ensemble in ENSEMBLES}
    highest = max(*medians.values(), *ideal.values())

    def x_of(ensemble: int) -> int:
        return left + 20 + 50 * (ensemble - ENSEMBLES[0])

    def y_of(rate: float) -> int:
        return round(PLOT_BOTTOM - (PLOT_BOTTOM - PLOT_TOP) * rate / highest)

    def line(values: dict[int, float], style: str) -> str:
        points = " ".join(f"{x_of(ensemble)},{y_of(rate)}" for ensemble, rate in values.items())
        return f'<polyline points="{points}" fill="none" {style}/>'

    parts = [
        text(left, 30, f"{title} of one ledger, MB/s (dashed: linear scaling)"),
        f'<path d="M{left} {PLOT_TOP}V{PLOT_BOTTOM}h340" fill="none" stroke="#444"/>',
        text(left + 170, PLOT_BOTTOM + 36, "Bookies in the ensemble", "middle"),
        line(ideal, 'stroke="#999" stroke-dasharray="4"'),
        line(medians, f'stroke="{colour}" stroke-width="2"'),
    ]
    for ensemble, rate in medians.items():
        parts.append(f'<circle cx="{x_of(ensemble)}" cy="{y_of(rate)}" r="4" fill="{colour}"/>')
        parts.append(text(x_of(ensemble), y_of(rate) + 20, f"{rate:.0f}", "middle"))
        parts.append(text(x_of(ensemble), PLOT_BOTTOM + 16, str(ensemble), "middle"))
    return parts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--chart", type=Path, default=TARGET / "scaling.svg", help="where to write the chart")
    arguments = parser.parse_args()
    inkfast = find_inkfast()

    async def measure_and_draw(supervisor: Supervisor, home: Path) -> None:
        appends, reads = await measure(await start(supervisor, home, inkfast))
        parts = plot("Appends", appends, 30, COLOURS[0]) + plot("Reads", reads, 30 + CHART_WIDTH // 2, COLOURS[2])
        arguments.chart.write_text(svg(PLOT_BOTTOM + 50, parts))

    supervise_in_new_directory(measure_and_draw)
    note(f"the chart is in {arguments.chart}")


if __name__ == "__main__":
    run_script(main)
