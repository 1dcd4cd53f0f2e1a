"""Loopback addresses for hosts without network namespaces.

Simultaneous runs need different addresses. A run claims a block 127.N.0.0/16 with a listening
socket, which the kernel closes when the process ends for any reason.
"""

import contextlib
import socket
from collections.abc import Iterator
from typing import Final

from jepsen_like.environment.network import NetworkLost

_CLAIM_PORT: Final = 8299
_BLOCKS: Final = range(120, 220)


class NoBlock(NetworkLost):
    """No block of loopback addresses is free; the text has the reason."""


@contextlib.contextmanager
def claimed() -> Iterator[str]:
    """Yield the first three bytes of a network that no other run uses, such as "127.120.0".

    Raises:
        NoBlock: No block is free.
    """
    reason = "all are taken"
    for block in _BLOCKS:
        with contextlib.closing(socket.socket()) as claim:
            try:
                claim.bind((f"127.{block}.255.254", _CLAIM_PORT))
                claim.listen(1)
            except OSError as error:
                reason = str(error)
                continue
            yield f"127.{block}.0"
            return
    raise NoBlock(f"no block of loopback addresses is free: {reason}")
