"""Faults that chaos experiments order from a sidecar."""

from random import Random
from types import SimpleNamespace
from typing import Any

import msgspec

from raftreg.core.config.entries.chaos import Fault, FaultKind
from raftreg.core.config.entries.mesh_settings import Abort
from raftreg.dataplane.chaos import FaultFollower
from raftreg.errors import Forbidden, Unreachable
from raftreg.mesh.chaos.orders import REFUSED_S, RETRY_S, Order
from raftreg.mesh.resilience.fault import Faults, Outage
from raftreg.mesh.types import Call
from raftreg.runtime.clock import ManualClock

CALL = Call(method="GET", path="/", source="web")


class Stand:
    """A sidecar's follower with a stand-in for the agent, and the faults of inbound calls."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.faults = Faults((), Random(1), self.clock.monotonic(), 0.0)
        self.answer: Any = []
        self.asked: dict[str, str] = {}
        self.outages: Any = {}
        engine: Any = SimpleNamespace(
            take_hits=self._take_hits,
            order_faults=self.faults.order,
            order_outages=lambda outages: setattr(self, "outages", outages),
        )
        agent: Any = SimpleNamespace(ask=self._ask)
        self.follower = FaultFollower(agent, engine, self.clock, lambda: "api-1")

    def _take_hits(self) -> int:
        hits, self.faults.hits = self.faults.hits, 0
        return hits

    async def _ask(self, method: str, path: str, *, params: Any, wait_s: float) -> Any:
        del method, path, wait_s
        self.asked = params
        if isinstance(self.answer, Exception):
            raise self.answer
        return SimpleNamespace(body=msgspec.json.encode(self.answer))

    def order(self, **fault: Any) -> None:
        """Let the agent order a fault for ten seconds."""
        found = Fault(**fault)
        self.answer = [Order(experiment="7", instance="api-1", fault=found, for_ms=10_000)]

    def injected(self) -> Any:
        """Return the faults of the next call."""
        return self.faults.inject(CALL, self.clock.monotonic())


async def test_a_sidecar_injects_what_is_ordered() -> None:
    """Delays and errors; it tells which experiments it knows."""
    stand = Stand()
    stand.order(kind=FaultKind.DELAY, delay_s=0.3)
    assert await stand.follower._step() == 0.0
    assert stand.injected().delay_s == 0.3
    stand.order(kind=FaultKind.ERRORS, status=503)
    await stand.follower._step()
    assert stand.asked["known"] == "7"
    assert stand.injected().abort == Abort(status=503)
    stand.answer = []
    await stand.follower._step()
    assert stand.injected() is None


async def test_calls_of_the_instance_to_another_service_fail() -> None:
    """The calls to the instance do not. A new order replaces the one before."""
    stand = Stand()
    stand.order(kind=FaultKind.RESET, upstream="DB")
    await stand.follower._step()
    assert stand.outages == {"db": (stand.clock.monotonic() + 10.0, Outage.RESET)}
    assert stand.injected() is None
    stand.order(kind=FaultKind.EXHAUST, upstream="mail")
    await stand.follower._step()
    assert {name: outage for name, (_, outage) in stand.outages.items()} == {
        "mail": Outage.EXHAUSTED
    }
    stand.answer = []
    await stand.follower._step()
    assert stand.outages == {}


async def test_a_fault_ends_without_the_agent() -> None:
    """A failed request renews nothing."""
    stand = Stand()
    stand.order(kind=FaultKind.ERRORS, status=503)
    await stand.follower._step()
    stand.answer = Unreachable("gone")
    for _ in range(9):
        stand.clock.advance(1.0)
        assert await stand.follower._step() == RETRY_S
        assert stand.injected() is not None
    stand.clock.advance(1.0)
    assert stand.injected() is None


async def test_a_host_without_agreement_is_asked_seldom() -> None:
    """A withdrawn agreement ends the fault at once."""
    stand = Stand()
    stand.order(kind=FaultKind.ERRORS, status=503)
    await stand.follower._step()
    stand.answer = Forbidden("this host has not agreed")
    assert await stand.follower._step() == REFUSED_S
    assert stand.injected() is None


async def test_the_agent_gets_the_number_of_hits_also_after_the_end() -> None:
    stand = Stand()
    stand.order(kind=FaultKind.ERRORS, status=503)
    told = []
    for calls, is_ordered in ((0, True), (0, True), (2, True), (1, False), (1, False), (1, False)):
        for _ in range(calls):
            stand.injected()
        stand.answer = stand.answer if is_ordered else []
        await stand.follower._step()
        told.append(stand.asked.get("hits"))
    assert told == [None, "7:0", "7:2", "7:3", "7:3", None]
