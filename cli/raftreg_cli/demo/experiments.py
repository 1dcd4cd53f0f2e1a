"""Chaos step of `raftreg demo --once`: instances are killed again and again; no call fails."""

from typing import Any, Final

import msgspec
import psutil

from raftreg_cli.demo.calls import Caller
from raftreg_cli.demo.cluster import Cluster, DemoFailure
from raftreg_cli.demo.plan import WEB, instance_id
from raftreg_cli.demo.probe import Probe, raftreg
from raftreg_cli.demo.report import Report

START: Final = ("chaos", "start", WEB.name, "kill", "--repeat", "4s")
START_TEXT: Final = " ".join(START)
#: Shortest duration of an experiment: enough for two kills.
_FOR: Final = ("--for", "10s")
_END_S_MAX: Final = 90.0
_RESTART_S_MAX: Final = 30.0


class ChaosScenario:
    """Step with a chaos experiment that kills instances of `web` under load.

    Args:
        cluster: The running processes.
        probe: Clients of all hosts.
        caller: Client that calls the sample services.
        report: Report for the results.
    """

    def __init__(self, cluster: Cluster, probe: Probe, caller: Caller, report: Report) -> None:
        self._cluster = cluster
        self._probe = probe
        self._caller = caller
        self._report = report
        self._host = cluster.plan.agents[0]
        self._names = [
            instance_id(host, WEB) for host in cluster.plan.agents if WEB in host.samples
        ]

    async def run(self) -> None:
        """Run the step.

        Raises:
            DemoFailure: The experiment ended early, killed too few instances, or calls failed.
        """
        caller = self._caller
        before = await self._program_ids()
        calls, errors = caller.count, caller.errors
        output = await self._probe.until(
            f"{WEB.name} to meet its objective", self._start, _END_S_MAX, poll_s=2.0
        )
        found = await self._ended(msgspec.json.decode(output)["ID"])
        after = await self._program_ids()
        calls, errors = caller.count - calls, caller.errors - errors
        killed = [name for name, pid in before.items() if after[name] != pid]
        result = f"{errors} of {calls} calls failed meanwhile{caller.errors_text(errors)}"
        if found["State"] == "refused" or found["Reason"] or len(killed) < len(before) or errors:
            reason = found["Reason"] or f"killed: {', '.join(killed) or 'none'}"
            raise DemoFailure(f"the experiment is {found['State']}: {reason}; {result}")
        self._report.ok(
            f"a chaos experiment killed {' and '.join(killed)} under load: no call failed",
            f"raftreg {' '.join((*START, *_FOR))}",
            result,
        )

    async def _start(self) -> bytes:
        """Start the experiment; return b"" while errors of the demo's first seconds forbid it."""
        try:
            return await raftreg(self._host, *START, *_FOR, "--yes", "--output", "json")
        except DemoFailure as failure:
            if "misses its objective" not in str(failure):
                raise
            return b""

    async def _ended(self, number: str) -> dict[str, Any]:
        """Wait for the end of the fault, and return the experiment."""

        async def ended() -> dict[str, Any] | None:
            path = f"/v1/mesh/chaos/{number}"
            found = (await self._probe.at(self._host).request("GET", path)).json()
            return None if found["State"] in ("checking", "running") else found

        return await self._probe.until(
            "the end of the experiment", ended, _END_S_MAX, watch=self._cluster.check
        )

    async def _program_ids(self) -> dict[str, int]:
        """Return the process id of each instance, once all of them run."""
        return {name: await self._program_id(name) for name in self._names}

    async def _program_id(self, name: str) -> int:
        """Wait until `raftreg run` has a running program, and return its process id."""
        parent = psutil.Process(self._cluster.samples[name].pid)

        async def running() -> int:
            return next((child.pid for child in parent.children()), 0)

        return await self._probe.until(
            f"the restart of {name}", running, _RESTART_S_MAX, watch=self._cluster.check
        )
