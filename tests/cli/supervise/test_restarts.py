"""Whether a process is started again after the end of its program."""

import os
from pathlib import Path

import pytest

from raftreg_cli.supervise import restarts

UNIT = {"MainPID": "7", "Restart": "on-failure"}


@pytest.mark.parametrize(
    ("cgroup", "unit"),
    [
        ("0::/system.slice/web.service\n", "web.service"),
        ("0::/system.slice/system-web.slice/web@a.service\n", "web@a.service"),
        ("5:cpu:/x\n1:name=systemd:/system.slice/web.service\n0::/\n", "web.service"),
        ("0::/user.slice/user-1.slice/user@1.service/app.slice/web.service\n", ""),
        ("0::/system.slice/docker-1.scope\n", ""),
        ("0::/\n", ""),
    ],
)
def test_the_unit_of_a_process(cgroup: str, unit: str) -> None:
    """Only services of the system's manager are found."""
    assert restarts.unit_of(cgroup) == unit


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, True),
        ({"Restart": "always", "SuccessExitStatus": "137"}, True),
        ({"Restart": "no"}, False),
        ({"Restart": "on-abnormal"}, False),
        ({"MainPID": "8"}, False),
        ({"SuccessExitStatus": "143 137"}, False),
        ({"RestartPreventExitStatus": "137"}, False),
    ],
)
def test_a_unit_restarts_after_a_killed_program(change: dict[str, str], expected: bool) -> None:
    """`raftreg run` exits with 137 then, which is a failure and not a signal."""
    assert restarts.restarts({**UNIT, **change}, 7) is expected


async def test_systemd_is_asked(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """A `systemctl` that knows this process as the main one is believed; without one: no."""
    cgroup = tmp_path / "cgroup"
    cgroup.write_text("0::/system.slice/web.service\n")
    monkeypatch.setattr(restarts, "_CGROUP", cgroup)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert not await restarts.is_restarted()
    command = tmp_path / "systemctl"
    command.write_text(
        f'#!/bin/sh\n[ "$4" = web.service ] && echo "MainPID={os.getpid()}\nRestart=always"\n'
    )
    command.chmod(0o755)
    assert await restarts.is_restarted()
