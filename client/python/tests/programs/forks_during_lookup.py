"""Forks while a lookup of the library holds the lock of glibc's resolver. The child must be able to look up a name.

RESOLV_HOST_CONF names a pipe. The first lookup reads that file with the lock held, until its writer closes it.
"""

import os
import re
import signal
import socket
import subprocess
import threading
import warnings
from pathlib import Path

import inkfast

warnings.filterwarnings("ignore", ".*multi-threaded.*", DeprecationWarning)
config = Path(os.environ["INKFAST_CONFIG"])
metastore = [f"localhost:{port}" for port in re.findall(r"127\.0\.0\.1:(\d+)", config.read_text())]
certs = config.parent / re.search(r'certs = "(.*)"', config.read_text())[1]


def connect():
    inkfast.connect(metastore=metastore, certs=certs, metastore_deadline=60).close()


thread = threading.Thread(target=connect)
thread.start()
# The open returns once the lookup has opened the other end. No thread of Python runs during a fork, and the start of a
# fork cannot be awaited, so another process keeps the pipe open for a moment.
with Path(os.environ["RESOLV_HOST_CONF"]).open("wb") as pipe:
    writer = subprocess.Popen(["sleep", "0.5"], stdout=pipe)
if (pid := os.fork()) == 0:
    signal.alarm(30)
    socket.getaddrinfo("localhost", None)
    os._exit(0)
status = os.waitpid(pid, 0)[1]
writer.wait()
thread.join()
assert status == 0, f"the child's wait status is {status}"
