#!/usr/bin/env -S python3 -B
"""Measures one ledger's rate against the size of its ensemble, and draws the performance page's chart.

Each bookie has a modelled cloud volume, which is slowed down so that two cores can saturate nine of them. The run takes
about 3 minutes, and needs a C compiler. INKFAST is the path of the command; without it, the command is built.
"""

import argparse
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from inkfast_cluster import InkfastCluster, find_inkfast
from loads import Quorums
from processes import HERE, TARGET, Processes, note, run_script
from report import CHART_WIDTH, COLOURS, svg, text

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


def start(processes: Processes) -> InkfastCluster:
    model = processes.home / "volume.so"
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-pthread", HERE / "volume.c", "-o", model], check=True)
    cluster = InkfastCluster(processes, find_inkfast(), bookies=0)
    variables = [f"LD_PRELOAD={model}", f"VOLUME_SLOWDOWN={SLOWDOWN}"]
    for number in range(max(ENSEMBLES) + 1):
        cluster.start_bookie(f"bookie-{number}", ["--memory=32MiB", "--scrub-rate=0"], variables)
    return cluster


def measure(cluster: InkfastCluster) -> tuple[Rates, Rates]:
    """Returns the rates of appends, and those of catch-up reads."""
    appends: Rates = defaultdict(list)
    reads: Rates = defaultdict(list)
    for ensemble in ENSEMBLES * ROUNDS:
        quorums = Quorums(ensemble)
        count = ENTRIES_PER_BOOKIE * ensemble // quorums.write
        megabytes = count * ENTRY_BYTES / 1e6
        began = time.monotonic()
        ledger = cluster.write_ledger(quorums, ENTRY_BYTES, count)
        appends[ensemble].append(megabytes / (time.monotonic() - began))

        # This evicts the ledger from the bookies' caches of 4 MiB. The pause ends their throttling of reads.
        everywhere = len(cluster.bookies)
        cluster.write_ledger(Quorums(everywhere, everywhere, everywhere), ENTRY_BYTES, 5 << 10)
        time.sleep(1)
        began = time.monotonic()
        cluster.run("ledger", "read", ledger, stdout=subprocess.DEVNULL)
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
    TARGET.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=TARGET) as home, Processes(Path(home)) as processes:
        appends, reads = measure(start(processes))
    parts = plot("Appends", appends, 30, COLOURS[0]) + plot("Reads", reads, 30 + CHART_WIDTH // 2, COLOURS[2])
    arguments.chart.write_text(svg(PLOT_BOTTOM + 50, parts))
    note(f"the chart is in {arguments.chart}")


if __name__ == "__main__":
    run_script(main)
