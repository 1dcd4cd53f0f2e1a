"""Limits that a seed chooses. Small ones let a short run reach the states of a large cluster."""

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from random import Random
from types import ModuleType
from unittest import mock

from raftreg.raft import engine, proposals
from raftreg.raft.cluster import membership_changes
from raftreg.raft.snapshots.compaction import CompactionLimits
from raftreg.schema import view_frames
from raftreg.server.view import content, feed

#: Constants that are lowered together: module, name, value.
Knob = tuple[tuple[ModuleType, str, int], ...]

CONSENSUS: tuple[Knob, ...] = (
    ((proposals, "BATCH_BYTES_MAX", 200), (engine, "APPEND_BYTES_MAX", 2500)),
    ((proposals, "BATCH_PROPOSALS_MAX", 8),),
    ((engine, "APPLY_PROPOSALS_MAX", 1),),
)
WHOLE: tuple[Knob, ...] = (
    ((engine, "APPLY_PROPOSALS_MAX", 1),),
    ((feed, "BLOCK_BYTES", 500), (feed, "RING_ROWS_MAX", 16), (content, "REPLAY_ROWS_MAX", 8)),
    ((feed, "BLOCK_BYTES", 1500),),
    ((membership_changes, "CAUGHT_UP_ENTRIES", 10),),
    ((view_frames, "ROWS_PER_FRAME", 2), (view_frames, "ENTRIES_BYTES", 100)),
)


@contextmanager
def tuned(seed: int, knobs: Iterable[Knob]) -> Iterator[None]:
    """Lower some constants of the product for a block."""
    rng = Random(f"{seed}/knobs")
    with ExitStack() as stack:
        for knob in knobs:
            for constant in knob if rng.random() < 0.4 else ():
                stack.enter_context(mock.patch.object(*constant))
        yield


def limits_of(seed: int, thresholds: tuple[int, ...]) -> CompactionLimits:
    """Return the limits of snapshots for a seed, with one of some thresholds."""
    rng = Random(f"{seed}/limits")
    return CompactionLimits(
        entries_max=rng.choice(thresholds),
        log_bytes_max=1 << 20,
        trailing_entries=rng.choice((0, 2, 6)),
        trailing_bytes=rng.choice((500, 1 << 20)),
        part_bytes=rng.choice((512, 4096, 65_536)),
        window_bytes=rng.choice((8192, 1 << 20)),
        retry_s=1.0,
    )
