"""The rules for mesh calls between datacenters, on histories that are written by hand."""

import pytest

from jepsen_like.checkers.datacenters import check_datacenters
from tests.jepsen.script import Script

CALL = {"call": 7, "answer": 10}
SERVED = {"call": 7, "by": "api@a0", "bytes": 10, "intact": True}
DENIED = {"denied": True}


def anomalies(key, result, fault=None, *, is_last=False):
    """Check a history with one call of interest; the result None stands for an error."""
    script = Script()
    script.ok("converge", node="n1")
    if fault:
        script.nemesis(f"start-{fault}")
    call = script.begin("call", CALL, key, "caller@a1")
    _ = call.ok(result) if result else call.fail()
    if not is_last:
        script.ok("call", CALL, SERVED if key == "allowed" else DENIED, key=key, node="caller@a1")
    return [each.kind for each in check_datacenters(script.events, prompt_s=3).anomalies]


@pytest.mark.parametrize("fault", [None, "wan-cut", "east-kill", "kill-leader"])
@pytest.mark.parametrize(
    ("key", "result", "expected"),
    [
        ("allowed", SERVED, []),
        ("denied", DENIED, []),
        ("denied", SERVED, ["forbidden-call"]),
        ("allowed", DENIED, ["wrong-response"]),
        ("allowed", SERVED | {"call": 6}, ["wrong-response"]),
        ("allowed", SERVED | {"bytes": 9}, ["wrong-response"]),
        ("allowed", SERVED | {"intact": False}, ["wrong-response"]),
    ],
)
def test_no_fault_excuses_a_wrong_response(key, result, expected, fault):
    assert anomalies(key, result, fault) == expected


@pytest.mark.parametrize(
    ("fault", "expected"),
    [(None, ["call-fails"]), ("wan-cut", ["call-fails"]), ("east-kill", []), ("kill-agent", [])],
)
def test_a_call_needs_no_link_between_the_servers(fault, expected):
    assert anomalies("allowed", None, fault) == expected


def test_the_last_call_of_a_caller_must_get_a_response():
    assert anomalies("allowed", None, "east-kill", is_last=True) == ["no-convergence"]
