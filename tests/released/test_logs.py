"""Logs of released versions give the results and the state that they gave there.

Every start replays the log behind the last snapshot, and each server from its own snapshot. So any
difference would lose an acknowledged write, or split the replicas.
"""

from pathlib import Path
from random import Random

import pytest

from raftreg.core import compatibility, levels
from raftreg.core.former_rules import FORMER_FIELDS, FormerRules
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


def test_the_oldest_level_has_no_former_rule():
    assert not any(vars(FormerRules(levels.OLDEST)).values())
    assert max(FORMER_FIELDS.values()) <= levels.OLDEST


def is_noticed(logs):
    """Return whether a hand-written log gives other checksums. The short ones are tried first."""
    written = (log for log in logs if log.is_written)
    return any(map(differs, sorted(written, key=lambda log: len(log.entries))))


@pytest.mark.parametrize("rule", vars(FormerRules()))
def test_a_log_needs_each_former_rule(rule, logs, monkeypatch):
    """A rule that fails here is not needed, or lacks a script in `logs/written.py`."""
    init = FormerRules.__init__

    def without_rule(self, level):
        init(self, level)
        setattr(self, rule, False)

    monkeypatch.setattr(FormerRules, "__init__", without_rule)
    assert is_noticed(logs)


@pytest.mark.parametrize("field", FORMER_FIELDS, ids=lambda key: f"{key[0].__name__}.{key[1]}")
def test_a_log_needs_each_former_field(field, logs, monkeypatch):
    monkeypatch.delitem(compatibility.FIELDS, field)
    assert is_noticed(logs)
