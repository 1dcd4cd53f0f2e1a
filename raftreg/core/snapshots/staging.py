"""Parts of a snapshot that is being restored through the log."""

import hashlib
from dataclasses import dataclass
from typing import Any

from raftreg.core.commands import RestoreChunk
from raftreg.runtime.steps import Steps

RESTORE_BYTES_MAX = 1 << 30
#: A restore without a new part for this much cluster time is dropped.
ABANDONED_AFTER_MS = 10 * 60 * 1000


@dataclass
class Decoding:
    """A snapshot that is being decoded.

    Attributes:
        level: Feature level of the cluster for which this is done.
        steps: The remaining work.
        result: The state, or the `SnapshotError`; None before the last step.
    """

    level: int
    steps: Steps[Any]
    result: Any = None


class Staging:
    """The parts of a restore received so far. `core.snapshots.restore` adds them to the state.

    Args:
        restore_id: Names the restore.
        time_ms: Cluster time of the last part, in milliseconds.
        parts: The bytes of the parts, in order.

    Attributes:
        decoding: The work that was done on the parts so far; None before it, and after a new part.
            Not replicated, since it changes only how long the last part takes.
    """

    __slots__ = ("_digest", "decoding", "parts", "restore_id", "size_bytes", "time_ms")

    def __init__(self, restore_id: str, time_ms: int, parts: list[bytes] | None = None) -> None:
        self.restore_id = restore_id
        self.time_ms = time_ms
        self.parts = parts if parts is not None else []
        self.size_bytes = sum(map(len, self.parts))
        self.decoding: Decoding | None = None
        self._digest = hashlib.sha256()
        for part in self.parts:
            self._digest.update(part)

    def refusal(self, chunk: RestoreChunk) -> str | None:
        """Return the reason why a part can't be the next one; None if it can."""
        if chunk.restore_id != self.restore_id or chunk.sequence != len(self.parts):
            return (
                f"restore: part {chunk.sequence} does not follow: expected part "
                f"{len(self.parts)} of the restore under way"
            )
        if self.size_bytes + len(chunk.data) > RESTORE_BYTES_MAX:
            return f"restore: a snapshot may hold at most {RESTORE_BYTES_MAX} bytes"
        return None

    def add(self, chunk: RestoreChunk, time_ms: int) -> None:
        """Append the next part."""
        self.parts.append(chunk.data)
        self.size_bytes += len(chunk.data)
        self.time_ms = time_ms
        if chunk.data:
            self.decoding = None
            self._digest.update(chunk.data)

    def sha256(self) -> str:
        """Return the hex digest of all parts together."""
        return self._digest.hexdigest()

    def is_abandoned(self, time_ms: int) -> bool:
        """Return True if no part has arrived for `ABANDONED_AFTER_MS`."""
        return time_ms - self.time_ms > ABANDONED_AFTER_MS
