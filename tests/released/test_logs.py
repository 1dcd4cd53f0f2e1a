"""Logs of released versions give the results and the state that they gave there.

Every start replays the log behind the last snapshot, and each server from its own snapshot. So any
difference would lose an acknowledged write, or split the replicas.
"""

from pathlib import Path
from random import Random

import pytest

from tests.released.logs import corpus


@pytest.fixture(scope="module")
def logs():
    files = sorted(Path(corpus.__file__).parent.glob(f"*{corpus.SUFFIX}"))
    found = [log for file in files for log in corpus.load(file)]
    assert len(found) > 1_000
    return found


def differs(log, restart_after=None):
    return corpus.checksums(log.entries, restart_after) != (log.results, log.state)


def test_a_replay_gives_the_recorded_checksums(logs):
    assert [log.name for log in logs if differs(log)] == []


def test_so_does_a_restart_from_a_snapshot_within_the_log(logs):
    """The snapshot may be of any level, since a server takes snapshots during a replay."""
    rng = Random(0)
    assert [log.name for log in logs if differs(log, rng.randrange(len(log.entries)))] == []
