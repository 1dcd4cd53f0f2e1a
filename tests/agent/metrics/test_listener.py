"""The listener for metrics serves nothing else, and no strangers."""

import asyncio

import pytest

from raftreg.config import AgentSettings, load
from raftreg.core.commands import NodeSync, Register, SetLiveness
from raftreg.errors import ConfigurationError
from raftreg.model import NODE_MAINTENANCE, Check, Node, ServiceInstance, Status
from raftreg_agent.metrics import instances
from raftreg_agent.metrics.listener import CONNECTIONS_MAX, MetricsListener
from raftreg_agent.registration.own_rows import node_row
from tests.core.registry_rig import Registry
from tests.support.ports import free_port
from tests.support.waiting import eventually


@pytest.fixture
async def served(session):
    registry, port = Registry(), free_port()
    settings = AgentSettings(metrics_port=port, metrics_allow=("10.1.0.0/16",))
    listener = MetricsListener(
        settings, lambda: registry.state.catalog, lambda: b"own", lambda: asyncio.sleep(0, "mesh")
    )

    async def get(path, **headers):
        async with session.get(f"http://127.0.0.1:{port}{path}", headers=headers) as response:
            return response.status, await response.text()

    await listener.start()
    yield listener, registry, get, port
    await listener.stop()


async def test_only_hosts_with_an_agent_and_named_networks_are_permitted(served):
    listener, registry, _, _ = served
    assert not listener.permits("10.0.0.1")
    registry.run(NodeSync(node=Node(name="host", address="10.0.0.1")))
    registry.run(Register(node=Node(name="external", address="10.0.0.2")))
    await eventually(lambda: listener.permits("10.0.0.1"))
    clients = ("::1", "10.0.0.1", "10.1.2.3", "10.0.0.2", "10.0.0.3", "fd00::1")
    assert tuple(filter(listener.permits, clients)) == clients[:3]


async def test_targets_are_never_empty_and_keep_dead_hosts(served):
    _, registry, get, _ = served
    assert (await get("/targets"))[0] == 503
    for name, port in (("new", 8510), ("old", -1)):
        row = node_row(AgentSettings(node=name, bind="fd00::1", metrics_port=port), "")
        registry.run(NodeSync(node=row))
    registry.run(SetLiveness(node="new", alive=False))
    listed = '[{"targets":["[fd00::1]:8510"],"labels":{"instance":"new","process":"agent"}}]'
    assert await get("/targets") == (200, listed)


async def test_no_other_path_or_site_is_served(served):
    _, _, get, _ = served
    assert [await get("/metrics"), await get("/mesh/metrics")] == [(200, "own"), (200, "mesh")]
    assert (await get("/v1/catalog/nodes"))[0] == 404
    assert (await get("/metrics", Host="rebound.example"))[0] == 403


async def test_strangers_and_garbage_do_not_block_a_scrape(served, monkeypatch):
    listener, _, get, port = served
    with monkeypatch.context() as patch:
        patch.setattr(listener, "permits", lambda _: False)
        assert (await get("/metrics"))[0] == 403
        await eventually(lambda: not listener._connections.total())
        idle = [
            await asyncio.open_connection("127.0.0.1", port) for _ in range(CONNECTIONS_MAX + 1)
        ]
        assert await idle[-1][0].read() == b""
    assert await get("/metrics") == (200, "own")
    for number, (_, writer) in enumerate(idle):
        writer.write(b"\xff\r\n\r\n" if number % 2 else b"x" * 20_000)
        writer.close()
    await eventually(lambda: not listener._connections.total())


def test_a_wrong_network_is_named():
    with pytest.raises(ConfigurationError, match="metrics_allow: 'office'"):
        load(AgentSettings, flags={"metrics_allow": ("office",)}, env={})


async def test_a_server_counts_instances_by_service_and_status(served, monkeypatch):
    listener, registry, get, _ = served
    monkeypatch.setattr(listener, "_settings", AgentSettings(server=True))
    registry.state.catalog.load(
        [Node(name=name, address="10.0.0.1") for name in "abc"],
        [
            ServiceInstance(node=n, id="1", name=s)
            for n, s in (("a", "web"), ("b", "DB"), ("c", "db"))
        ],
        [
            Check(node=n, check_id=c, name=c, status=Status.CRITICAL)
            for n, c in (("b", "up"), ("c", NODE_MAINTENANCE))
        ],
    )
    lines = (await get("/metrics"))[1].splitlines()
    assert [line.removeprefix(instances.NAME) for line in lines if line.endswith(" 1")] == [
        '{service="db",status="critical"} 1',
        '{service="db",status="maintenance"} 1',
        '{service="web",status="passing"} 1',
    ]
    monkeypatch.setattr(instances, "SERVICES_MAX", 1)
    assert "web" not in (await get("/metrics"))[1]
