"""Agents that are told their servers while they run."""

from itertools import cycle, islice
from typing import Any

import aiohttp
import pytest
from structlog.testing import capture_logs

from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Changes
from raftreg.model import Node, Status
from raftreg_agent.cluster.joining import is_member
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.raft.network.transport_rig import Node as RaftPeer
from tests.raft.network.transport_rig import running as listening

pytestmark = pytest.mark.usefixtures("virtual_time")


async def test_an_agent_without_a_server_waits_to_be_told_one(eventually: Any) -> None:
    """It runs and refuses what it can't do, registers once it has joined, and may join again."""
    async with (
        registry() as found,
        running(agent_of(found, join=())) as app,
        aiohttp.ClientSession(f"http://{app.http_address}") as session,
    ):
        await eventually(lambda: app.local.lease.failing)
        assert found.status("n1") is None
        for _ in range(2):
            async with session.put(f"/v1/agent/join/{found.address}") as answer:
                assert (answer.status, await answer.text()) == (200, "")
        await eventually(lambda: found.status("n1") is Status.PASSING)
        await eventually(lambda: "s1" in app.view.catalog.nodes)


async def test_the_log_tells_when_the_lease_is_renewed_again(eventually: Any) -> None:
    """Otherwise a failure would be the last line after a normal start of a cluster."""
    with capture_logs() as logs:
        async with (
            registry() as found,
            running(agent_of(found, join=())) as app,
            aiohttp.ClientSession(f"http://{app.http_address}") as session,
        ):
            await eventually(lambda: app.local.lease.failing)
            async with session.put(f"/v1/agent/join/{found.address}") as answer:
                assert answer.status == 200
            await eventually(lambda: not app.local.lease.failing)
    events = [row["event"] for row in logs if row["event"].startswith("lease_")]
    # On a busy machine later renewals may fail, too; each outage has its two lines.
    assert len(events) >= 2
    assert events == list(islice(cycle(["lease_not_renewed", "lease_renewed_again"]), len(events)))


async def test_an_agent_that_joins_a_raft_port_is_told(eventually: Any) -> None:
    """Servers join each other at that port, so the mistake is likely."""
    peer = RaftPeer("a")
    with capture_logs() as logs:
        async with (
            registry() as found,
            listening(peer),
            running(agent_of(found, join=(str(peer.address),))) as app,
        ):
            await eventually(lambda: app.local.lease.failing)
    (told,) = [row for row in logs if row["event"] == "lease_not_renewed"]
    assert "this is the Raft port" in told["reason"]


async def test_joining_a_member_is_a_success_at_a_server(eventually: Any) -> None:
    """Programs join the address that `agent/self` gives, at the port of Consul's gossip."""
    async with registry() as found, aiohttp.ClientSession(f"http://{found.address}") as session:
        await eventually(lambda: found.status("s1") is Status.PASSING)
        async with session.get("/v1/agent/self") as answer:
            address = (await answer.json())["DebugConfig"]["SerfAdvertiseAddrLAN"]
        for joined in (address.removeprefix("tcp://"), "127.0.0.1"):
            async with session.put(f"/v1/agent/join/{joined}") as answer:
                assert answer.status == 200
        async with session.put("/v1/agent/join/127.0.0.9") as answer:
            assert answer.status == 500


def test_who_is_a_member() -> None:
    """The host counts, with the port of Consul's gossip or none."""
    catalog = Catalog()
    for name, address in (("a", "10.0.0.1"), ("b", "fd00::1")):
        catalog.put_node(Node(name=name, address=address), 1, Changes())
    for address in ("10.0.0.1", "10.0.0.1:8301", "tcp://10.0.0.1:8301", "[fd00::1]:8301"):
        assert is_member(catalog, address), address
    for address in ("10.0.0.2", "10.0.0.1:8500", ""):
        assert not is_member(catalog, address), address
