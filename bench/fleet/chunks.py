"""Decodes the chunks of view streams once for all agents of a process, and times the changes.

Servers send the same bytes to many streams, and compress each chunk on its own. So an agent
finds what a chunk means by its bytes.
"""

import zlib
from collections import Counter
from typing import Final

import msgspec

from bench.fleet.hosts import CHANGED_AT
from bench.fleet.orders import DELAY_STEP_S
from raftreg.remote.view.catalog_view import Frame

_KEPT_BYTES_MAX: Final = 128 * 1024 * 1024
_ENTRY_BYTES: Final = 512  #: memory of an entry without its key, about
_ROWS: Final = frozenset({"deltas", "config", "acl"})
_frames = msgspec.msgpack.Decoder(Frame)


class Chunk(msgspec.Struct):
    """The meaning of some whole frames.

    Attributes:
        index: Highest index of rows and beats; 0 without them.
        control: The frames without rows, with their lengths.
        has_beat: A beat is among them.
        is_routine: They are only beats of a server that is well, and list no servers.
        is_copy: True if it ends within a whole copy, False if after one; None if it does not tell.
        changed_s: Times at which simulated agents made the changes in it.
    """

    index: int = 0
    control: bytes = b""
    has_beat: bool = False
    is_routine: bool = True
    is_copy: bool | None = None
    changed_s: tuple[float, ...] = ()

    def add(self, data: memoryview) -> None:
        """Add a frame with its length."""
        frame = _frames.decode(data[4:])
        if frame.kind in _ROWS:
            self.index = max(self.index, frame.index)
            return
        self.control += data
        if frame.kind == "beat":
            self.index, self.has_beat, self.is_copy = max(self.index, frame.index), True, False
            self.is_routine &= not (frame.is_old or frame.servers)
        else:
            self.is_routine = False
            self.is_copy = True if frame.kind == "reset" else self.is_copy


class Chunks:
    """The chunks that the agents of a process have received lately.

    Attributes:
        received_bytes: Size of all chunks since `begin`.
    """

    def __init__(self) -> None:
        self._known: dict[bytes, Chunk] = {}
        self._known_bytes = 0
        self.begin(0.0)

    def begin(self, now_s: float) -> None:
        """Count from now on."""
        self.received_bytes = 0
        self._since_s = now_s
        self._arrivals: Counter[tuple[tuple[float, ...], int]] = Counter()

    def take(self, data: bytes, now_s: float, *, is_packed: bool) -> Chunk | None:
        """Count bytes that an agent has received, and return their meaning.

        None if they end within a frame. Compressed chunks never do.
        """
        chunk = self._known.get(data) or self._learn(data, is_packed=is_packed)
        if chunk is not None:
            self.received_bytes += len(data)
            if chunk.changed_s:
                self._arrivals[chunk.changed_s, int(now_s / DELAY_STEP_S)] += 1
        return chunk

    def _learn(self, data: bytes, *, is_packed: bool) -> Chunk | None:
        plain = zlib.decompressobj(-zlib.MAX_WBITS).decompress(data) if is_packed else data
        chunk, rest = Chunk(), memoryview(plain)
        while rest:
            end = 4 + int.from_bytes(rest[:4], "big")
            if end > len(rest):
                return None
            chunk.add(rest[:end])
            rest = rest[end:]
        chunk.changed_s = tuple(set(map(float, CHANGED_AT.findall(plain))))
        if self._known_bytes > _KEPT_BYTES_MAX:
            self._known, self._known_bytes = {}, 0
        self._known[data] = chunk
        self._known_bytes += len(data) + _ENTRY_BYTES
        return chunk

    def delays(self) -> Counter[int]:
        """Count the arrivals of changes since `begin` by their delay; see `Report.delays`."""
        delays: Counter[int] = Counter()
        for (changed_s, step), agents in self._arrivals.items():
            for at_s in changed_s:
                if at_s >= self._since_s:
                    delays[step - int(at_s / DELAY_STEP_S)] += agents
        return delays
