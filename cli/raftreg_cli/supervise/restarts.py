"""Tells whether a process is started again after a failure, by `raftreg run` or by systemd."""

import asyncio
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

#: Environment variable with the process id of a `raftreg run --restart`, for its child process.
PARENT_VARIABLE: Final = "RAFTREG_RESTARTED_BY"
#: Exit code of `raftreg run` and `raftreg proxy` after the end of their program by SIGKILL.
KILLED: Final = "137"
_CGROUP: Final = Path("/proc/self/cgroup")
#: A service of the system's manager. Those of users' managers are below `user.slice`.
_UNIT: Final = re.compile(
    r"^(?:0:|\d+:name=systemd):/(?!user\.slice/)(?:.*/)?([^/]+\.service)$", re.M
)
_PROPERTIES: Final = ("MainPID", "Restart", "RestartPreventExitStatus", "SuccessExitStatus")
_ASK_S_MAX: Final = 5.0


async def is_restarted() -> bool:
    """Return whether this process is started again if it exits with the code `KILLED`.

    False also if systemd can't be asked.
    """
    if os.environ.get(PARENT_VARIABLE) == str(os.getppid()):
        return True
    try:
        unit = unit_of(await asyncio.to_thread(_CGROUP.read_text))
        return bool(unit) and restarts(await _properties(unit), os.getpid())
    except OSError, TimeoutError:
        return False


def unit_of(cgroup: str) -> str:
    """Return the systemd service of a process from its `/proc/PID/cgroup`; "" without one."""
    found = _UNIT.search(cgroup)
    return found[1] if found is not None else ""


def restarts(unit: Mapping[str, str], pid: int) -> bool:
    """Return whether systemd restarts a unit after this process exits with the code `KILLED`.

    Args:
        unit: Properties of the unit, as `systemctl show` prints them.
        pid: The process. Only the end of a unit's main process counts.
    """
    if unit.get("MainPID") != str(pid) or KILLED in _words(unit, "RestartPreventExitStatus"):
        return False
    restart = unit.get("Restart")
    is_failure = KILLED not in _words(unit, "SuccessExitStatus")
    return restart == "always" or (restart == "on-failure" and is_failure)


def _words(unit: Mapping[str, str], name: str) -> list[str]:
    return unit.get(name, "").split()


async def _properties(unit: str) -> dict[str, str]:
    """Ask systemd for the properties of a unit; empty if it refuses.

    Raises:
        OSError: There is no `systemctl`.
        TimeoutError: It did not respond in time.
    """
    process = await asyncio.create_subprocess_exec(
        *("systemctl", "show", f"--property={','.join(_PROPERTIES)}", "--", unit),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.DEVNULL,
    )
    try:
        async with asyncio.timeout(_ASK_S_MAX):
            output, _ = await process.communicate()
    except TimeoutError:
        process.kill()
        await process.wait()
        raise
    lines = output.decode(errors="replace").splitlines()
    return {name: value for name, _, value in (line.partition("=") for line in lines)}
