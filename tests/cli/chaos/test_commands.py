"""`raftreg chaos` against a running registry."""

from collections.abc import Callable
from pathlib import Path

from raftreg_cli.chaos.text import headline, report_lines
from tests.cli.conftest import Ran

ATTEMPTS = 1000


def test_the_cluster_agrees_and_withdraws(raftreg_here: Callable[..., Ran]) -> None:
    """`on` may have an end and hours; `off` ends everything."""
    ran = raftreg_here("chaos", "on", "--for", "8h", "--hours", "Mon-Fri 09:00-15:00")
    assert ran.out.startswith("Experiments are on until 20")
    assert ran.out.endswith(", Mon-Fri 09:00-15:00 UTC.\n")
    assert raftreg_here("chaos", "on", "--hours", "always").code == 2
    assert raftreg_here("chaos", "off").out == "Experiments are off.\n"
    assert raftreg_here("chaos", "stop").out == "No experiment runs.\n"


def test_nothing_starts_without_agreements(raftreg_here: Callable[..., Ran]) -> None:
    """The host has agreed, as it runs `raftreg dev`. The others are named with their commands."""
    assert raftreg_here("services", "register", "--name", "victim", "--port", "80").code == 0
    for _ in range(ATTEMPTS):  # the first renewal of the host's lease tells that it has agreed
        ran = raftreg_here("chaos", "start", "victim", "maintenance", "--yes")
        assert ran.code == 3
        if "dev-1 has not agreed" not in ran.err:
            break
    assert "Raftreg.Chaos.Enabled in its service-defaults" in ran.err
    assert "the cluster has not agreed: `raftreg chaos on`" in ran.err
    assert "[chaos] of its agent's file" not in ran.err
    assert raftreg_here("chaos", "start", "nobody", "maintenance", "--yes").code == 4
    assert raftreg_here("chaos", "start", "victim", "delay", "soon", "--yes").code == 2
    assert raftreg_here("chaos", "list", "--json").json() == []
    assert raftreg_here("chaos", "report", "7").code == 4
    assert "there is no experiment yet" in raftreg_here("chaos", "report").err


def test_the_refusal_names_the_command_of_the_owner(
    raftreg_here: Callable[..., Ran], tmp_path: Path
) -> None:
    """It keeps the other fields of the service-defaults."""
    file = tmp_path / "defaults.json"
    file.write_text('{"Kind": "service-defaults", "Name": "owned", "Protocol": "http"}')
    assert raftreg_here("config", "write", str(file)).code == 0
    assert raftreg_here("services", "register", "--name", "owned", "--port", "80").code == 0
    start = ("chaos", "start", "owned", "maintenance", "--dry-run")
    assert "raftreg chaos allow owned" in raftreg_here(*start).err
    for service in ("owned", "without-defaults"):
        assert raftreg_here("chaos", "allow", service).code == 0
    assert "the owner" not in raftreg_here(*start).err
    assert raftreg_here("config", "read", "service-defaults", "owned").json()["Protocol"] == "http"


def test_a_report_tells_who_noticed_the_fault() -> None:
    """It begins with the verdict, and ends with the callers."""
    point = {"Calls": 100, "Errors": 0, "P99Ms": 80.0}
    found = {
        "Service": "api",
        "Instance": "api-2",
        "Fault": "delay",
        "Value": "300ms",
        "For": "1m0s",
        "State": "done",
        "Reason": "",
        "Began": "2026-01-01T00:00:00.000Z",
        "StepSeconds": 5,
        "Before": [point],
        "During": [point],
        "After": [point],
        "Hit": 230,
        "Callers": {"web": {"Calls": 12_600, "Errors": 12}},
    }
    first, *_, time, _, hit, last = report_lines(found)
    assert (time.split()[1::2], hit) == (["-5", "0", "5"], "The fault hit 230 calls.")
    assert first == "api, delay 300ms at api-2, 1m0s: passed"
    assert last == "web: 12 of 12,600 calls failed."


def test_a_headline_names_the_share_of_the_calls():
    found = {"Service": "api", "Instance": "a", "Fault": "errors", "Value": "503", "For": "10s"}
    found |= {"State": "done", "Reason": ""}
    assert "errors 503 for 0.01 % of the calls at a" in headline(found | {"Percent": 0.01})
    assert "errors 503 at a" in headline(found)
