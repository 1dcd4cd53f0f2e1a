"""Listening sockets that outlive the process, in systemd's file descriptor store.

While a process restarts, its callers then wait in the kernel's queues and are not refused. Each
socket is stored when it is opened, under a name that tells its address. See sd_listen_fds(3), and
sd_notify(3) for `FDSTORE`.
"""

import os
import select
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

_FIRST_DESCRIPTOR: Final = 3
_BARRIER_MS: Final = 5_000

#: Kind (`SOCK_STREAM` or `SOCK_DGRAM`), IP address and port of a socket.
Endpoint = tuple[socket.SocketKind, str, int]
#: Sends a message with file descriptors to systemd.
Notify = Callable[[str, Sequence[int]], object]


class KeptSockets:
    """The sockets that systemd holds for this process. There are none before `open`."""

    def __init__(self) -> None:
        self._wanted: set[str] = set()
        self._inherited: dict[str, int] = {}
        self._taken: set[str] = set()
        self._notify: Notify = lambda _message, _descriptors: None

    @property
    def is_used(self) -> bool:
        """True if sockets outlive this process."""
        return bool(self._wanted)

    def open(self, wanted: Iterable[Endpoint], notify: Notify, env: Mapping[str, str]) -> None:
        """Take over the wanted sockets of the former process, and close all others.

        Args:
            wanted: The sockets to keep from now on.
            notify: Sends messages to systemd.
            env: Environment of this process.
        """
        self._wanted, self._notify = set(map(_name, wanted)), notify
        is_for_us = env.get("LISTEN_PID") == str(os.getpid())
        names = env.get("LISTEN_FDNAMES", "").split(":") if is_for_us else []
        for descriptor, name in enumerate(filter(None, names), _FIRST_DESCRIPTOR):
            if name in self._wanted:
                os.set_inheritable(descriptor, False)
                self._inherited[name] = descriptor
            else:
                os.close(descriptor)
                self._remove(name)

    def take(self, endpoint: Endpoint) -> socket.socket | None:
        """Return a socket of the former process, non-blocking; None if it must be opened."""
        descriptor = self._inherited.pop(_name(endpoint), None)
        if descriptor is None:
            return None
        self._taken.add(_name(endpoint))
        sock = socket.socket(fileno=descriptor)
        sock.setblocking(False)
        return sock

    def store(self, endpoint: Endpoint, sock: socket.socket) -> None:
        """Give a socket to systemd, if it is wanted and did not come from there.

        A TCP socket must listen already, or systemd drops it. `FDPOLL=0` would need version 246.
        """
        if (name := _name(endpoint)) in self._wanted - self._taken:
            self._notify(f"FDSTORE=1\nFDNAME={name}", [sock.fileno()])

    def _remove(self, name: str) -> None:
        """Let systemd close a socket, and wait for that: a new address may need the port."""
        self._notify(f"FDSTOREREMOVE=1\nFDNAME={name}", [])
        reading, writing = os.pipe()
        self._notify("BARRIER=1", [writing])
        os.close(writing)
        closed = select.poll()
        closed.register(reading)
        closed.poll(_BARRIER_MS)
        os.close(reading)


def _name(endpoint: Endpoint) -> str:
    """Return the name of a socket in the store. Colons separate names there."""
    kind, host, port = endpoint
    return f"{'tcp' if kind == socket.SOCK_STREAM else 'udp'}-{host.replace(':', '_')}-{port}"


#: One for the process, like its file descriptors.
KEPT: Final = KeptSockets()
