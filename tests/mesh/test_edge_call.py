"""Decisions about the calls of customers: breakers, outliers, rollouts and rate limits."""

from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from raftreg.core.config.intentions import Intention
from raftreg.dataplane.engine import MeshEngine
from raftreg.mesh.call_machine import CallMachine
from raftreg.mesh.events import BreakerChanged, Ejected, Event, VersionCalled
from raftreg.mesh.proxy_config import Endpoint
from raftreg.mesh.steps import Done, Refusal, Send
from raftreg.mesh.types import Call, Failure, Outcome, Reason
from raftreg.model import ConfigEntry
from raftreg.runtime.clock import ManualClock
from tests.dataplane.http.pair import resolver, route
from tests.dataplane.http.rig import config
from tests.dataplane.http.test_inbound import inbound

OK = Outcome(status=200)
REFUSED = Outcome(failure=Failure.CONNECT)
ONCE = {"Retry": {"RetriesMax": 0}}
LIMIT = {"RateLimit": {"Rate": {"PerSecond": 0.01, "Burst": 1}, "By": "address"}}


class Edge:
    """The engine of an edge with the services "api" and "cart", which have sidecars."""

    def __init__(self, *entries: ConfigEntry, instances: int = 1, **settings: Any) -> None:
        self.events: list[Event] = []
        self.engine = MeshEngine(ManualClock(), Random(1), self.events.append, self.events.append)
        endpoints = {
            name: tuple(
                Endpoint(key=f"n/{n}", address="a", port=n, secure=True) for n in range(count)
            )
            for name, count in (("api", instances), ("cart", 1))
        }
        self.config = replace(config(endpoints, settings=settings, entries=entries), edge=())
        self.engine.apply(self.config)
        self.now_s = self.engine.now_s()

    def begin(self, address: str = "192.0.2.1", upstream: str = "api") -> CallMachine:
        """Begin the call of a customer."""
        call = Call(method="GET", source="edge", source_address=address)
        return self.engine.outbound.begin(upstream, call, self.now_s)

    def end(self, machine: CallMachine, outcome: Outcome, *, broke: bool = False) -> None:
        """End a call that was sent."""
        assert isinstance(machine.step, Send)
        if isinstance(machine.finished(outcome, self.now_s), Done):
            machine.close(self.now_s, broke=broke)

    def limited(self, address: str = "192.0.2.1", upstream: str = "api") -> bool:
        """Return whether a rate limit refuses a call."""
        step = self.begin(address, upstream).step
        return isinstance(step, Refusal) and step.reason is Reason.RATE_LIMIT

    def told(self, kind: type[Event]) -> list[Any]:
        """Return the events of a kind."""
        return [each for each in self.events if isinstance(each, kind)]


@pytest.mark.parametrize(
    "outcome",
    [
        *(Outcome(status=status) for status in (500, 502, 503, 504)),
        *(Outcome(failure=each) for each in (Failure.TIMEOUT, Failure.RESET)),
        Outcome(status=200, duration_s=9.0),
    ],
)
def test_begun_requests_open_no_breaker(outcome: Outcome) -> None:
    breaker = {"SlowRateMax": 0.5, "SlowCall": "1s"}
    edge = Edge(api={**ONCE, "Breaker": breaker, "InstanceBreaker": breaker})
    for _ in range(100):
        edge.end(edge.begin(), outcome, broke=outcome.status == 200)
    assert not edge.told(BreakerChanged)


@pytest.mark.parametrize("outcome", [REFUSED, Outcome(status=503, unbegun=True)])
def test_refused_requests_open_the_breaker_and_hanging_pages_do_not_keep_it_open(
    outcome: Outcome,
) -> None:
    edge = Edge(api=ONCE)
    for _ in range(5):
        edge.end(edge.begin(), outcome)
    assert edge.begin().step.reason is Reason.CIRCUIT_OPEN
    edge.now_s += 2
    assert all(isinstance(edge.begin().step, Send) for _ in range(50))
    for _ in range(10):
        edge.end(edge.begin(), OK)
    assert edge.told(BreakerChanged)[-1].transition.after.value == "closed"


def test_a_failing_instance_is_ejected() -> None:
    edge = Edge(instances=3, api=ONCE)
    for _ in range(100):
        machine = edge.begin()
        edge.end(machine, Outcome(status=503) if machine.step.instance.key == "n/1" else OK)
    assert [each.ejection.key for each in edge.told(Ejected)] == ["n/1"]


def test_a_rollout_counts_the_errors_of_a_canary_whose_customers_are_sticky() -> None:
    splits = [
        {"Weight": 50, "Service": service, "Raftreg": {"Leg": leg}}
        for service, leg in (("api", "old"), ("cart", "new"))
    ]
    splitter = ConfigEntry(kind="service-splitter", name="api", body={"Splits": splits})
    edge = Edge(splitter, api={**ONCE, "Sticky": [{"Field": "source-ip"}]})
    for number in [*range(50)] * 2:
        machine = edge.begin(f"192.0.2.{number}")
        edge.end(machine, Outcome(status=500) if machine.step.target.service == "cart" else OK)
    results = [(each.version.value, each.outcome.failed) for each in edge.told(VersionCalled)]
    assert set(results) == {("old", False), ("new", True)}
    assert results[:50] == results[50:]


def test_ipv6_customers_are_limited_by_network_unless_they_are_named() -> None:
    rates = {name: {"PerSecond": 1, "Burst": 2} for name in ("2001:db8::9", "2001:db8:0:2::/64")}
    edge = Edge(api={"RateLimit": {**LIMIT["RateLimit"], "Rates": rates}})
    ends = (":1", ":2", "0:1::1", ":9", ":9", "0:2::1", "0:2::2")
    assert [end for end in ends if edge.limited(f"2001:db8:{end}")] == [":2"]


@pytest.mark.parametrize(
    ("entries", "api"),
    [
        ((route(Service="cart"),), {}),
        ((resolver(Failover={"*": {"Service": "cart"}}),), {}),
        ((), {"Fallback": {"Steps": [{"Service": {"Service": "cart"}}]}}),
    ],
)
def test_the_limit_of_a_service_holds_on_every_way_to_it(entries: Any, api: Any) -> None:
    edge = Edge(*entries, instances=0, api=api, cart=LIMIT)
    first = edge.begin()
    assert first.step.target.service == "cart"
    edge.end(first, OK)
    edge.engine.apply(replace(edge.config, revision="2"))
    assert edge.limited()
    assert edge.limited(upstream="cart")
    assert not any(each.bulkhead.in_flight for each in edge.engine.outbound.targets())
    assert not edge.limited("192.0.2.2")


@pytest.mark.parametrize(
    ("source", "datacenter", "is_exempt"),
    [("Edge", "local", True), ("edge", "east", False), ("web", "local", False), ("", "", False)],
)
def test_a_sidecar_exempts_only_local_edges(source: str, datacenter: str, is_exempt: bool) -> None:
    allowed = Intention(
        source="*", destination="api", action="allow", peer=datacenter, precedence=1
    )
    body = replace(inbound(1, allowed), edges=("edge",), default_allow=True)
    if not source:  # no intention allows a caller without a name
        body = replace(body, intentions=())
    engine = MeshEngine(ManualClock(), Random(1), lambda _: None, lambda _: None)
    engine.apply(config({}, settings={"api": LIMIT}, inbound=body))
    call = Call(method="GET", source=source, source_datacenter=datacenter, source_address="::1")
    first, second = (engine.inbound.begin("api", call, 1.0).step for _ in range(2))
    assert (isinstance(first, Send), isinstance(second, Send)) == (True, is_exempt)


@pytest.mark.parametrize(("status", "taken"), [(None, 768), (101, 6144)])
def test_one_address_leaves_places_for_the_other_customers(status, taken):
    edge, held = Edge(), []
    while isinstance((machine := edge.begin(f"2001:db8::{len(held):x}")).step, Send):
        held.append(machine)
        if status:
            machine.finished(Outcome(status=status), edge.now_s)
    assert (len(held), machine.step.status) == (taken, 429)
    other = edge.begin()
    assert isinstance(other.step, Send)
    for machine in (*held, other):
        machine.abandon(edge.now_s)
    assert not edge.engine.outbound._environment.customers._counts
