"""All entries that any log has held, with the configuration and cluster time that follow."""

import math
from typing import NamedTuple

import msgspec

from raftreg.raft.cluster.membership import Configuration
from raftreg.raft.entries import BATCH, CONFIGURATION, decode_batch, decode_configuration_entry
from tests.sim.scheduler import Violation

#: The clocks of simulated hosts are wrong by less than this share.
DRIFT = 0.04
_STAMP_SLACK_S = 0.05


class Entry(NamedTuple):
    """An entry, which its index and term identify.

    Attributes:
        at: Simulated time at which its leader appended it.
        configuration: In force from this entry on; None for the first one of the cluster.
        changed_at: Index of the entry with that configuration.
    """

    prev_term: int = 0
    command: bytes = b""
    at: float = 0.0
    configuration: Configuration | None = None
    changed_at: int = 0

    def followed_by(self, index: int, own_term: int, command: bytes, now: float) -> Entry:
        """Return the next entry."""
        if command[0] == CONFIGURATION:
            return Entry(own_term, command, now, decode_configuration_entry(command), index)
        return Entry(own_term, command, now, self.configuration, self.changed_at)

    def batch(self):
        """Return the batch of proposals; None for another kind of entry."""
        try:
            return decode_batch(self.command) if self.command[:1] == bytes([BATCH]) else None
        except msgspec.DecodeError:
            return None


class Stamps:
    """Cluster time never runs faster than a clock, and under one leader never slower."""

    def __init__(self) -> None:
        self._term = 0
        self._time_s = 0.0
        self._offset_min_s, self._offset_max_s = -math.inf, math.inf

    def committed(self, index: int, term: int, stamp_ms: int, at: float) -> None:
        """Check the stamp of the next committed batch, which was appended at a time."""
        self._time_s = max(self._time_s, stamp_ms / 1000)
        if term != self._term:
            self._term, self._offset_min_s = term, -math.inf
        by_fast_s, by_slow_s = self._time_s - at * (1 + DRIFT), stamp_ms / 1000 - at * (1 - DRIFT)
        if (ahead_s := by_fast_s - self._offset_max_s) > _STAMP_SLACK_S:
            raise Violation(f"cluster time jumps ahead by {ahead_s:.2f} s at entry {index}")
        if (lost_s := self._offset_min_s - by_slow_s) > _STAMP_SLACK_S:
            raise Violation(f"cluster time has lost {lost_s:.2f} s in term {term} at entry {index}")
        self._offset_max_s = min(self._offset_max_s, by_fast_s)
        self._offset_min_s = max(self._offset_min_s, by_slow_s)
