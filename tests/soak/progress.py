"""The output of a run."""

import time

STARTED = time.monotonic()


def report(message: str) -> None:
    """Prints a line with the time in UTC, which the daemons' logs use too."""
    print(f"{time.strftime('%H:%M:%S', time.gmtime())} {time.monotonic() - STARTED:5.0f} s  {message}", flush=True)
