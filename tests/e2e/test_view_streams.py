"""The released agent on the stream of its view, from a server in this process."""

from pathlib import Path

import pytest

from raftreg.core.commands import Register
from raftreg.model import Node, ServiceInstance
from raftreg.runtime.clock import SystemClock
from raftreg.server.view import catch_up
from raftreg.server.view.stream import ViewStream
from tests.e2e.api import Api
from tests.e2e.cluster import Member, raftreg
from tests.e2e.conftest import NewCluster
from tests.released.versions import LATEST
from tests.server.conftest import running
from tests.support.waiting import eventually, until

RESETS = "raftreg_agent_view_resets_total"


async def _has(api: Api, agent: Member, instances: int) -> None:
    async def holds() -> bool:
        return len((await api.get(agent, "/v1/catalog/service/web?stale")).json()) == instances

    await until(f"the view has {instances} instances", holds)


def _instance(number: int) -> Register:
    """Return a registration of 30 kB, which is compressed to a hundredth."""
    node = Node(name=f"n{number}", address="10.0.0.1")
    meta = {f"key{key}": "x" * 500 for key in range(60)}
    service = ServiceInstance(node=node.name, id="web", name="web", meta=meta)
    return Register(node=node, service=service)


async def test_the_released_agent_waits_for_its_copy_and_follows_a_compressed_stream(
    api: Api, new_cluster: NewCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It waits for longer than its limit for silence."""
    writes: list[tuple[ViewStream, bytes]] = []
    write = ViewStream.write
    monkeypatch.setattr(ViewStream, "write", lambda *args: writes.append(args[:2]) or write(*args))
    monkeypatch.setattr(catch_up, "COPIES_MAX", 0)
    (agent,) = new_cluster(servers=0, agents=1).agents
    agent.sources = LATEST.sources()
    async with running(SystemClock()) as server:
        for number in range(100):
            await server.server.write(_instance(number))
        join = f"127.0.0.1:{server.server.port}"
        places = ("--bind", agent.address, "--client", agent.address, "--join", join)
        agent.start(raftreg("agent", "--data-dir", str(agent.data_dir), *places))
        await eventually(lambda: writes and [w[0] for w in writes].count(writes[-1][0]) >= 4)
        monkeypatch.setattr(catch_up, "COPIES_MAX", 1)
        await _has(api, agent, 100)
        for number in range(100, 150):
            await server.server.write(_instance(number))
        await _has(api, agent, 150)
        assert await api.metric(agent, RESETS) == 1
        assert all(stream.coding.gzip for stream, _ in writes)
        agent.kill()
