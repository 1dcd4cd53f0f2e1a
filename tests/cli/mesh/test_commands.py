"""`raftreg mesh`: what it draws, and that it finds its figures in a running registry."""

import json
import os
import pty
import signal
import subprocess
import urllib.request
from random import Random
from typing import Any

import msgspec
import pytest

from raftreg.core.config.entries.mesh_settings import BreakerSettings, LearnSettings
from raftreg.core.config.entries.settings import MeshConfigError
from raftreg.errors import InvalidRequest
from raftreg.mesh.events import AttemptEnded
from raftreg.mesh.resilience.breaker import State
from raftreg.mesh.resilience.breaker_trial import run_trial
from raftreg.mesh.resilience.retry_planner import RetryPlanner
from raftreg.mesh.settings import DEFAULTS
from raftreg.mesh.stats.call_statistics import CallStatistics
from raftreg.mesh.stats.instance_calls import InstanceCalls
from raftreg_cli.mesh import breaker_report, breakers, retries, top
from raftreg_cli.mesh.breaker import Failing, breaker_settings
from raftreg_cli.mesh.proxies import state
from raftreg_cli.mesh.text import bar, duration, heights, percent
from raftreg_cli.output import plain_lines
from tests.cli.config.test_commands import Raftreg
from tests.cli.conftest import Dev, command_line
from tests.mesh.report_stand import BAD, OK, Proxy, breaker
from tests.mesh.rollout.leg_rows import new, old

FAILING = Failing(
    errors=0.9,
    hangs=0.0,
    latency_ms=50,
    slow_ms=0,
    calls_per_s=50,
    timeout_ms=1000,
    before_s=10,
    for_s=20,
    after_s=60,
)


@pytest.mark.parametrize(
    ("shown", "text"),
    [
        (duration(0.0123), "0.0123 ms"),
        (duration(12.34), "12.3 ms"),
        (duration(250.4), "250 ms"),
        (duration(1250), "1.25 s"),
        (duration(142_000), "142 s"),
        (duration(1_200_000), "20 min"),
        (percent(0), "0 %"),
        (percent(0.0001), "<0.1 %"),
        (percent(0.125), "12.5 %"),
        (percent(0.99999), ">99.9 %"),
        (percent(1), "100 %"),
        (bar(0.5, 4), "██"),
        (heights([0, 0.001, 1]), " ▁█"),
    ],
)
def test_numbers_are_written_for_people(shown: str, text: str) -> None:
    """Short, with a unit, and without a lie at the ends."""
    assert shown == text


def test_traffic_is_a_table() -> None:
    """It has a row for each pair of services, or for each route and status class."""
    memory = CallStatistics(0.0)
    memory.take(Proxy().report({"api": [OK, BAD]}), 1.0)
    traffic = memory.traffic(2.0)
    head, row = plain_lines(top.table(traffic))
    assert head.split()[:3] == ["CALLER", "SERVICE", "CALLS/S"]
    assert row.split()[:5] == ["web", "api", "0.4", "50", "%"]
    assert len(list(plain_lines(top.table(traffic, routes=True)))) == 3
    assert top.chosen(traffic, "other") == {"Edges": [], "Rows": [], "Legs": [], "Instances": []}
    traffic["Edges"][0]["Source"] = ""
    traffic["Edges"][0]["Destination"] = "a\x1b[2J"
    line = list(plain_lines(top.table(traffic)))[1]
    assert line.startswith("(unknown)")
    assert "\x1b" not in line


def test_versions_in_a_rollout_are_a_table() -> None:
    """The table has a row for each version."""
    memory = CallStatistics(0.0)
    rows = (old(90, bad=9), new(10, client_errors=5, duration_s=0.2))
    memory.take(msgspec.structs.replace(Proxy().report({"api": [OK]}), legs=rows), 1.0)
    _, *lines = plain_lines(top.leg_table(top.chosen(memory.traffic(2.0), "api")))
    assert [line.split()[:10] for line in lines] == [
        ["web", "api", "/", "new", "2", "0", "%", "50", "%", "191"],
        ["web", "api", "/", "old", "18", "10", "%", "0", "%", "10"],
    ]


def test_calls_by_instance_are_a_table() -> None:
    """With the target that a split has chosen."""
    memory, calls = CallStatistics(0.0), InstanceCalls(10)
    calls.count(AttemptEnded("api", "v2.api.default.default.dc1", "n1/a", BAD))
    memory.take(msgspec.structs.replace(Proxy().report(), instances=calls.rows()), 1.0)
    (row,) = top.instance_table(top.chosen(memory.traffic(2.0), "api")).rows
    assert row == ("api", "v2.api", "n1/a", "0.2", "100 %", "500 ms")
    assert top.instance_table({"Edges": [], "Rows": []}).rows == ()


def test_breakers_are_a_table() -> None:
    """The table has the breakers that need attention; `--all` adds the others."""
    memory = CallStatistics(0.0)
    assert "No proxy" in breakers.table(memory.breakers(0.0, 0.0)).empty
    memory.take(Proxy("a").report(breakers=[breaker(), breaker(service="db")]), 1.0, "n1")
    calm = breakers.table(memory.breakers(2.0, 2.0))
    assert (calm.rows, calm.empty.startswith("No problem: 2 closed breakers")) == ((), True)
    failing = breaker(State.OPEN, waiting=3, ejected=12, ejected_keys=("n3/api",), instances=20)
    spare = breaker(in_flight=100, target="v2.spare.default.default.dc1")
    memory.take(Proxy("b").report(breakers=[failing, spare, breaker()]), 3.0, "n2")
    found = memory.breakers(4.0, 4.0)
    first, second = breakers.table(found).rows
    assert first[:4] == ("open", "web", "n2", "api")
    assert first[5:] == ("0 of 100, 3 waiting", "12 of 20: n3/api, 11 more")
    assert second[3] == "api (v2.spare)"
    assert len(breakers.table(found, everything=True).rows) == 5
    assert len(breakers.chosen(found, "db")["Rows"]) == 1


def test_learned_delays_are_shown_beside_the_default() -> None:
    """The curve marks the times of retries. Without data the text says so."""
    learned = RetryPlanner(LearnSettings(failures_min=10))
    empty = "\n".join(retries.picture(learned.statistics("api", DEFAULTS.retry.backoff)))
    assert "no delays were learned" in empty
    learned.turn(0.0)
    for _ in range(5):
        learned.observe(0.2, 0.4)
    few = "\n".join(retries.picture(learned.statistics("api", DEFAULTS.retry.backoff)))
    assert "10 recent failures are needed, there were 5" in few
    for _ in range(20):
        learned.observe(0.2, 0.4)
    learned.turn(20.0)
    drawn = "\n".join(retries.picture(learned.statistics("api", DEFAULTS.retry.backoff)))
    assert "<- retry 1" in drawn
    assert "learned" in drawn
    assert "default" in drawn


def test_a_trial_is_drawn_with_its_reasons() -> None:
    """The output has the causes of each transition; without any it describes the thresholds."""
    ran = run_trial(FAILING.plan(), BreakerSettings(), Random(1), Random(2))
    drawn = "\n".join(breaker_report.as_text("api", ran, BreakerSettings()))
    assert "too many calls failed in a row" in drawn
    assert "the trial calls succeeded" in drawn
    assert json.dumps(breaker_report.as_json(ran))
    never = BreakerSettings(consecutive_failures_max=0, error_rate_max=1.0)
    ran = run_trial(FAILING.plan(), never, Random(1), Random(2))
    assert "The breaker never opened." in "\n".join(breaker_report.as_text("api", ran, never))


def test_a_trial_uses_the_present_settings_with_changes() -> None:
    """A group in the service's settings replaces that in the defaults, as for proxies."""
    blocks: list[dict[str, Any]] = [
        {"Breaker": {"VolumeMin": 7}},
        {"Breaker": {"ErrorRateMax": 0.2}},
    ]
    found = breaker_settings(blocks, "Breaker", ["Open=10s"])
    assert found == BreakerSettings(error_rate_max=0.2, open_s=10.0)
    assert breaker_settings([{"Breaker": {"Enabled": False}}], "Breaker", []) is None
    assert breaker_settings([], "InstanceBreaker", []) is None
    assert breaker_settings([], "InstanceBreaker", ["VolumeMin=5"]) is not None
    with pytest.raises(InvalidRequest, match="FIELD=VALUE"):
        breaker_settings([], "Breaker", ["ErrorRateMax"])
    with pytest.raises(MeshConfigError, match="ErrorRateMax"):
        breaker_settings([], "Breaker", ["ErrorRateMax=7"])


@pytest.mark.parametrize(
    ("told", "text"),
    [
        ({"Revision": "b", "Refused": "", "Error": ""}, "in sync"),
        ({"Revision": "a", "Refused": "", "Error": ""}, "updating"),
        ({"Revision": "a", "Refused": "b", "Error": "why"}, "refused b: why"),
        ({"Revision": "b", "Refused": "a", "Error": "why"}, "in sync"),
    ],
)
def test_the_state_of_a_proxy(told: dict[str, str], text: str) -> None:
    """It follows from the revision that the proxy was offered last."""
    assert state({"Offered": "b", **told}) == text


def test_commands_show_the_data_of_an_agent(raftreg: Raftreg, dev: Dev) -> None:
    """Without data they say what to do next."""
    told = Proxy("cli").report({"cli-api": [OK, BAD]}).encode()
    request = urllib.request.Request(
        f"http://{dev.http}/v1/agent/mesh/report", data=told, method="POST"
    )
    with urllib.request.urlopen(request) as answer:
        assert json.load(answer) == {"Plans": {}}
    known = b""
    while b"cli-api" not in known:  # the agent hands it on within seconds
        with urllib.request.urlopen(f"http://{dev.http}/v1/mesh/traffic") as answer:
            known = answer.read()
    assert "cli-api" in raftreg("mesh", "top", "--service", "cli-api").out
    paths = raftreg("mesh", "top", "--service", "cli-api", "--paths").err
    assert "No path had" in paths
    assert "Envoy" in paths
    assert raftreg("mesh", "top", "--paths").code == 2
    assert "no delays were learned" in raftreg("mesh", "retries", "cli-api").out
    assert "No proxy reports breakers" in raftreg("mesh", "breakers").err
    assert "This agent has no proxies" in raftreg("mesh", "proxies").err
    assert raftreg("services", "register", "--name", "cli-api", "--port", "1").code == 0
    (line,) = [each for each in raftreg("mesh", "sidecars").out.splitlines() if "cli-api" in each]
    assert line.split() == ["cli-api", "0", "1", "-"]
    assert raftreg("services", "deregister", "cli-api").code == 0
    assert "These are the default" in raftreg("mesh", "breaker", "test", "cli-api").out


def test_the_live_table_goes_on_until_it_is_interrupted(dev: Dev) -> None:
    """On a terminal; Ctrl-C gives the screen back."""
    terminal, inner = pty.openpty()
    live = subprocess.Popen(
        command_line("mesh", "top"),
        stdin=inner,
        stdout=inner,
        stderr=inner,
        env={**dev.environment(), "TERM": "xterm", "COLUMNS": "100", "LINES": "20"},
        start_new_session=True,
    )
    out = b""
    while b"Ctrl-C to exit" not in out:
        out += os.read(terminal, 65_536)
    live.send_signal(signal.SIGINT)
    while b"\x1b[?1049l" not in out:
        out += os.read(terminal, 65_536)
    assert live.wait() == 130
    os.close(terminal)
    os.close(inner)
