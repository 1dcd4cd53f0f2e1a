"""Installs, starts and removes the systemd unit of a host."""

import os
import pwd
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from raftreg.errors import ConfigurationError, RaftregError
from raftreg_cli.setup.layout import MARK, PUBLIC, USER, Layout, Role, is_ours

_UNITS: Final = Path("/etc/systemd/system")
_USERS: Final = Path("/etc/sysusers.d/raftreg.conf")
_PROGRAM_IN_UNITS: Final = re.compile(r"(?<=[= ])/usr/local/bin/raftreg(?= )")
#: The sandbox of the units hides these directories.
_HIDDEN: Final = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
#: Units that are installed, but not enabled.
_OTHERS: Final = tuple(f"raftreg-{name}.service" for name in ("proxy@", "run@", "mesh@", "edge"))
_EDGE_USER: Final = "raftreg-edge"
_NOBODY: Final = 65534
_FIRST_FREE_PORT: Final = 1024
_LOW_PORTS: Final = """\
[Service]
CapabilityBoundingSet=CAP_NET_BIND_SERVICE
AmbientCapabilities=CAP_NET_BIND_SERVICE
"""
_PLAIN_PATH: Final = re.compile(r"[\w./+-]+", re.ASCII)


def shipped(name: str) -> Path:
    """Return the path of a file of `deploy/`: in the wheel, or else in the checkout."""
    package = Path(__file__).parents[1]
    in_wheel = package / "deploy" / name
    return in_wheel if in_wheel.exists() else package.parents[1] / "deploy" / name


def unit_name(role: Role) -> str:
    """Return the name of the unit of a role."""
    return f"raftreg-{role.value}.service"


def unit_path(role: Role) -> Path:
    """Return the path of the installed unit."""
    return _UNITS / unit_name(role)


def files(layout: Layout, role: Role, ports: Iterable[int]) -> dict[Path, str]:
    """Return the units of a host's process, which has these ports, and the other units."""
    found = {
        _UNITS / name: _PROGRAM_IN_UNITS.sub(
            str(_program()), shipped(f"systemd/{name}").read_text("utf-8")
        )
        for name in (unit_name(role), *_OTHERS)
    }
    found[layout.config / "proxy.toml"] = shipped("config/proxy.toml").read_text("utf-8")
    if any(0 < port < _FIRST_FREE_PORT for port in ports):
        found[_low_ports_path(role)] = _LOW_PORTS
    return {path: f"{MARK}\n{text}" for path, text in found.items()}


def _low_ports_path(role: Role) -> Path:
    return _UNITS / f"{unit_name(role)}.d" / "low-ports.conf"


def _program() -> Path:
    """Return the program that runs now. A link to it stays a link, for upgrades."""
    return Path(sys.argv[0]).absolute()


def check_program() -> None:
    """Check that a unit can run this program as its user. Raises `ConfigurationError`."""
    program = _program()
    paths = (program, program.resolve(), Path(sys.executable).resolve())
    hidden = next((path for path in paths if any(map(path.is_relative_to, _HIDDEN))), None)
    if hidden or not (_PLAIN_PATH.fullmatch(str(program)) and os.access(program, os.X_OK)):
        raise ConfigurationError(
            f"a systemd unit can't run {hidden or program}: install raftreg below /opt, with a "
            "Python of the system, or use --dir and start the process yourself"
        )
    if os.geteuid():  # only a dry run
        return
    uid, gid, groups = _NOBODY, _NOBODY, []
    with suppress(KeyError):
        uid, gid = pwd.getpwnam(USER)[2:4]
        groups = os.getgrouplist(USER, gid)
    try:
        _run(str(program), "--version", user=uid, group=gid, extra_groups=groups, cwd="/")
    except RaftregError:
        raise ConfigurationError(
            f"the user {USER} can't run {program}, as after an installation with a strict umask: "
            f"run `sudo chmod -R a+rX {shlex.quote(sys.prefix)}`"
        ) from None


def create_user(layout: Layout) -> None:
    """Create the user of the process and that of the edge, unless they exist."""
    try:
        pwd.getpwnam(USER)
        pwd.getpwnam(_EDGE_USER)
    except KeyError:
        source = shipped("systemd/raftreg.sysusers.conf")
        layout.make_directory(_USERS.parent)
        if not _USERS.exists():
            layout.write(_USERS, source.read_bytes(), PUBLIC)
        _run("systemd-sysusers", str(_USERS), str(source))  # an older file lacks a user


def give_to_user(directory: Path) -> None:
    """Make the user of the process the owner of a directory, and of the files directly in it."""
    user = pwd.getpwnam(USER)
    for path in (directory, *directory.iterdir()):
        os.chown(path, user.pw_uid, user.pw_gid, follow_symlinks=False)


def start(layout: Layout, role: Role, ports: Iterable[int]) -> None:
    """Install the missing `files`, and start the process now and at each boot.

    Raises:
        RaftregError: It did not start.
    """
    create_user(layout)
    for path, text in files(layout, role, ports).items():
        if not os.path.lexists(path):
            layout.make_directory(path.parent)
            layout.write(path, text, PUBLIC)
    _run("systemctl", "daemon-reload")
    try:
        _run("systemctl", "enable", "--now", unit_name(role))
    except RaftregError as error:
        raise RaftregError(f"{error.message}\n{log_advice(role)}") from error


def remove(role: Role) -> None:
    """Stop and disable the unit, and delete it unless somebody else has written it."""
    path = unit_path(role)
    if path.exists():
        _run("systemctl", "disable", "--now", path.name)
    for each in filter(is_ours, (path, _low_ports_path(role))):
        each.unlink()
    _run("systemctl", "daemon-reload")


def units_without_restart_signal() -> tuple[str, ...]:
    """Return the running units whose process gets SIGTERM at a restart, by what systemd has loaded.

    There are none if systemd is absent or does not answer.
    """
    found = []
    for role in Role:
        if unit_path(role).exists():
            show = ("systemctl", "show", "--property=ActiveState,ExecStop,RestartKillSignal")
            loaded = _run(*show, unit_name(role), check=False)
            sends = "USR2" in loaded or f"RestartKillSignal={signal.SIGUSR2:d}" in loaded
            if "ActiveState=active" in loaded and not sends:
                found.append(unit_name(role))
    return tuple(found)


def log_advice(role: Role) -> str:
    """Return the last lines of the unit's log, and the next step."""
    journal = ("journalctl", "--unit", unit_name(role))
    lines = _run(*journal, "--lines=5", "--output=cat", "--no-pager", "--quiet", check=False)
    advice = f"`sudo {' '.join(journal)}` shows its log. Mend the cause, and run this again."
    return f"{lines}\n{advice}".lstrip()


def _run(*command: str, check: bool = True, **options: Any) -> str:
    """Run a program, and return its output. With `check`, a failure raises `RaftregError`."""
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, errors="replace", check=False, **options
        )
    except OSError as error:
        done = subprocess.CompletedProcess(command, 1, "", str(error.strerror))
    if check and done.returncode:
        raise RaftregError(f"`{' '.join(command)}` failed: {done.stderr.strip()}")
    return str(done.stdout).strip()
