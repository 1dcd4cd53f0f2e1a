"""Step of `raftreg demo --once`: a customer's request through the edge."""

import aiohttp
import msgspec

from raftreg_cli.demo.calls import START_S_MAX, Path, path_of
from raftreg_cli.demo.cluster import Cluster, DemoFailure
from raftreg_cli.demo.plan import SITE, Host
from raftreg_cli.demo.probe import Probe
from raftreg_cli.demo.report import Report

_TIMEOUT = aiohttp.ClientTimeout(total=10.0)


async def check_edge(cluster: Cluster, probe: Probe, report: Report) -> None:
    """Check that the edge serves its site, and no other host.

    Raises:
        DemoFailure: It does not.
    """
    host = cluster.plan.agents[-1]

    async def served() -> Path:
        status, body = await _get(host, SITE)
        if status != 200:
            raise DemoFailure(f"the edge responded with status {status}")
        return path_of(msgspec.json.decode(body))

    path = await probe.until("a response of the edge", served, START_S_MAX, watch=cluster.check)
    if (status := (await _get(host, "other.example.com"))[0]) != 404:
        raise DemoFailure(f"the edge responded to an unknown host with status {status}")
    report.ok(
        f"a request for {SITE} went through the edge; another host got 404",
        " -> ".join([f"edge at {host.edge}", *(f"{name} at {at}" for name, _, at in path)]),
    )


async def _get(host: Host, site: str) -> tuple[int, bytes]:
    """Return status and body of the edge's response. Raises `DemoFailure` without a response."""
    try:
        async with (
            aiohttp.ClientSession(timeout=_TIMEOUT) as session,
            session.get(f"http://{host.edge}/", headers={"Host": site}) as response,
        ):
            return response.status, await response.read()
    except (aiohttp.ClientError, TimeoutError) as error:
        raise DemoFailure(f"the edge at {host.edge} does not respond: {error!r}") from error
