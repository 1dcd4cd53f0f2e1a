"""Datagrams that wait for their turn (ADR 29). Pure.

The kernel's queue drops the queries of all programs when one of them fills it.
"""

from dataclasses import dataclass
from typing import Any, Final

from raftreg.listening.fair_queue import FairQueue

#: The oldest datagram is dropped above this number.
WAITING_MAX: Final = 8192
#: Further datagrams of one socket are dropped above this number.
PER_SOCKET_MAX: Final = 1024

Address = tuple[Any, ...]
#: Level, type and data of a control message; see cmsg(3).
Control = tuple[int, int, bytes]


@dataclass(slots=True, eq=False)
class Datagram:
    """A query with its sender, and with its destination if the socket reports that."""

    query: bytes
    address: Address
    controls: list[Control]


class Backlog:
    """Queries take turns by their length, and then by their socket.

    Resolvers use a new socket for each query. The length tells most names apart without parsing,
    and generated names have few lengths.
    """

    def __init__(self) -> None:
        self._queue = FairQueue[Datagram]()
        self._counts: dict[Address, int] = {}

    def __len__(self) -> int:
        return len(self._queue)

    def add(self, query: bytes, address: Address, controls: list[Control]) -> None:
        """Add a datagram, within the limits."""
        count = self._counts.get(address, 0)
        if count >= PER_SOCKET_MAX:
            return
        self._counts[address] = count + 1
        self._queue.add(Datagram(query, address, controls), (len(query), address))
        if len(self._queue) > WAITING_MAX:
            self._uncount(self._queue.remove(self._queue.oldest))

    def pop(self) -> Datagram | None:
        """Remove the datagram whose turn it is; None if none waits."""
        if datagram := self._queue.pop():
            self._uncount(datagram)
        return datagram

    def _uncount(self, datagram: Datagram) -> None:
        if left := self._counts.pop(datagram.address) - 1:
            self._counts[datagram.address] = left
