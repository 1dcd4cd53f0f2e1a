"""Steps of `raftreg demo --datacenters`: a service fails over to a second datacenter and back."""

import asyncio
import signal
from collections.abc import Collection
from typing import Final

from raftreg_cli.demo.calls import START_S_MAX, Caller
from raftreg_cli.demo.cluster import Cluster, DemoFailure
from raftreg_cli.demo.mesh import wait_chained
from raftreg_cli.demo.plan import EAST, STOCK, WEST, Host
from raftreg_cli.demo.probe import Probe, raftreg
from raftreg_cli.demo.report import Report

_FAILOVER: Final = {
    "Kind": "service-resolver",
    "Name": STOCK.name,
    "Failover": {"*": {"Datacenters": [EAST]}},
}
#: Number of calls in a row that one datacenter must serve.
_ENOUGH: Final = 60


class DatacenterScenario:
    """Steps that need the second datacenter.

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
        self._plan = cluster.plan

    async def run(self) -> None:
        """Run all steps.

        Raises:
            DemoFailure: A step failed.
        """
        await wait_chained(self._cluster, self._probe, self._caller)
        await self._served_by(WEST, self._plan.agents)
        errors = self._caller.errors  # calls may fail while the processes start
        await self._join()
        await self._fail_over(errors)

    async def _join(self) -> None:
        """Join the datacenters by the users' commands, and name the second one for failover."""
        (east,), agent = self._plan.east, self._plan.agents[0]
        await self._wait_for_sidecar(east, None)
        invite = ["datacenter", "invite", "--as", EAST, "--service", STOCK.name, "--insecure"]
        join = ["datacenter", "join", "--as", WEST, "--insecure"]
        if EAST in await self._probe.at(agent).catalog.datacenters():  # by a run with this --dir
            invite, join = [*invite, "--replace"], [*join, "--replace"]
        word = (await raftreg(east, *invite)).decode().strip()
        joined = await raftreg(agent, *join, word)
        await self._wait_for_sidecar(agent, EAST)
        await self._probe.at(agent).request("PUT", "/v1/config", json=_FAILOVER)
        self._report.ok(
            "two datacenters are joined, by one command in each",
            f"{east.name}$ raftreg {' '.join(invite)}",
            f"{agent.name}$ raftreg {' '.join(join)} rr1-…",
            joined.decode(),
        )

    async def _wait_for_sidecar(self, host: Host, datacenter: str | None) -> None:
        async def healthy() -> bool:
            path, params = f"/v1/health/connect/{STOCK.name}", {"passing": "", "dc": datacenter}
            return bool((await self._probe.at(host).request("GET", path, params=params)).json())

        what = f"{host.name} to know {STOCK.name} in {EAST}"
        await self._probe.until(what, healthy, START_S_MAX, watch=self._cluster.check)

    async def _fail_over(self, errors: int) -> None:
        """Kill all local instances under load, start them again, and check that no call fails."""
        await self._served_by(WEST, self._plan.agents)
        self._passed(f"{STOCK.name} has a failover to {EAST}: its calls stay in {WEST}", errors)
        local = self._cluster.local_instances(STOCK)
        names = [process.name for process in local]
        self._cluster.expected_down.update(names)
        for process in local:
            process.signal(signal.SIGKILL)
        await asyncio.gather(*(process.wait() for process in local))
        await self._served_by(EAST, self._plan.east)
        self._passed(f"kill -9 of {' and '.join(names)}: {EAST} serves all calls", errors)
        for process in local:
            await process.start()
        self._cluster.expected_down.difference_update(names)
        await self._served_by(WEST, self._plan.agents)
        self._passed(f"{STOCK.name} runs again: the calls have returned to {WEST}", errors)

    async def _served_by(self, datacenter: str, hosts: Collection[Host]) -> None:
        """Wait until enough further calls in a row have ended on these hosts."""
        caller, wanted = self._caller, self._caller.count + _ENOUGH
        addresses = {host.address_of(STOCK) for host in hosts}

        async def served() -> bool:
            last = list(caller.last)[-_ENOUGH:]
            if failed := next((call.error for call in last if call.error), ""):
                raise DemoFailure(failed)
            return caller.count >= wanted and all(call.path[-1][2] in addresses for call in last)

        what = f"{datacenter} to serve all calls"
        await self._probe.until(what, served, START_S_MAX, watch=self._cluster.check)

    def _passed(self, what: str, errors: int) -> None:
        """Report a step, unless calls have failed since their counter had the value `errors`."""
        if count := self._caller.errors - errors:
            raise DemoFailure(f"{what}, but {count} failed{self._caller.errors_text(count)}")
        path = " -> ".join(f"{name} at {at}" for name, _, at in self._caller.last[-1].path)
        self._report.ok(f"{what}, none failed", f"the last one: {path}")
