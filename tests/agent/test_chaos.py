"""Orders of chaos experiments at an agent, with the real server."""

import asyncio
from typing import Any

import aiohttp
import pytest

from raftreg.config import ChaosHostSettings
from raftreg.core.config.entries.chaos import Fault, FaultKind
from raftreg.mesh.chaos.orders import ORDER_S_MAX, WAIT_S, Order
from raftreg.model import Status
from raftreg.runtime.clock import ManualClock
from raftreg_agent.api.chaos import is_local
from raftreg_agent.chaos import ABLE_S
from tests.agent.registry import Registry, agent_of, registry
from tests.agent.servers_rig import running

pytestmark = pytest.mark.usefixtures("virtual_time")

AGREED = ChaosHostSettings(enabled=True)


def _order(found: Registry, kind: FaultKind = FaultKind.MAINTENANCE, for_ms: int = 10_000) -> None:
    """Let the leader order a fault of `w1` with every renewal."""
    order = Order(experiment="7", instance="w1", fault=Fault(kind=kind), for_ms=for_ms)
    found.server.chaos.leader._orders = lambda node, now_s: (order,) if node == "n1" else ()


def _order_nothing(found: Registry) -> None:
    found.server.chaos.leader._orders = lambda node, now_s: ()


def _checks(found: Registry) -> list[str]:
    return [
        check.check_id
        for check in found.machine.state.catalog.checks_of("n1")
        if check.status is Status.CRITICAL
    ]


async def _register(app: Any) -> None:
    async with (
        aiohttp.ClientSession(f"http://{app.http_address}") as session,
        session.put("/v1/agent/service/register", json={"ID": "w1", "Name": "web"}) as answer,
    ):
        assert answer.status == 200


async def test_maintenance_lasts_as_long_as_it_is_ordered(eventually: Any) -> None:
    """The check disappears with the order."""
    async with registry() as found, running(agent_of(found, chaos=AGREED)) as app:
        await eventually(lambda: found.status("n1") is Status.PASSING)
        await _register(app)
        await eventually(lambda: found.server.chaos.leader._seen.host("n1") is not None)
        assert found.server.chaos.leader._seen.host("n1").faults == tuple(
            sorted(k.value for k in FaultKind)
        )
        _order(found)
        await eventually(lambda: _checks(found) == ["_chaos:w1"])
        _order_nothing(found)
        await eventually(lambda: _checks(found) == [])


@pytest.mark.parametrize("renew_s", [1.0, 8.0])
async def test_a_fault_has_no_gaps(eventually: Any, renew_s: float) -> None:
    """A sidecar counts from its request, so an order must outlast that wait and the next one."""
    settings = {"chaos": AGREED, "renew_s": renew_s, "lease_ttl_s": 3 * renew_s}
    async with registry() as found, running(agent_of(found, **settings)) as app:
        await eventually(lambda: found.status("n1") is Status.PASSING)
        _order(found, FaultKind.DELAY)
        assert await app.local.chaos.wait("w1", ("delay",), [], 2 * renew_s)
        for _ in range(int(3 * ORDER_S_MAX)):
            (order,) = await app.local.chaos.wait("w1", ("delay",), ["7"], 1.0)
            assert order.for_ms / 1000 > 2 * WAIT_S


async def test_maintenance_ends_without_the_leader(eventually: Any) -> None:
    """No renewal succeeds, so the order is void when its time is over."""
    async with registry() as found, running(agent_of(found, chaos=AGREED)) as app:
        await eventually(lambda: found.status("n1") is Status.PASSING)
        await _register(app)
        _order(found, for_ms=1000)
        await eventually(lambda: "_chaos:w1" in app.local.state.checks)
        app.local.lease._client = None  # every renewal fails from now on
        app.local.lease.renew = lambda: asyncio.sleep(0)
        await eventually(lambda: "_chaos:w1" not in app.local.state.checks)


async def test_a_restarted_agent_has_no_maintenance(eventually: Any, tmp_path: Any) -> None:
    """The check is never written to its files, whatever else is stored meanwhile."""
    settings = {"chaos": AGREED, "data_dir": str(tmp_path)}
    async with registry() as found:
        async with running(agent_of(found, **settings)) as app:
            await eventually(lambda: found.status("n1") is Status.PASSING)
            await _register(app)
            _order(found)
            await eventually(lambda: _checks(found) == ["_chaos:w1"])
            await app.local.requests.set_maintenance("w1", True, "paint")
            await app.local.requests.set_maintenance("w1", False, "")
            assert "_chaos:w1" in app.local.state.checks
        _order_nothing(found)
        async with running(agent_of(found, **settings)) as app:
            assert "w1" in app.local.state.services
            assert "_chaos:w1" not in app.local.state.checks
            await eventually(lambda: _checks(found) == [])


@pytest.mark.parametrize("settings", [ChaosHostSettings(), ChaosHostSettings(open=True)])
async def test_a_host_without_agreement_ignores_orders(
    eventually: Any, settings: ChaosHostSettings
) -> None:
    """It reports no agreement, and would not follow an order anyway."""
    async with registry() as found, running(agent_of(found, chaos=settings)) as app:
        await eventually(lambda: found.status("n1") is Status.PASSING)
        await _register(app)
        assert found.server.chaos.leader._seen.host("n1") is None
        app.local.chaos.take(
            [
                {
                    "Experiment": "7",
                    "Instance": "w1",
                    "Fault": {"Kind": "maintenance"},
                    "ForMs": 9000,
                }
            ],
            app.local.now(),
        )
        assert app.local.chaos._at() == ()


async def _ask(session: aiohttp.ClientSession, query: dict[str, str]) -> Any:
    async with session.get("/v1/agent/chaos/orders", params=query) as answer:
        return await answer.json()


async def test_a_parent_process_gets_the_orders_for_its_instance(eventually: Any) -> None:
    """While its request is open, the leader knows what it can do. It is answered at once."""
    async with (
        registry() as found,
        running(agent_of(found, chaos=AGREED)) as app,
        aiohttp.ClientSession(f"http://{app.http_address}") as session,
        asyncio.TaskGroup() as tasks,
    ):
        await eventually(lambda: found.status("n1") is Status.PASSING)
        await _register(app)
        await eventually(lambda: found.server.chaos.leader._seen.host("n1") is not None)
        query = {"instance": "w1", "able": "pause,fly", "wait": "60s"}
        waiting = tasks.create_task(_ask(session, query))
        await eventually(
            lambda: found.server.chaos.leader._seen.host("n1").able == {"w1": ("pause",)}
        )
        _order(found, FaultKind.PAUSE)
        (order,) = await waiting
        assert (order["Experiment"], order["Fault"]) == ("7", {"Kind": "pause"})
        assert 0 < order["ForMs"] <= 10_000
        waiting = tasks.create_task(_ask(session, query | {"known": "7"}))
        _order_nothing(found)
        assert await waiting == []
        async with session.get("/v1/agent/chaos/orders") as answer:
            assert answer.status == 400


async def test_a_caller_counts_between_two_requests(eventually: Any) -> None:
    """A renewal at that moment must not tell the leader that nobody can carry out the fault."""
    clock = ManualClock()
    async with (
        registry() as found,
        running(agent_of(found, chaos=AGREED), clock=clock) as app,
        aiohttp.ClientSession(f"http://{app.http_address}") as session,
    ):
        await eventually(lambda: found.status("n1") is Status.PASSING)
        await _register(app)
        for instance in ("w1", "unknown"):
            await _ask(session, {"instance": instance, "able": "pause"})
        report = app.local.chaos.report()
        assert report is not None
        assert report["Able"] == {"w1": ("pause",)}
        clock.advance(ABLE_S)
        assert app.local.chaos.report() == {"Faults": report["Faults"]}


async def test_an_order_to_kill_is_given_once_to_a_parent_process(eventually: Any) -> None:
    """Not to a sidecar, which could not carry it out and would ask again at once."""
    async with (
        registry() as found,
        running(agent_of(found, chaos=AGREED)) as app,
        aiohttp.ClientSession(f"http://{app.http_address}") as session,
    ):
        await eventually(lambda: found.status("n1") is Status.PASSING)
        await _register(app)
        _order(found, FaultKind.KILL)
        await eventually(lambda: len(app.local.chaos._at("w1")) == 1)
        assert await _ask(session, {"instance": "w1", "able": "delay,errors"}) == []
        assert len(await _ask(session, {"instance": "w1", "able": "kill,pause"})) == 1
        assert await _ask(session, {"instance": "w1", "able": "kill,pause"}) == []
        for order in ("7", "unknown"):
            await _ask(session, {"instance": "w1", "killed": order})
        assert app.local.chaos.report()["Killed"] == ("7",)
        for instance in ("w1", "unknown"):
            await _ask(session, {"instance": instance, "hits": "7:12"})
        assert app.local.chaos.report()["Hits"] == {"w1": ("7", 12)}


@pytest.mark.parametrize(
    ("remote", "own", "expected"),
    [
        ("127.0.0.7", None, True),
        ("::1", ("::1", 8500, 0, 0), True),
        ("10.0.0.5", ("10.0.0.5", 8500), True),
        ("10.0.0.6", ("10.0.0.5", 8500), False),
        ("10.0.0.6", None, False),
    ],
)
def test_only_programs_of_this_host_get_orders(remote: str, own: object, expected: bool) -> None:
    """The agent may listen on the host's address only."""
    assert is_local(remote, own) is expected


async def test_a_host_without_agreement_gives_no_orders(eventually: Any) -> None:
    """Its parent processes and sidecars then ask once a minute."""
    async with (
        registry() as found,
        running(agent_of(found)) as app,
        aiohttp.ClientSession(f"http://{app.http_address}") as session,
        session.get("/v1/agent/chaos/orders?instance=w1") as answer,
    ):
        assert answer.status == 404
