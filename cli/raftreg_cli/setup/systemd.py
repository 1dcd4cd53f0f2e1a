"""Installs, starts and removes the systemd unit of a host."""

from __future__ import annotations

import os
import pwd
import re
import subprocess
import sys
from pathlib import Path
from typing import Final

from raftreg.errors import ConfigurationError, RaftregError
from raftreg_cli.setup.layout import MARK, PUBLIC, USER, Layout, Role, is_ours

_UNITS: Final = Path("/etc/systemd/system")
_USERS: Final = Path("/etc/sysusers.d/raftreg.conf")
_PROGRAM_IN_UNITS: Final = re.compile(r"(?<=^ExecStart=)\S+", re.MULTILINE)
#: The sandbox of the units hides these directories.
_HIDDEN: Final = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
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


def unit_text(role: Role) -> str:
    """Return the unit for the program that runs now. A link to it stays a link, for upgrades.

    Raises:
        ConfigurationError: The unit could not run this program.
    """
    program = Path(sys.argv[0]).absolute()
    paths = (program, program.resolve(), Path(sys.executable).resolve())
    hidden = next((path for path in paths if any(map(path.is_relative_to, _HIDDEN))), None)
    if hidden or not (_PLAIN_PATH.fullmatch(str(program)) and os.access(program, os.X_OK)):
        raise ConfigurationError(
            f"a systemd unit can't run {hidden or program}: install raftreg below /opt, with a "
            "Python of the system, or use --dir and start the process yourself"
        )
    text = shipped(f"systemd/{unit_name(role)}").read_text("utf-8")
    return f"{MARK}\n{_PROGRAM_IN_UNITS.sub(str(program), text)}"


def create_user(layout: Layout) -> None:
    """Create the user of the process, unless it exists."""
    try:
        pwd.getpwnam(USER)
    except KeyError:
        layout.make_directory(_USERS.parent)
        if not _USERS.exists():
            layout.write(_USERS, shipped("systemd/raftreg.sysusers.conf").read_bytes(), PUBLIC)
        _run("systemd-sysusers", str(_USERS))


def give_to_user(directory: Path) -> None:
    """Make the user of the process the owner of a directory, and of the files directly in it."""
    user = pwd.getpwnam(USER)
    for path in (directory, *directory.iterdir()):
        os.chown(path, user.pw_uid, user.pw_gid, follow_symlinks=False)


def start(layout: Layout, role: Role) -> None:
    """Install the unit unless there is one, and start it now and at each boot.

    Raises:
        RaftregError: It did not start.
    """
    path = unit_path(role)
    if not os.path.lexists(path):
        layout.write(path, unit_text(role), PUBLIC)
    _run("systemctl", "daemon-reload")
    try:
        _run("systemctl", "enable", "--now", path.name)
    except RaftregError as error:
        raise RaftregError(f"{error.message}\n{log_advice(role)}") from error


def remove(role: Role) -> None:
    """Stop and disable the unit, and delete it unless somebody else has written it."""
    path = unit_path(role)
    if path.exists():
        _run("systemctl", "disable", "--now", path.name)
    if is_ours(path):
        path.unlink()
        _run("systemctl", "daemon-reload")


def log_advice(role: Role) -> str:
    """Return the last lines of the unit's log, and the next step."""
    journal = ("journalctl", "--unit", unit_name(role))
    lines = _run(*journal, "--lines=5", "--output=cat", "--no-pager", "--quiet", check=False)
    advice = f"`{' '.join(journal)}` shows its log. Mend the cause, and run this command again."
    return f"{lines}\n{advice}".lstrip()


def _run(*command: str, check: bool = True) -> str:
    """Run a program, and return its output. With `check`, a failure raises `RaftregError`."""
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, errors="replace", check=False
        )
    except OSError as error:
        done = subprocess.CompletedProcess(command, 1, "", str(error.strerror))
    if check and done.returncode:
        raise RaftregError(f"`{' '.join(command)}` failed: {done.stderr.strip()}")
    return done.stdout.strip()
