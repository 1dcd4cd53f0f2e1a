"""An idle cluster hardly writes. Each entry costs every server two syncs, about 10 kB."""

import pytest


@pytest.mark.parametrize("make_world", [0], indirect=True)
def test_an_idle_cluster_appends_at_most_one_entry_a_minute(make_world, monkeypatch):
    monkeypatch.setattr("raftreg_agent.coordinates.YOUNG_ROUNDS", 0)  # new hosts report more often
    world = make_world(size=1, agents=2)
    world.run(5)
    status = world.leader().replica.status
    before = status().last_log_index
    world.run(65)
    assert status().last_log_index - before <= 1
