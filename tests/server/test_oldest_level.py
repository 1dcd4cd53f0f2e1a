"""No write is proposed below the oldest feature level."""

import asyncio

from raftreg.core import levels
from tests.support.waiting import eventually


async def test_a_write_is_refused_until_the_level_has_risen(api):
    api.machine.state.level = levels.OLDEST - 1
    _, text, response = await api.ask("PUT", "/v1/kv/k", data=b"refused")
    assert response.headers["X-Raftreg-Error"] == "not_proposed"
    assert "try again later" in text
    assert "k" not in api.machine.state.kv.rows
    api.machine.raise_level(levels.OLDEST)
    assert await api.json("PUT", "/v1/kv/k", data=b"accepted") is True


async def test_a_write_waits_for_a_leader_that_raises_the_level(api, monkeypatch):
    """A new cluster has a leader a moment before it has a level."""
    monkeypatch.setattr("raftreg.server.writes._RAISE_WAIT_S", 60.0)
    asked = []

    async def read_index(timeout_s):
        asked.append(timeout_s)

    monkeypatch.setattr(api.replica, "read_index", read_index)
    api.machine.state.level = levels.FIRST
    async with asyncio.TaskGroup() as tasks:
        write = tasks.create_task(api.json("PUT", "/v1/kv/k", data=b"early"))
        await eventually(lambda: asked)
        assert "k" not in api.machine.state.kv.rows
        api.machine.raise_level(levels.NEWEST)
    assert write.result() is True
