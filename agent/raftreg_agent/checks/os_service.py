"""Checks of operating system services, by the state of a systemd unit."""

from typing import Final

from raftreg.model import Status
from raftreg.schema.catalog.checks import CheckDefinition
from raftreg_agent.checks.machine import CheckResult
from raftreg_agent.checks.runners import clipped, critical, reason, timeout_s
from raftreg_agent.checks.script import run_program

#: By `ActiveState`. All other states are critical.
_STATUS: Final = {
    "active": Status.PASSING,
    "reloading": Status.WARNING,
    "refreshing": Status.WARNING,
    "activating": Status.WARNING,
    "deactivating": Status.WARNING,
}


class OsServiceRunner:
    """Runner that asks `systemctl`. Without systemd each check is critical."""

    async def run(self, check: CheckDefinition) -> CheckResult:
        """See `Runner`."""
        what = f'Service "{check.os_service}"'
        args = ("systemctl", "show", "--property=LoadState,ActiveState,SubState", "--")
        try:
            code, output = await run_program((*args, check.os_service), check)
        except (OSError, ValueError) as error:
            return critical(f"{what}: systemctl: {reason(error)}", check)
        if code is None:
            return critical(f"{what}: no answer in {timeout_s(check):g}s", check)
        found = dict(line.partition("=")[::2] for line in output.splitlines())
        if code or "ActiveState" not in found:
            return critical(f"{what}: systemctl: {output.strip()}", check)
        state = found["ActiveState"]
        if found.get("LoadState") == "not-found":
            return critical(f"{what} does not exist", check)
        text = f"{what} is {state} ({found.get('SubState', '')})"
        return CheckResult(_STATUS.get(state, Status.CRITICAL), clipped(text, check))
