"""The reporter: what happened is told once, also after the agent was away, and plans are taken."""

import json as plain_json
from random import Random
from typing import Any

import msgspec
import pytest

from raftreg.client.http import Response
from raftreg.dataplane.reporter import Reporter
from raftreg.errors import ConnectionLost, RaftregError, Unreachable
from raftreg.mesh.events import VersionCalled
from raftreg.mesh.resilience.breaker import State
from raftreg.mesh.resilience.retry_planner import Plan
from raftreg.mesh.rollout.legs import Leg
from raftreg.mesh.stats.report import STALE_S, MeshPlans, MeshReport, decode_report
from tests.dataplane.mesh_stand import BAD, OK, RESET, Stand

PLAN = Plan(delays_s=(0.2,), recovered_share=0.9, repeats_expected=1.0, wait_expected_s=0.2)


class Agent:
    """Fake agent client that stores reports, or fails."""

    def __init__(self) -> None:
        self.reports: list[MeshReport] = []
        self.error: RaftregError | None = None
        self.answer = MeshPlans(plans={"api": PLAN}).encode()

    async def ask(self, method: str, path: str, *, json: Any = None) -> Response:
        """Takes a report."""
        assert (method, path) == ("POST", "/v1/agent/mesh/report")
        if self.error is not None:
            raise self.error
        self.reports.append(decode_report(msgspec.json.encode(json)))
        return Response(status=200, headers={}, body=self.answer, address="")


def made() -> tuple[Stand, Agent, Reporter]:
    """A proxy whose agent listens."""
    stand, agent = Stand(), Agent()
    reporter = Reporter(
        agent,
        stand.telemetry,
        stand.clock,
        Random(1),
        service="web",
        admin="127.0.0.1:19000",
    )
    return stand, agent, reporter


async def test_what_happened_is_told_and_what_was_learned_is_taken() -> None:
    """Each window once, with who tells it."""
    stand, agent, reporter = made()
    stand.call(RESET, OK)
    assert await reporter.send()
    assert await reporter.send()
    first, second = agent.reports
    assert [row.count for row in first.traffic.rows] == [1]
    assert second.traffic.rows == ()
    assert first.recoveries.keys() == {"api"}
    assert (first.wanted, first.service, first.admin) == (("api",), "web", "127.0.0.1:19000")
    assert first.reporter == second.reporter
    assert first.traffic.sequence < second.traffic.sequence
    learner = stand.engine.outbound.upstreams["api"].learner
    assert learner is not None
    assert learner.plan is not None
    assert learner.plan.delays_s == PLAN.delays_s


async def test_the_last_calls_are_told_at_the_end() -> None:
    """If there were any."""
    stand, agent, reporter = made()
    await reporter.finish()
    assert agent.reports == []
    stand.call(OK)
    await reporter.finish()
    assert [row.count for row in agent.reports[-1].traffic.rows] == [1]


async def test_nothing_is_lost_or_told_twice_while_the_agent_is_away() -> None:
    """A report that certainly did not arrive is repeated, unless it is old."""
    stand, agent, reporter = made()
    stand.call(OK)
    stand.telemetry.outbound.tell(VersionCalled("api", "/", "web", Leg.NEW, OK))
    agent.error = Unreachable("down")
    assert not await reporter.send()
    stand.call(OK)
    stand.telemetry.outbound.tell(VersionCalled("api", "/", "web", Leg.NEW, OK))
    agent.error = None
    assert await reporter.send()
    assert [row.count for row in agent.reports[-1].traffic.rows] == [2]
    assert [row.calls for row in agent.reports[-1].legs] == [2]
    for error, passed_s in ((ConnectionLost("cut"), 1.0), (Unreachable("down"), 2 * STALE_S)):
        stand.call(OK)
        stand.clock.advance(passed_s)
        agent.error = error
        assert not await reporter.send()
        agent.error = None
        assert await reporter.send()
        assert agent.reports[-1].traffic.rows == ()


async def test_states_of_breakers_are_told() -> None:
    """An open breaker that awaits its next call counts as half-open; its age goes on."""
    stand, agent, reporter = made()
    assert await reporter.send()
    (row,) = agent.reports[-1].breakers
    assert (row.service, row.state, row.instances, row.in_flight) == ("api", State.CLOSED, 2, 0)
    (target,) = stand.engine.outbound.targets()
    while target.snapshot().breaker is State.CLOSED:
        stand.call(BAD, BAD, BAD, BAD, BAD)
    stand.clock.advance(0.1)
    assert await reporter.send()
    (row,) = agent.reports[-1].breakers
    assert row.state is State.OPEN
    assert row.ejected == len(row.ejected_keys)
    stand.clock.advance(3600.0)
    assert await reporter.send()
    (later,) = agent.reports[-1].breakers
    assert later.state is State.HALF_OPEN
    assert later.age_s - row.age_s == pytest.approx(3600.0)


async def test_an_answer_that_is_none_changes_nothing() -> None:
    """The calls go on by what was known."""
    stand, agent, reporter = made()
    assert await reporter.send()
    agent.answer = plain_json.dumps({"Plans": {"api": "soon"}}).encode()
    assert await reporter.send()
    learner = stand.engine.outbound.upstreams["api"].learner
    assert learner is not None
    assert learner.plan is not None
