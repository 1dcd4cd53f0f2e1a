"""An agent takes definition files of Consul, and makes the same services and checks of them."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.compat.compare import differences
from tests.compat.files import DEFINITIONS, ENTRIES
from tests.compat.requests import get, put
from tests.compat.reset import KINDS
from tests.compat.sides import HTTP_PORT, RAFTREG, Side
from tests.support.tools import find


@pytest.mark.parametrize("name", DEFINITIONS)
def test_definition_files_mean_the_same(sides: tuple[Side, Side], name: str) -> None:
    """Read at a reload, as both sides do it."""
    for side in sides:
        text = DEFINITIONS[name].replace("{host}", side.host)
        (side.definitions / name).write_text(text)
    reload = put("/v1/agent/reload")
    for request in (reload, get("/v1/agent/services"), get("/v1/agent/checks")):
        answers = tuple(side.request(*request.sent({})) for side in sides)
        assert answers[0].status == 200, answers[0]
        assert not list(differences(sides, request, (answers[0], answers[1])))


def test_entry_files_mean_the_same(sides: tuple[Side, Side], tmp_path: Path) -> None:
    """Written by each side's own command; `consul config write` takes one file at a time."""
    for name, text in ENTRIES.items():
        (tmp_path / name).write_text(text)
        _run(sides[0], find("consul"), "config", "write", str(tmp_path / name))
    _run(sides[1], RAFTREG, "config", "write", str(tmp_path))
    for kind in KINDS:
        request = get(f"/v1/config/{kind}")
        answers = tuple(side.request(*request.sent({})) for side in sides)
        assert not list(differences(sides, request, (answers[0], answers[1])))


def _run(side: Side, *command: str) -> None:
    address = {"CONSUL_HTTP_ADDR": f"{side.host}:{HTTP_PORT}", "CHECKPOINT_DISABLE": "1"}
    done = subprocess.run(
        command, env=os.environ | address, timeout=30, check=False, capture_output=True, text=True
    )
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
