"""Forks while threads connect by a host name and render metrics. Each child must connect. Argument: how often."""

import os
import re
import signal
import sys
import threading
import warnings
from pathlib import Path

import inkfast

warnings.filterwarnings("ignore", ".*multi-threaded.*", DeprecationWarning)
config = Path(os.environ["INKFAST_CONFIG"])
metastore = [f"localhost:{port}" for port in re.findall(r"127\.0\.0\.1:(\d+)", config.read_text())]
certs = config.parent / re.search(r'certs = "(.*)"', config.read_text())[1]


def use():
    with inkfast.connect(metastore=metastore, certs=certs, metrics=True, metastore_deadline=60) as client:
        for _ in range(5):
            assert "inkfast_client" in client.metrics()


def use_until_stopped():
    while not stop.is_set():
        use()


stop = threading.Event()
threads = [threading.Thread(target=use_until_stopped) for _ in range(2)]
for thread in threads:
    thread.start()
try:
    for _ in range(int(sys.argv[1])):
        if (pid := os.fork()) == 0:
            signal.alarm(50)
            use()
            os._exit(0)
        assert os.waitpid(pid, 0)[1] == 0
finally:
    stop.set()
