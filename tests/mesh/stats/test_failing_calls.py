"""Calls that keep failing are listed with their cause; short or rare failures are not."""

import re
from random import Random

import pytest
from msgspec.structs import replace

from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.state import State
from raftreg.mesh.stats import failing_calls as records
from raftreg.mesh.stats.call_statistics import CallStatistics
from raftreg.mesh.stats.causes import CauseCounts, CauseRow
from raftreg.mesh.stats.own_rows import own_rows
from raftreg.mesh.stats.report import ReportBuffer, decode_report
from raftreg.mesh.steps import Done, Send, Wait
from raftreg.mesh.types import Call, Cause, Failure, Outcome, Reason
from raftreg.model import ConfigEntry, Node, ServiceInstance
from raftreg.runtime.steps import at_once
from raftreg.server.mesh.call_problems import failing_calls
from tests.dataplane.mesh_stand import OK, Stand
from tests.mesh.report_stand import Proxy

ERROR = Outcome(status=500)
REFUSED = Outcome(failure=Failure.CONNECT)
LATE = Outcome(failure=Failure.TIMEOUT)


class Fleet:
    """Proxies with default settings that call "api" on n1 and n2, and the leader's statistics."""

    def __init__(self, *callers):
        self.state, self.statistics, self.now_s = State(), CallStatistics(0.0), 0.0
        self.state.catalog.load(
            [Node(name=f"n{n}", address=f"10.0.0.{n}") for n in (1, 2)],
            [ServiceInstance(node=f"n{n}", id="api", name="api", port=80) for n in (1, 2)],
            [],
        )
        self.proxies = {each: (Stand(), ReportBuffer(each, 0.0)) for each in callers or ["web@a"]}

    def run(self, seconds, respond, calls=1):
        """Make calls every 2 s; `respond` gets caller and instance. Return the problems."""
        for _ in range(seconds // 2):
            self.now_s += 2
            for name, (stand, unsent) in self.proxies.items():
                caller, host = name.split("@")
                stand.clock.advance(2)
                stand.engine.sweep()
                for _ in range(calls):
                    self._call(stand, name, respond)
                window = stand.telemetry.take()
                unsent.add(window.traffic, (), (), window.instances)
                unsent.causes.merge(replace(row, caller=caller) for row in window.causes)
                report = unsent.report(self.now_s, (), breakers=window.breakers)
                self.statistics.take(decode_report(report.encode()), self.now_s, host)
        failing = self.statistics.failing.present(self.now_s)
        return list(filter(None, failing_calls(failing, self.state, 0.0)))

    def _call(self, stand, name, respond):
        now_s, call = stand.engine.now_s(), Call(method="POST", source=name.split("@")[0])
        machine = stand.engine.outbound.begin("api", call, now_s)
        while isinstance(step := machine.step, Send | Wait):
            if isinstance(step, Wait):
                machine.resume(now_s := step.until_s)
            elif outcome := respond(name, step.instance.key):
                machine.finished(outcome, now_s)
            else:
                machine.abandon(now_s)
                return
        if isinstance(step, Done):
            machine.close(now_s)


@pytest.mark.parametrize("calls", [1, 40])
@pytest.mark.parametrize(
    ("outcome", "words"),
    [
        (ERROR, "responds with status 5xx"),
        (REFUSED, "can't connect to 10.0.0."),
        (LATE, "Its timeout is 15s"),
        (None, "Callers give up before api on n"),
        (replace(REFUSED, cause=Cause.REFUSED), "are refused at 10.0.0."),
        (replace(REFUSED, cause=Cause.UNANSWERED), "get no answer from 10.0.0."),
        (Outcome(failure=Failure.RESET), "closed without a response"),
        (replace(REFUSED, cause=Cause.TLS), "TLS handshake"),
        (Outcome(status=429, blocked=Reason.RATE_LIMIT), "rate limit"),
        (Outcome(status=403, blocked=Reason.DENIED), "intention"),
    ],
)
def test_a_lasting_failure_is_listed_with_its_cause_until_it_ends(outcome, words, calls):
    fleet = Fleet()
    assert fleet.run(10, lambda *_: OK, calls) == []
    assert fleet.run(16, lambda *_: outcome, calls) == []
    (problem,) = fleet.run(6, lambda *_: outcome, calls)
    assert (problem.code, problem.subject) == ("calls_failing", "service api")
    assert problem.fact.startswith("Most calls to api fail.")
    assert words in str(problem)
    assert fleet.run(40, lambda *_: OK, calls) == []


def test_an_open_breaker_does_not_hide_the_cause_and_silence_ends_the_problem():
    fleet = Fleet()
    (problem,) = fleet.run(90, lambda *_: Outcome(status=503), 30)
    assert problem.fact.endswith("5xx. So its circuit breaker is open.")
    assert fleet.statistics.failing.present(fleet.now_s + 25) == []


def test_a_new_leader_learns_the_cause_behind_an_open_breaker():
    fleet, broken = Fleet(), replace(REFUSED, cause=Cause.TLS)
    fleet.run(200, lambda *_: broken, 30)
    for _ in range(3):  # the breaker stays open for longer than a problem needs to begin
        fleet.statistics = CallStatistics(fleet.now_s)
        (problem,) = fleet.run(22, lambda *_: broken, 30)
        assert "TLS handshake" in problem.fact


def test_a_cause_is_repeated_only_while_the_breaker_is_open():
    counts = CauseCounts()
    counts.count("api", "n1/api", Cause.TLS, 5)
    counts.count("api", "n2/api", Cause.RESET)
    counts.take()
    for _ in range(2):
        counts.count("api", "", Cause.BREAKER)
        assert counts.take()[1:] == (CauseRow("", "api", "n1/api", "tls", 0),)
    assert counts.take() == ()
    counts.count("api", "", Cause.BREAKER)
    assert len(counts.take()) == 1


@pytest.mark.parametrize(("bad", "named"), [("shop@c", "shop"), ("web@c", "web on c")])
@pytest.mark.parametrize("outcome", [ERROR, REFUSED])
def test_one_failing_caller_is_named_and_only_warns_if_its_requests_may_be_bad(bad, named, outcome):
    fleet = Fleet("web@a", "web@b", "web@d", "web@e", bad)
    (problem,) = fleet.run(24, lambda caller, _: outcome if caller == bad else OK)
    assert problem.warning == (outcome is ERROR)
    assert problem.fact.startswith(f"Most calls from {named} to api fail.")
    assert ("service", named.split()[0]) in problem.reads


def test_an_unreachable_instance_is_named_although_retries_hide_it():
    fleet = Fleet()
    (problem,) = fleet.run(40, lambda _, key: REFUSED if key == "n2/api" else OK, 20)
    assert "an instance of api on n2 fail. Callers can't connect to 10.0.0.2:80" in problem.fact
    assert (problem.remedy, problem.warning) == ("Run `raftreg why api`.", False)
    assert problem.about == ("host n2",)
    assert problem.reads == (("node", "n2"), ("service", "api"))
    assert [each.warning for each in fleet.run(30, lambda *_: OK, 20)] == [True]
    assert fleet.run(40, lambda *_: OK, 20) == []


@pytest.mark.parametrize("calls", [1, 20])
def test_restarts_bad_requests_and_rare_errors_are_no_problem(calls):
    fleet, rng = Fleet(), Random(1)
    for rounds, respond in (
        (5, lambda _, key: REFUSED if key == "n1/api" else OK),
        (20, lambda *_: OK),
        (5, lambda _, key: REFUSED if key == "n2/api" else OK),
        (20, lambda *_: Outcome(status=400)),
        (100, lambda *_: ERROR if rng.random() < 0.1 else OK),
    ):
        assert not any(fleet.run(2, respond, calls) for _ in range(rounds))


@pytest.mark.parametrize(
    ("kind", "body", "words"),
    [
        ("service-resolver", {"RequestTimeout": "5ms"}, "RequestTimeout 5ms"),
        ("service-router", {"Routes": [{"Destination": {"RequestTimeout": "7ms"}}]}, "7ms"),
        ("service-defaults", {"Raftreg": {"Timeouts": {"Request": "9ms"}}}, "Timeouts.Request 9ms"),
    ],
)
def test_a_configured_timeout_is_named(kind, body, words):
    fleet = Fleet()
    fleet.state.config = ConfigTable([ConfigEntry(kind=kind, name="api", body=body)])
    (problem,) = fleet.run(22, lambda *_: LATE)
    assert words in problem.fact
    assert f"`raftreg config read {kind} api`" in problem.remedy


@pytest.mark.parametrize("cause", Cause)
def test_each_cause_has_a_text_without_a_guess(cause):
    (problem,) = Fleet().run(24, lambda *_: replace(REFUSED, cause=cause))
    assert not re.search(r"firewall|probably|, or |\{", str(problem))


def test_the_rate_limit_that_was_hit_is_named():
    fleet, body = Fleet(), {"Raftreg": {"RateLimit": {"Rate": {"PerSecond": 5}}}}
    fleet.state.config = ConfigTable([ConfigEntry(kind="proxy-defaults", name="global", body=body)])
    (problem,) = fleet.run(24, lambda *_: Outcome(status=429, blocked=Reason.RATE_LIMIT))
    assert 'RateLimit.Rate {"PerSecond":5} in proxy-defaults' in problem.fact
    assert "`raftreg config read proxy-defaults global`" in problem.remedy


def test_made_up_names_use_bounded_memory(monkeypatch):
    monkeypatch.setattr(records, "RECORDS_MAX", 20)
    found = records.FailingCalls()
    found.add(Proxy().report({f"s{n}": [ERROR] for n in range(100)}), "a", 0.0, 2.0)
    assert len(found._records) == 20
    found.add(Proxy().report(), "a", 30.0, 2.0)
    assert not found._records


def test_an_agent_reports_no_causes_for_other_hosts_services():
    own, other = (CauseRow(caller, "api", "", "tls", 1) for caller in ("web", "shop"))
    report, state = replace(Proxy().report(), causes=(own, other)), State()
    assert at_once(own_rows(report, "web".__eq__, state.catalog, state.config)).causes == (own,)


def test_a_failing_handshake_with_an_outside_service_does_not_blame_the_mesh():
    fleet = Fleet()
    body = {"Services": [{"Name": "api", "SNI": "api.example", "CAFile": "/etc/ca.pem"}]}
    key = "terminating-gateway", "external"
    fleet.state.config[key] = ConfigEntry(kind=key[0], name=key[1], body=body)
    (found,) = fleet.run(30, lambda *_: replace(REFUSED, cause=Cause.TLS))
    assert "verify the name api.example against /etc/ca.pem" in found.fact
    assert "sidecar" not in str(found)
    assert "doctor" not in str(found)


@pytest.mark.parametrize("calls", [1, 40])
@pytest.mark.parametrize(("before", "share", "found"), [(200, 1, 1), (404, 1, 0), (200, 0.5, 0)])
def test_4xx_is_a_symptom_if_nearly_all_calls_get_it_after_successes(calls, before, share, found):
    fleet, rng = Fleet(), Random(1)
    fleet.run(30, lambda *_: Outcome(status=before), calls)
    fleet.run(30, lambda *_: Outcome(status=404) if rng.random() < share else OK, calls)
    assert fleet.statistics.rejected.present(fleet.now_s) == ["api"] * found
    fleet.run(4, lambda *_: OK, calls)
    assert fleet.statistics.rejected.present(fleet.now_s) == []
