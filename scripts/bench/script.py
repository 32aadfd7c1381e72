"""What every benchmark script needs: its directories, its notes, and the handling of its errors."""

import asyncio
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Coroutine
from pathlib import Path

from launcher.processes import Failure, Supervisor

HERE = Path(__file__).resolve().parent
TARGET = HERE.parents[1] / "target/bench"

# A measurement gets a supervisor for its processes, and a directory for their data.
Measurement = Callable[[Supervisor, Path], Coroutine[None, None, None]]


def note(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, file=sys.stderr, flush=True)


def run_script(main: Callable[[], None]) -> None:
    TARGET.mkdir(parents=True, exist_ok=True)
    try:
        main()
    except (Failure, OSError, RuntimeError, subprocess.SubprocessError) as error:
        sys.exit(f"error: {error}")


def supervise(measurement: Measurement, home: Path, logs: Path) -> None:
    async def run() -> None:
        supervisor = Supervisor(logs)
        await supervisor.run(measurement(supervisor, home))

    note(f"the processes log to {logs}")
    asyncio.run(run())


def supervise_in_new_directory(measurement: Measurement) -> None:
    """Removes the data at the end. After a failure, the logs remain for the diagnosis."""
    logs = Path(tempfile.mkdtemp(prefix="logs-", dir=TARGET))
    with tempfile.TemporaryDirectory(dir=TARGET) as home:
        supervise(measurement, Path(home), logs)
    shutil.rmtree(logs)
