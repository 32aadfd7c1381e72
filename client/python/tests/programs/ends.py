"""Submits 5,000 records, and ends in some way. Arguments: a log, the way, and the process id of the cluster."""

import logging
import os
import signal
import sys
from pathlib import Path

import inkfast

name, how, cluster = sys.argv[1], sys.argv[2], int(sys.argv[3])
logging.basicConfig(stream=sys.stdout)
logging.getLogger("inkfast").addFilter(lambda message: "unconfirmed" in message.getMessage())
writer = inkfast.connect().log(name).take_over()
if how != "exit_in_block":
    os.kill(cluster, signal.SIGSTOP)
    while any(") T " not in stat.read_text() for stat in Path(f"/proc/{cluster}/task").glob("*/stat")):
        os.sched_yield()
for _ in range(5000):
    writer.submit(b"x")
if how == "exit_in_block":
    with writer:
        sys.exit(0)
elif how == "abort":
    writer.abort()
elif how == "drop":
    del writer
