"""The ports of the daemons, which the system picks."""

import contextlib
import errno
import socket
from pathlib import Path

HOST = "127.0.0.2"
TRIES_MAX = 100


class Ports(contextlib.ExitStack):
    """Holds each port on 127.0.0.1 until the end, while its daemon listens on `HOST`.

    The system then gives the port to no client, even while the daemon is down.
    """

    def __init__(self) -> None:
        super().__init__()
        self._reserved: dict[Path, int] = {}

    def reserve(self, file: Path) -> int:
        """Reserves a port for UDP and TCP. `file` keeps its number for the next run with the same cluster."""
        if file not in self._reserved:
            self._reserved[file] = self._reserve(int(file.read_text())) if file.exists() else self._reserve_any()
            file.write_text(str(self._reserved[file]))
        return self._reserved[file]

    def _reserve_any(self) -> int:
        for _ in range(TRIES_MAX):
            try:
                return self._reserve(0)
            except OSError as error:
                # A port that is free for TCP may be in use for UDP.
                if error.errno != errno.EADDRINUSE:
                    raise
        raise RuntimeError("no port is free for both UDP and TCP: use a network namespace")

    def _reserve(self, wanted: int) -> int:
        tcp = self.enter_context(socket.create_server(("127.0.0.1", wanted)))
        port: int = tcp.getsockname()[1]
        self.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(("127.0.0.1", port))
        return port
