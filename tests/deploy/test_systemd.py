"""The systemd units: systemd's own verdict on them, and what they must keep locked."""

import shutil
import subprocess
from collections import defaultdict
from pathlib import Path

import pytest

from raftreg_agent.process.ending import RESTART_SIGNAL
from tests.support.tools import find

DEPLOY = Path(__file__).parents[2] / "deploy"
UNITS = sorted((DEPLOY / "systemd").glob("*.service"))
#: The others run programs of users, whose needs are unknown.
OWN_UNITS = [unit for unit in UNITS if "$PROGRAM" not in unit.read_text()]
EDGE = DEPLOY / "systemd/raftreg-edge.service"
HOST_UNITS = Path("/usr/lib/systemd/system")

#: Directives of the units, for machines without systemd: a misspelt one is found there too.
KNOWN = {
    "Unit": "Description Wants After StartLimitIntervalSec",
    "Service": (
        "Type NotifyAccess User Group EnvironmentFile ExecStart ExecReload KillMode TimeoutStopSec "
        "TimeoutStartSec Restart RestartSec LimitNOFILE OOMScoreAdjust StateDirectory "
        "StateDirectoryMode UMask ProtectSystem ProtectHome PrivateTmp PrivateDevices "
        "CapabilityBoundingSet AmbientCapabilities NoNewPrivileges RestrictSUIDSGID "
        "RestrictNamespaces RestrictRealtime LockPersonality MemoryDenyWriteExecute RemoveIPC "
        "ProtectKernelTunables ProtectKernelModules ProtectKernelLogs ProtectControlGroups "
        "ProtectClock ProtectHostname ProtectProc RestrictAddressFamilies "
        "SystemCallArchitectures SystemCallFilter SystemCallErrorNumber ExecStartPre "
        "RestartKillSignal ExecStop FileDescriptorStoreMax Environment SuccessExitStatus"
    ),
    "Install": "WantedBy",
}


def directives(unit: Path) -> dict[str, dict[str, list[str]]]:
    """Reads a unit file: section, directive, values in order."""
    sections: dict[str, dict[str, list[str]]] = {}
    section: dict[str, list[str]] = {}
    for line in unit.read_text().splitlines():
        if line.startswith("["):
            section = sections.setdefault(line.strip("[]"), defaultdict(list))
        elif line and not line.startswith(("#", ";")):
            name, _, value = line.partition("=")
            section[name].append(value)
    return sections


def systemd_root(root: Path) -> Path:
    """A directory that looks like the root of a host with raftreg installed."""
    find("systemd-analyze")  # its package also has the units that ours refer to
    shutil.copytree(HOST_UNITS, root / "usr/lib/systemd/system", symlinks=True)
    for program in ("usr/local/bin/raftreg", "bin/kill", "bin/sh"):
        (root / program).parent.mkdir(parents=True, exist_ok=True)
        (root / program).write_text("#!/bin/sh\n")
        (root / program).chmod(0o755)
    installed = root / "etc/systemd/system"
    installed.mkdir(parents=True)
    for unit in UNITS:
        shutil.copy(unit, installed)
    return root


def analyze(*arguments: str) -> tuple[int, str]:
    """Runs systemd-analyze; gives its exit code and all it printed."""
    done = subprocess.run(
        [find("systemd-analyze"), *arguments],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


@pytest.mark.parametrize("unit", UNITS, ids=lambda unit: unit.stem)
def test_every_directive_is_known(unit: Path) -> None:
    """A misspelt directive, which systemd would ignore, is found without systemd."""
    for section, found in directives(unit).items():
        assert set(found) <= set(KNOWN[section].split()), section


@pytest.mark.parametrize("unit", sorted({*OWN_UNITS} - {EDGE}), ids=lambda unit: unit.stem)
def test_the_unit_keeps_its_contract(unit: Path) -> None:
    """The process tells when it is ready, reloads on SIGHUP, writes to its own directory."""
    service = directives(unit)["Service"]
    kind, template, _ = unit.stem.removeprefix("raftreg-").partition("@")
    command = f"{kind} --service %i" if template else kind
    assert service["Type"] == ["notify"]
    assert service["ExecStart"] == [
        f"/usr/local/bin/raftreg {command} --config /etc/raftreg/{kind}.toml"
    ]
    assert service["ExecReload"] == ["/bin/kill -HUP $MAINPID"]
    assert service["User"] == ["raftreg"]
    assert service["ProtectSystem"] == ["strict"]
    assert service["NoNewPrivileges"] == ["true"]
    assert service["CapabilityBoundingSet"] == [""]
    assert service["StateDirectory"] == ([] if template else ["raftreg"])
    assert service["RestartKillSignal"] == ([] if template else [RESTART_SIGNAL.name])
    assert service["Environment"] == [f"FDSTORE={n}" for n in service["FileDescriptorStoreMax"]]
    assert directives(unit)["Unit"]["StartLimitIntervalSec"] == ["0"]


def test_the_edge_has_the_sandbox_of_a_sidecar_and_a_user_of_its_own() -> None:
    """The user `raftreg` can read the keys of the host."""
    edge = directives(EDGE)["Service"]
    sidecar = directives(EDGE.with_name("raftreg-proxy@.service"))["Service"]
    own = {"User", "Group", "EnvironmentFile", "ExecStart", "TimeoutStopSec"}
    assert {name for name in sidecar if edge[name] != sidecar[name]} == own
    assert edge["User"] == ["raftreg-edge"]
    assert "\nu raftreg-edge " in EDGE.with_name("raftreg.sysusers.conf").read_text()


def test_systemd_accepts_the_units(tmp_path: Path) -> None:
    """`systemd-analyze verify` finds nothing to say about the units as installed."""
    root = systemd_root(tmp_path)
    names = [unit.name for unit in UNITS]
    assert analyze("verify", "--man=no", f"--root={root}", *names) == (0, "")


def test_systemd_finds_a_planted_mistake(tmp_path: Path) -> None:
    """The check above can fail: an unknown directive is reported."""
    root = systemd_root(tmp_path)
    unit = root / "etc/systemd/system" / UNITS[0].name
    unit.write_text(unit.read_text().replace("ProtectHome=", "ProtectHomes="))
    _, said = analyze("verify", "--man=no", f"--root={root}", UNITS[0].name)
    assert "ProtectHomes" in said


@pytest.mark.parametrize("unit", OWN_UNITS, ids=lambda unit: unit.stem)
def test_systemd_rates_the_unit_as_well_protected(unit: Path) -> None:
    """The exposure that `systemd-analyze security` computes stays below 2.0 of 10."""
    code, said = analyze("security", "--offline=true", "--threshold=20", str(unit))
    assert code == 0, said
