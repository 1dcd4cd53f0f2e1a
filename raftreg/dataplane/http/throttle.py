"""Writes at a limited bandwidth, for injected faults."""

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

from raftreg.core.config.entries.mesh_settings import Bandwidth
from raftreg.mesh.resilience.fault import Pacer

#: Each write sends what the bandwidth allows in this time, so that the bytes arrive evenly.
_PIECE_S: Final = 0.05
#: Above this, the sender is paused.
_BUFFER_BYTES_MAX: Final = 64 * 1024


class Writable(Protocol):
    """Destination of the bytes: a transport, or a relay that wraps one."""

    def write(self, data: bytes) -> None:
        """Write bytes."""
        ...


class Throttle:
    """Buffers bytes and writes them at a limited bandwidth.

    Args:
        bandwidth: The limit.
        now: Returns monotonic seconds.
        destination: Receives the bytes.
        set_receiving: Pauses (False) or resumes (True) the sender.
    """

    __slots__ = (
        "_buffer",
        "_destination",
        "_handle",
        "_now",
        "_on_drained",
        "_pacer",
        "_piece_bytes",
        "_set_receiving",
    )

    def __init__(
        self,
        bandwidth: Bandwidth,
        now: Callable[[], float],
        destination: Writable,
        set_receiving: Callable[[bool], None],
    ) -> None:
        self._pacer = Pacer(bandwidth, now())
        self._piece_bytes = max(1, int(bandwidth.bytes_per_s * _PIECE_S))
        self._now = now
        self._destination = destination
        self._set_receiving = set_receiving
        self._buffer = bytearray()
        self._handle: asyncio.TimerHandle | None = None
        self._on_drained: Callable[[], None] | None = None

    def add(self, data: bytes) -> None:
        """Buffer bytes; pause the sender when the buffer is too long."""
        self._buffer += data
        if len(self._buffer) > _BUFFER_BYTES_MAX:
            self._set_receiving(False)
        if self._handle is None and self._buffer:
            self._schedule()

    def drain(self, on_drained: Callable[[], None]) -> None:
        """Call `on_drained` once the buffer is empty, which may be at once."""
        self._on_drained = on_drained
        if not self._buffer:
            on_drained()

    def stop(self) -> None:
        """Drop the buffer and the callback of `drain`."""
        self._buffer.clear()
        self._on_drained = None
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def _schedule(self) -> None:
        """Start the timer for the next piece."""
        size = min(self._piece_bytes, len(self._buffer))
        wait_s = self._pacer.wait_s(size, self._now())
        self._handle = asyncio.get_running_loop().call_later(wait_s, self._send, size)

    def _send(self, size: int) -> None:
        """Write a piece; once the buffer is empty, finish `drain` or resume the sender."""
        self._handle = None
        piece = bytes(self._buffer[:size])
        del self._buffer[:size]
        self._destination.write(piece)
        if self._buffer:
            self._schedule()
        elif self._on_drained is not None:
            self._on_drained()
        else:
            self._set_receiving(True)
