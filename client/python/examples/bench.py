"""Measures appends and reads on a new log of the cluster that INKFAST_CONFIG names."""

import argparse
import os
import statistics
import time
import uuid
from array import array
from collections import deque

import inkfast


def append(log: inkfast.Log, record: bytes, window: int, seconds: float) -> None:
    in_flight: deque[tuple[float, inkfast.Append]] = deque()
    latencies, clock = array("d"), time.perf_counter
    with log.take_over() as writer:
        begin = now = clock()
        while now < begin + seconds or in_flight:
            if now < begin + seconds:
                in_flight.append((now, writer.submit(record)))
                if len(in_flight) < window:
                    now = clock()
                    continue
            sent, oldest = in_flight.popleft()
            oldest.result()
            now = clock()
            latencies.append(now - sent)
    print(f"entries/s {len(latencies) / (now - begin):.0f}")
    print(f"p50_ms {statistics.median(latencies) * 1000:.3f}", flush=True)


def read(log: inkfast.Log) -> None:
    begin = time.perf_counter()
    count = sum(1 for _ in log.read())
    print(f"read/s {count / (time.perf_counter() - begin):.0f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("record_bytes", type=int, help="the size of each record")
    parser.add_argument("window", type=int, help="the number of records in flight")
    parser.add_argument("seconds", type=float, help="how long to append")
    arguments = parser.parse_args()
    if arguments.record_bytes < 0 or arguments.window < 1 or not arguments.seconds > 0:
        parser.error("the size must not be negative, and the window and the duration must be positive")
    with inkfast.connect() as client:
        log = client.log(f"bench-python-{uuid.uuid4().hex}")
        append(log, os.urandom(arguments.record_bytes), arguments.window, arguments.seconds)
        read(log)
        log.delete()


if __name__ == "__main__":
    main()
