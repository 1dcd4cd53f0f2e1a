"""Mesh steps of `raftreg demo --once`: failures in a chain of services under load."""

import signal
from collections.abc import Awaitable, Callable

import aiohttp
import msgspec

from raftreg.schema.catalog.proxies import SIDECAR_SUFFIX
from raftreg_cli.demo.calls import CALLER, START_S_MAX, Called, Caller
from raftreg_cli.demo.cluster import Cluster, DemoFailure
from raftreg_cli.demo.plan import API, SAMPLES, STOCK, WEB, Host, Sample, instance_id, sample_counts
from raftreg_cli.demo.probe import Probe, raftreg
from raftreg_cli.demo.report import Report

SETTLE_S_MAX = 30.0
#: Number of calls after which a step is judged.
_ENOUGH = 40
_SLOW_MS = 800


async def wait_chained(cluster: Cluster, probe: Probe, caller: Caller) -> None:
    """Wait until all sidecars are in discovery, and a call passes through all services.

    Raises:
        DemoFailure: A process has ended, or the time limit has passed.
    """

    async def discovered() -> bool:
        for host in cluster.plan.agents:
            for name, count in sample_counts(cluster.plan).items():
                found = await probe.at(host).health.service(name + SIDECAR_SUFFIX, passing=True)
                if len(found) != count:
                    return False
        return True

    async def chained() -> bool:
        return bool(caller.last) and _names(caller.last[-1]) == [sample.name for sample in SAMPLES]

    await probe.until("all sidecars to be healthy", discovered, START_S_MAX, watch=cluster.check)
    await probe.until("a call through all sidecars", chained, START_S_MAX, watch=cluster.check)


class MeshScenario:
    """Steps that need sidecars.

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
        self._agents = cluster.plan.agents

    async def run(self) -> None:
        """Run all steps.

        Raises:
            DemoFailure: A step failed.
        """
        await wait_chained(self._cluster, self._probe, self._caller)
        await self._more(_ENOUGH)
        path = " -> ".join(f"{name} at {at}" for name, _, at in self._caller.last[-1].path)
        self._report.ok(
            f"{_ENOUGH} calls went through {len(self._cluster.sidecars)} sidecars, with mutual TLS",
            f"the last one: {path}",
        )
        await self._kill(self._agents[0], API)
        await self._slow(self._agents[1], STOCK)
        await self._split()
        await self._top()

    async def _kill(self, host: Host, sample: Sample) -> None:
        """Kill an instance with SIGKILL under load, and check that no call fails."""
        name = instance_id(host, sample)
        process = self._cluster.samples[name]
        self._cluster.expected_down.add(process.name)
        errors = self._caller.errors
        process.signal(signal.SIGKILL)
        await process.wait()
        await self._more(2 * _ENOUGH)
        self._no_errors_since(errors, f"{name} was killed")
        self._report.ok(f"kill -9 of {name} under load: {2 * _ENOUGH} more calls, none failed")
        await process.start()
        self._cluster.expected_down.discard(process.name)

    async def _slow(self, host: Host, sample: Sample) -> None:
        """Make an instance slow, and wait until its circuit breaker keeps calls away from it."""
        name, errors = instance_id(host, sample), self._caller.errors
        await put_behaviour(host, sample, "slow", str(_SLOW_MS))
        self._caller.last.clear()  # earlier slow calls have other causes

        async def fast() -> bool:
            last = list(self._caller.last)[-20:]
            return self._was_slow() and all(call.took_s < _SLOW_MS / 2000 for call in last)

        await self._until(f"calls to be fast without {name}", fast)
        self._no_errors_since(errors, f"{name} was slow")
        slow = sum(call.took_s >= _SLOW_MS / 1000 for call in self._caller.last)
        self._report.ok(
            f"{name} takes {_SLOW_MS} ms: its breakers opened, calls avoid it",
            f"slow calls until then: {slow}; failed: none",
        )
        await put_behaviour(host, sample, "slow", "0")

    def _was_slow(self) -> bool:
        return any(call.took_s >= _SLOW_MS / 1000 for call in self._caller.last)

    async def _split(self) -> None:
        """Send a tenth of the calls to the second version with one command."""
        command = ("mesh", "split", API.name, "v2=10")
        await raftreg(self._agents[0], *command)

        async def arrived() -> bool:
            return self._caller.versions()["v2"] > 0

        await self._until("calls to arrive at v2", arrived)
        await self._more(3 * _ENOUGH)
        versions = self._caller.versions()
        self._report.ok(
            f"raftreg {' '.join(command)}",
            f"of the last calls {versions['v2']} went to v2, {versions['v1']} to v1",
        )

    async def _top(self) -> None:
        """Check that `raftreg mesh top` shows all calls between services."""
        wanted = {(CALLER, WEB.name), *((each.name, each.calls) for each in SAMPLES if each.calls)}

        async def known() -> str:
            command = ("mesh", "top", "--once", "--output", "json")
            edges = msgspec.json.decode(await raftreg(self._agents[0], *command))["Edges"]
            found = {(edge["Source"], edge["Destination"]): edge for edge in edges}
            if not wanted <= found.keys():
                return ""
            return "\n".join(
                f"{source} -> {called}: {edge['PerSecond']:.0f} calls/s, p50 {edge['P50Ms']:.0f} ms"
                for (source, called), edge in found.items()
            )

        lines = await self._until("raftreg mesh top to show all calls", known)
        self._report.ok("raftreg mesh top shows the calls between services", lines)

    # -- parts of steps --------------------------------------------------------------------------

    async def _more(self, calls: int) -> None:
        """Wait for this number of further calls."""
        wanted = self._caller.count + calls

        async def there() -> bool:
            return self._caller.count >= wanted

        await self._until(f"{calls} more calls", there)

    async def _until[T](self, what: str, condition: Callable[[], Awaitable[T]]) -> T:
        return await self._probe.until(what, condition, SETTLE_S_MAX, watch=self._cluster.check)

    def _no_errors_since(self, errors: int, when: str) -> None:
        """Raise a DemoFailure if calls have failed since the counter had the value `errors`."""
        if count := self._caller.errors - errors:
            raise DemoFailure(f"{count} calls failed after {when}{self._caller.errors_text(count)}")


def _names(call: Called) -> list[str]:
    return [name for name, _, _ in call.path]


async def put_behaviour(host: Host, sample: Sample, what: str, value: str) -> None:
    """Change the behaviour of a sample service."""
    url = f"http://{host.address_of(sample)}/{what}"
    async with aiohttp.ClientSession() as session, session.put(url, data=value) as response:
        if response.status != 200:
            raise DemoFailure(f"PUT {url}: {response.status}")
