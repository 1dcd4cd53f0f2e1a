"""Ports for servers that tests start.

The kernel may give a free ephemeral port to any connection before the test's server binds it. So
each test process has a block of its own below that range, and above the ports of sidecars.
"""

import contextlib
import functools
import itertools
import socket
from collections.abc import Iterator

_BLOCKS = range(22_000, 32_000, 1000)


def free_port(host: str = "127.0.0.1", kind: socket.SocketKind = socket.SOCK_STREAM) -> int:
    """Return a free port that no other test process takes."""
    for port in itertools.islice(_own_ports(), _BLOCKS.step):
        with socket.socket(socket.AF_INET, kind) as probe, contextlib.suppress(OSError):
            probe.bind((host, port))
            return port
    raise RuntimeError(f"no port of this test process is free at {host}")


@functools.cache
def _own_ports() -> Iterator[int]:
    """Reserve a block by its first port until the process ends; return the others in a cycle."""
    for first in _BLOCKS:
        with socket.socket() as reservation, contextlib.suppress(OSError):
            reservation.bind(("127.0.0.1", first))
            reservation.detach()
            return itertools.cycle(range(first + 1, first + _BLOCKS.step))
    raise RuntimeError("all blocks of ports are reserved by other test processes")
