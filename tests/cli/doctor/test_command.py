"""`raftreg doctor` against a running registry."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from raftreg_cli.doctor import collect
from raftreg_cli.doctor.facts import Answer, NameLookup
from tests.cli.conftest import Dev, Ran


@pytest.fixture(autouse=True)
def no_resolver(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, int]]:
    """Replaces questions to DNS servers, and returns the list of the DNS ports that were named."""
    asked = []

    async def look_up(address: str, port: int, domain: str) -> NameLookup:
        asked.append((address, port))
        name = f"consul.service.{domain}"
        return NameLookup(name=name, port=port, by_port=Answer.FOUND, by_resolver=Answer.FOUND)

    monkeypatch.setattr(collect.host, "look_up", look_up)
    return asked


def _json(ran: Ran) -> dict[str, Any]:
    found = ran.json()
    assert isinstance(found, dict)
    return found


def test_a_running_server_is_checked_without_its_settings(
    raftreg_here: Callable[..., Ran], dev: Dev, no_resolver: list[tuple[str, int]]
) -> None:
    """The output names the option that adds the other checks."""
    ran = raftreg_here("doctor", "--json")
    found = _json(ran)
    assert ran.code == 0, ran.out
    assert found["ok"]
    assert found["node"] == "dev-1"
    assert [each["check"] for each in found["findings"]] == ["servers-number"]
    assert {"api-access", "disk-space", "data-files", "open-files"} <= set(found["passed"])
    assert "api-tls" in found["skipped"]
    assert "keeps no data" in found["skipped"]["disk-kind"]  # /tmp is in memory on many systems
    assert "--config" in found["skipped"]["settings"]
    assert no_resolver == [(dev.address, 8600)]
    text = raftreg_here("doctor").out
    assert text.startswith("Server dev-1: 1 warning\n")
    assert "Not checked:" in text


def test_files_are_checked_while_nothing_runs(
    raftreg_here: Callable[..., Ran], tmp_path: Path
) -> None:
    """Exit code 1 says that there is a problem."""
    file = tmp_path / "server.toml"
    file.write_text(f'data_dir = "{tmp_path}"\nbind = "10.0.0.1"\nbootstrap_expect = 3')
    ran = raftreg_here("doctor", "--json", "--config", str(file), "--http-addr", "127.0.0.1:1")
    found = _json(ran)
    assert ran.code == 1
    assert "raft-access" in [each["check"] for each in found["findings"]]
    assert "can't connect to 127.0.0.1:1" in found["skipped"]["servers-alive"]


def test_findings_about_services_are_warnings(raftreg_here: Callable[..., Ran], dev: Dev) -> None:
    """They leave the exit code at 0, and each has the command or the step that ends it."""
    assert raftreg_here("services", "register", "--name", "lonely").code == 0
    ran = raftreg_here("doctor", "--services", "--json")
    found = _json(ran)
    assert ran.code == 0, ran.out
    assert {"no-checks", "one-instance"} <= {each["check"] for each in found["findings"]}
    assert set(found["skipped"]) == {"long-critical", "old-key"}
    text = raftreg_here("doctor", "--services", "lonely").out
    assert text.startswith("2 warnings\n")
    assert "raftreg services register FILE" in text
    ran = raftreg_here("doctor", "--services", "other")
    assert (ran.code, "no service 'other' is registered" in ran.out) == (1, True)
    assert "Passed" not in ran.out
