"""The garbage collector skips old objects, and still frees their cycles in the end."""

import subprocess
import sys
from unittest import mock

import pytest

from raftreg.errors import Rejected
from raftreg.raft.api import ReplicaAPI, Role
from raftreg.runtime.clock import ManualClock
from raftreg_cli.processes import collector
from raftreg_cli.processes.collector import ShortCollections

#: Runs in a process of its own: the tests have frozen objects too.
_PROGRAM = """
import asyncio, gc, itertools, types, weakref
from raftreg_cli.processes.collector import ShortCollections

class Cycle:
    def __init__(self):
        self.next = self

replica = types.SimpleNamespace(on_role_change=id)
for pause_s in (0.001, 1.0):
    collections = ShortCollections(replica, 0.4, float, itertools.count(0.0, pause_s).__next__)
    with collections.installed():
        cycle = Cycle()
        seen = weakref.ref(cycle)
        gc.collect()
        del cycle
        gc.collect()
        print("freed" if seen() is None else "kept")
asyncio.run(collections.review())
print("freed" if seen() is None else "kept")
"""


def test_a_cycle_that_survives_a_slow_collection_stays_until_the_review() -> None:
    output = subprocess.check_output([sys.executable, "-c", _PROGRAM], text=True)
    assert output.split() == ["freed", "kept", "freed"]


async def test_an_agent_has_short_collections_while_it_runs(monkeypatch) -> None:
    monkeypatch.setattr(collector, "gc", gc := mock.MagicMock(callbacks=[]))

    async def agent() -> None:
        gc.set_threshold.assert_called_once_with(*collector.THRESHOLDS)
        assert len(gc.callbacks) == 1

    await collector.with_short_collections(agent())
    assert not gc.callbacks


@pytest.mark.parametrize(
    ("role", "millions", "hours", "others", "thaws_as"),
    [
        (Role.LEADER, 0.2, 1, "up", [Role.LEADER]),
        (Role.FOLLOWER, 1.2, 23, "up", []),
        (Role.FOLLOWER, 1.0, 24, "up", [Role.FOLLOWER]),
        (Role.FOLLOWER, 1.3, 1, "up", [Role.FOLLOWER]),
        (Role.LEADER, 1.2, 1000, "up", []),
        (Role.LEADER, 1.3, 23, "up", []),
        (Role.LEADER, 1.3, 24, "up", [Role.FOLLOWER]),
        (Role.LEADER, 4.1, 1, "up", [Role.FOLLOWER]),
        (Role.LEADER, 1.3, 24, "down", []),
        (Role.LEADER, 1.3, 24, "none", [Role.LEADER]),
    ],
)
async def test_thaws_after_a_million_objects(monkeypatch, role, millions, hours, others, thaws_as):
    gc, replica, clock = mock.Mock(), mock.Mock(ReplicaAPI), ManualClock()
    monkeypatch.setattr(collector, "gc", gc)
    monkeypatch.setattr(collector, "_SETTLE_S", 0)
    collections = ShortCollections(replica, 0.4, clock.monotonic)
    roles, thaws = [], []

    def become(new: Role = Role.FOLLOWER) -> None:
        roles.append(new)
        replica.on_role_change.call_args.args[0](new, 1)

    become(role)
    replica.status().servers = range(1 if others == "none" else 3)
    replica.transfer_leadership.side_effect = become if others == "up" else Rejected("no voter")
    gc.get_freeze_count.side_effect = (1e6, millions * 1e6)
    gc.unfreeze.side_effect = lambda: thaws.append(roles[-1])
    await collections.review()
    clock.advance(hours * 3600)
    await collections.review()
    assert thaws == thaws_as
    assert [roles[-1]] == (thaws_as or [role])
