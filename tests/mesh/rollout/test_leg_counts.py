"""Calls to a service in a rollout are counted by the version that the split chose."""

import random

import pytest

from raftreg.core.config.chain import compile_chain
from raftreg.core.config.entries.mesh_settings import (
    BreakerSettings,
    BulkheadSettings,
    OtherService,
    Rate,
    RateLimitSettings,
)
from raftreg.mesh.decide import Mesh
from raftreg.mesh.events import VersionCalled
from raftreg.mesh.histogram import COUNT_MAX, from_wire
from raftreg.mesh.resilience.fallback import FallbackSettings
from raftreg.mesh.rollout.leg_counts import COUNTED_MAX, LegCounts
from raftreg.mesh.rollout.legs import ROUTES_MAX, Leg, LegRow, check
from raftreg.mesh.rollout.machine import Event, after
from raftreg.mesh.route import compile_routes, direct_routes
from raftreg.mesh.settings import ServiceSettings
from raftreg.mesh.steps import Done, Refusal, Send, Wait
from raftreg.mesh.types import Failure, Outcome
from raftreg.mesh.upstream import MeshTable, Moment, UpstreamConfig
from tests.mesh.decide_rig import BAD, GET, OK, PLAIN, RESET, instances
from tests.mesh.rollout.leg_rows import new, old
from tests.mesh.rollout.registry import V2, RolloutRegistry


class Calls:
    """Calls to `api`, half of them to its new version; nothing is sent.

    Args:
        settings: Settings of `api`.
        old: Number of instances of the old version.
        new: Number of those of the new one.
        share: Percentage of the calls to the new version; None: there is no rollout.
        undone: Whether the rollout was undone.
    """

    def __init__(
        self,
        settings: ServiceSettings = PLAIN,
        *,
        old: int = 2,
        new: int = 2,
        share: float | None = 50.0,
        undone: bool = False,
    ) -> None:
        registry = RolloutRegistry()
        if share is None:
            registry.put("service-resolver", Subsets={"v2": {"Filter": V2}})
            registry.put("service-splitter", Splits=[{"Weight": 100, "ServiceSubset": "v2"}])
        else:
            registry.start(steps=(share, 100.0))
        if undone:
            registry.write(after(registry.stored.rollout, Event.UNDO, "", 0), registry.stored)
        chain = compile_chain(registry.table, "api", datacenter="dc1", trust_domain="t.consul")
        routes = compile_routes(chain)
        self.events: list[VersionCalled] = []
        self.counts = LegCounts()
        self.mesh = Mesh(
            random.Random(3),
            self._sink,
            table=MeshTable(
                upstreams={
                    "api": UpstreamConfig(routes=routes),
                    "spare": UpstreamConfig(routes=direct_routes("spare")),
                },
                settings={"api": settings, "spare": PLAIN},
            ),
            moment=Moment(0.0, 1e9),
        )
        self.targets = {target.subset: id_ for id_, target in routes.targets.items()}
        self.put("v2", new)
        self.put("others", old)
        self.mesh.update("spare", instances("spare-1"), 0.0)

    def _sink(self, event: object) -> None:
        if isinstance(event, VersionCalled):
            self.events.append(event)
            self.counts.count(event)

    def put(self, subset: str, count: int, now_s: float = 0.0) -> None:
        """Replace the instances of a version."""
        if subset in self.targets:
            there = instances(*(f"{subset}-{at}" for at in range(count)))
            self.mesh.update(self.targets[subset], there, now_s)

    def call(self, old: Outcome = OK, new: Outcome = OK, now_s: float = 1.0) -> str:
        """Make a call to its end; return the version that its last attempt went to.

        Args:
            old: Result of all attempts at the old version.
            new: Result of those at the new one.
            now_s: Monotonic time in seconds.
        """
        machine, sent = self.mesh.begin("api", GET, now_s), ""
        while not isinstance(machine.step, Done | Refusal):
            if isinstance(machine.step, Wait):
                machine.resume(machine.step.until_s)
                continue
            assert isinstance(machine.step, Send)
            sent = machine.step.instance.key.split("-")[0]
            machine.finished(new if sent == "v2" else old, now_s)
        machine.close(now_s)
        return sent

    def rows(self) -> dict[Leg, LegRow]:
        """Return the rows of a report by version."""
        rows = self.counts.rows()
        check(rows)
        assert {row.key[:3] for row in rows} <= {("web", "api", "/")}
        return {row.leg: row for row in rows}


def test_first_attempts_count() -> None:
    """A retry or a failover that succeeds does not hide the failure of a version."""
    calls = Calls()
    for _ in range(100):
        calls.call(new=BAD)
    rows = calls.rows()
    assert rows[Leg.NEW].calls + rows[Leg.OLD].calls == len(calls.events) == 100
    assert rows[Leg.NEW].bad == rows[Leg.NEW].calls > 30
    assert rows[Leg.OLD].bad == 0
    assert from_wire(rows[Leg.OLD].latency).quantile_s(0.5) == pytest.approx(0.01, rel=0.05)


def test_results_of_a_version() -> None:
    """Each call is bad, a client error, or timed."""
    calls = Calls(share=100.0)
    for outcome in (OK, BAD, RESET, Outcome(status=404), Outcome(failure=Failure.TIMEOUT)):
        calls.call(new=outcome)
    row = calls.rows()[Leg.NEW]
    assert (row.calls, row.bad, row.client_errors, row.refused) == (5, 3, 1, 0)


def test_no_rows_without_a_rollout() -> None:
    """A splitter of a person costs nothing."""
    calls = Calls(share=None)
    assert calls.call() == "v2"
    assert calls.events == []


def test_version_without_instances_is_bad() -> None:
    """Its calls go to the other version, and count as bad for the one that was chosen."""
    calls = Calls(new=0)
    assert {calls.call() for _ in range(100)} == {"others"}
    rows = calls.rows()
    assert rows[Leg.NEW].bad == rows[Leg.NEW].calls > 30
    assert rows[Leg.NEW].refused == rows[Leg.OLD].bad == 0


def test_refusals_by_a_breaker_are_apart() -> None:
    """Once the breaker of a version is open, its calls are refused, not failed."""
    breaker = BreakerSettings(volume_min=5, open_s=30.0)
    calls = Calls(ServiceSettings(breaker=breaker, outlier=None, learn=None))
    for _ in range(200):
        calls.call(new=BAD)
    rows = calls.rows()
    assert rows[Leg.NEW].bad == rows[Leg.NEW].calls
    assert 0 < rows[Leg.NEW].refused < rows[Leg.NEW].bad
    assert rows[Leg.OLD].bad == 0


def test_an_undone_version_only_gets_calls_that_the_others_can_not_take() -> None:
    """`rollout undo` says so."""
    calls = Calls(ServiceSettings(learn=None), undone=True)
    assert {calls.call() for _ in range(200)} == {"others"}
    for _ in range(20):
        calls.call(old=Outcome(failure=Failure.CONNECT))
    assert calls.call() == "v2"
    later_s = 1.0 + BreakerSettings().open_s_max
    assert {calls.call(now_s=later_s) for _ in range(200)} == {"others"}


def test_breakers_of_instances_refuse_too() -> None:
    """With one open for each instance, the version takes no call either."""
    breaker = BreakerSettings(volume_min=5, open_s=30.0)
    calls = Calls(ServiceSettings(breaker=None, instance_breaker=breaker, outlier=None, learn=None))
    for _ in range(200):
        calls.call(new=BAD)
    assert 0 < calls.rows()[Leg.NEW].refused < calls.rows()[Leg.NEW].bad


def test_full_bulkhead_is_bad() -> None:
    """A version that is too slow for its calls can't take further ones."""
    settings = ServiceSettings(
        breaker=None,
        outlier=None,
        learn=None,
        bulkhead=BulkheadSettings(concurrent_max=1, queue_max=0),
    )
    calls = Calls(settings, share=100.0)
    first = calls.mesh.begin("api", GET, 1.0)
    assert isinstance(calls.mesh.begin("api", GET, 1.0).step, Refusal)
    first.abandon(3.0)
    row = calls.rows()[Leg.NEW]
    assert (row.calls, row.bad, row.refused) == (2, 1, 0)
    assert from_wire(row.latency).max_s == 2.0  # the caller left after this time


def test_what_is_no_result_of_a_version_does_not_count() -> None:
    """A call that was refused by a rate limit, and the call of a fallback."""
    limited = ServiceSettings(
        breaker=None,
        outlier=None,
        learn=None,
        rate_limit=RateLimitSettings(rate=Rate(per_s=1.0, burst=1)),
        fallback=FallbackSettings(steps=(OtherService(service="spare"),)),
    )
    calls = Calls(limited, share=100.0)
    assert calls.call(new=BAD) == "spare"
    assert isinstance(calls.mesh.begin("api", GET, 1.0).step, Refusal)
    assert len(calls.events) == 1


def test_largest_routes_have_their_own_rows() -> None:
    """The others are added up, and no call is lost."""
    counts = LegCounts()
    for at in range(ROUTES_MAX + 10):
        counts.merge([old(100 + at, route=f"/{at}"), new(1, route=f"/{at}")])
    again = LegCounts()
    again.merge(counts.rows())
    rows = again.rows()
    check(rows)
    assert len(rows) == 2 * (ROUTES_MAX + 1)
    assert sum(row.calls for row in rows) == sum(range(100, 130)) + 30
    assert {row.calls for row in rows if row.route == "*"} == {sum(range(100, 110)), 10}


def test_flood_of_names_is_bounded() -> None:
    """The report stays valid, whatever proxies send."""
    counts = LegCounts()
    counts.merge(old(1, caller=f"caller-{at}") for at in range(COUNTED_MAX + 5))
    assert len(counts.rows()) == COUNTED_MAX
    counts.count(VersionCalled("api", "/" + "x" * 300, "web", Leg.NEW, OK))
    check(counts.rows())


def test_greatest_numbers_are_bounded() -> None:
    """Numbers that no proxy can have counted don't make the report of the agent invalid."""
    counts = LegCounts()
    for _ in range(2):
        counts.merge([old(COUNT_MAX), old(COUNT_MAX, bad=7), new(3)])
        counts.merge(old(COUNT_MAX // 30, route=f"/{at}") for at in range(80))
    rows = counts.rows()
    check(rows)
    assert {row.key: row.calls for row in rows}["web", "api", "/", Leg.NEW] == 6
