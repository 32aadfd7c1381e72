"""Fills a cluster with ledgers, operates it beside a writer and a standby, and prints what each step costs.

The cluster has three members and three racks, and denies access by default. Writers create some of the ledgers, with
one record of 1 KiB each. The others are empty, and exist only in the metastore. The run fails if a step fails, or if a
confirmed record cannot be read afterwards. The traffic is that of the whole loopback interface, so use a quiet machine
or a network namespace. The two sizes of interest are:

  scripts/bench/scale/run --bookies 30 --ledgers 100000
  scripts/bench/scale/run --bookies 3 --ledgers 1000000
"""

import argparse
import asyncio
import os
import shutil
import sys
import tempfile
from functools import partial
from pathlib import Path

from launcher.processes import Supervisor
from script import TARGET, note, run_script, supervise

import inkfast

from . import tenants
from .cluster import ScaleCluster
from .meter import HEADER, Meter
from .ports import Ports
from .service import Service
from .steps import STEPS, Bench


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench/scale/run",
        description=__doc__,
        epilog="steps:\n" + "\n".join(f"  {name:10} {step.__doc__}" for name, step in STEPS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--bookies", type=int, default=30, help="default: 30")
    parser.add_argument("--ledgers", type=int, default=100_000, help="default: 100000")
    parser.add_argument("--written", type=int, default=10_000, help="how many of them have a record; default: 10000")
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=list(STEPS), metavar="STEP", help="default: all")
    parser.add_argument("--seconds", type=int, default=120, help="the limit of `idle` and `rebalance`; default: 120")
    parser.add_argument("--dir", type=Path, help="keeps the cluster here, and continues with one that is there")
    arguments = parser.parse_args()
    if arguments.bookies < 3:
        parser.error("--bookies must be at least 3")
    for count in (arguments.ledgers, arguments.written):
        if count < 1 or count % tenants.SEGMENTS_PER_LOG != 0:
            parser.error(f"--ledgers and --written must be positive multiples of {tenants.SEGMENTS_PER_LOG}")
    return arguments


async def measure(arguments: argparse.Namespace, supervisor: Supervisor, home: Path) -> None:
    with Ports() as ports, Meter(supervisor) as meter:
        cluster = ScaleCluster(supervisor, home, Path(os.environ["INKFAST"]), ports)
        await cluster.deploy(arguments.bookies)
        with Service(await cluster.grant("service", "service")) as service:
            log_count = arguments.ledgers // tenants.SEGMENTS_PER_LOG
            written_log_count = min(log_count, arguments.written // tenants.SEGMENTS_PER_LOG)
            config = await cluster.grant("tenants", "tenant-*")
            bench = Bench(cluster, config, log_count, written_log_count, arguments.seconds)
            await service.wait_for_append()
            print(HEADER, flush=True)
            for name in arguments.steps:
                meter.reset()
                service.longest_pause = 0.0
                result = await STEPS[name](bench)
                await service.wait_for_append()
                print(meter.row(name, service.longest_pause, result), flush=True)
        count = await asyncio.to_thread(service.verify)
        note(f"verified {count:,} records of the writer and the standby")
        count = await tenants.verify(config, range(written_log_count), tenants.SEGMENTS_PER_LOG)
        note(f"verified {count:,} records of the other logs")


def main() -> None:
    arguments = parse_arguments()
    if arguments.dir:
        arguments.dir.mkdir(parents=True, exist_ok=True)
        home = arguments.dir.resolve()
    else:
        home = Path(tempfile.mkdtemp(prefix="scale-", dir=TARGET))
    logs = Path(tempfile.mkdtemp(prefix="logs-", dir=home))
    try:
        supervise(partial(measure, arguments), home, logs)
    except inkfast.Error as error:
        sys.exit(f"error: {error}")
    # After a failure, the directory remains for the diagnosis.
    if not arguments.dir:
        shutil.rmtree(home)


if __name__ == "__main__":
    run_script(main)
