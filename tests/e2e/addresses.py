"""Loopback addresses for the hosts of a test process: a block 127.N.0.0/16 of its own.

Parallel test processes (pytest-xdist workers, another checkout) must not share addresses. A block
is reserved by a bound socket, which the kernel closes even if the process crashes.
"""

import itertools
import socket
from collections.abc import Iterator

from tests.support.loopback import has_one_address
from tests.support.tools import unable

_RESERVATION_PORT = 8299
_BLOCKS = range(20, 120)


class AddressBlock:
    """A reserved /16 block of loopback addresses, from which tests take /24 networks."""

    def __init__(self) -> None:
        self._reservation, self._block = _reserve()
        self._networks: Iterator[int] = itertools.count(1)

    def network(self) -> str:
        """Return the first three bytes of an unused /24 network, such as "127.20.7".

        Raises:
            RuntimeError: All networks of the block are in use.
        """
        number = next(self._networks)
        if number > 254:
            raise RuntimeError(f"the block 127.{self._block}.0.0/16 is used up")
        return f"127.{self._block}.{number}"

    def close(self) -> None:
        """Release the block."""
        self._reservation.close()


def _reserve() -> tuple[socket.socket, int]:
    """Reserve a free block; return the socket that holds it, and its number."""
    if has_one_address():
        unable("loopback has only 127.0.0.1")
    for block in _BLOCKS:
        reservation = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        try:
            reservation.bind((f"127.{block}.255.254", _RESERVATION_PORT))
        except OSError:
            reservation.close()
            continue
        return reservation, block
    raise RuntimeError("all blocks of loopback addresses are reserved by other test processes")
