"""Rollout steps of `raftreg demo --once`: a bad version is undone, a good one gets all calls."""

from typing import Any, Final

from raftreg_cli.demo.calls import Caller
from raftreg_cli.demo.cluster import Cluster, DemoFailure
from raftreg_cli.demo.mesh import put_behaviour
from raftreg_cli.demo.plan import API, API_V2
from raftreg_cli.demo.probe import Probe, raftreg
from raftreg_cli.demo.report import Report

#: The limits are wide and the steps few: the demo has 20 calls a second, on one busy machine.
START: Final = (
    *("rollout", "start", API.name, API_V2.version, "--steps", "50/100"),
    *("--errors", "5%", "--latency", "300%", "--step-min", "5s", "--warm-up", "1s"),
)
START_TEXT: Final = " ".join(START)
ERROR_SHARE_MAX: Final = 0.01
_VERDICT_S_MAX: Final = 90.0


class RolloutScenario:
    """Steps with rollouts of `api` v2 under load.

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
        self._host = next(host for host in cluster.plan.agents if API_V2 in host.samples)

    async def run(self) -> None:
        """Run all steps.

        Raises:
            DemoFailure: A step failed.
        """
        await put_behaviour(self._host, API_V2, "errors", "3")
        await self._roll_out("undone", "v2, which fails every third request, was undone")
        await put_behaviour(self._host, API_V2, "errors", "0")
        await self._roll_out("watching", "v2 without this fault got all calls")

    async def _roll_out(self, wanted: str, what: str) -> None:
        """Start a rollout, and wait for its next state. Check that callers hardly notice it."""
        caller, clock = self._caller, self._probe.clock
        calls, errors, began_s = caller.count, caller.errors, clock.monotonic()
        await raftreg(self._host, *START)

        async def decided() -> dict[str, Any] | None:
            path = f"/v1/mesh/rollouts/{API.name}"
            found = (await self._probe.at(self._host).request("GET", path)).json()
            return None if found["State"] == "judging" else found

        found = await self._probe.until(
            "the verdict on v2", decided, _VERDICT_S_MAX, watch=self._cluster.check
        )
        took_s = clock.monotonic() - began_s
        calls, errors = caller.count - calls, caller.errors - errors
        failed = f"{errors} of {calls} calls of clients failed meanwhile"
        if found["State"] != wanted or errors > ERROR_SHARE_MAX * calls:
            failed += caller.errors_text(errors)
            raise DemoFailure(f"the rollout is {found['State']}: {found['Reason']}; {failed}")
        self._report.ok(
            f"{what} after {took_s:.0f} s", f"raftreg {START_TEXT}", f"{found['Reason']}; {failed}"
        )
