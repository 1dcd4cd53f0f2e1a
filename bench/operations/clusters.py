"""Starts clusters of raftreg and Consul, and fills them with the same data."""

import contextlib
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import msgspec

from bench.cluster import Cluster, cluster
from bench.holds.request import Request
from bench.holds.store import Size, batches, stages
from bench.operations.site import Site
from bench.secured import HTTPS_PORT, ConsulWithTls, RaftregWithTls
from bench.systems import Raftreg, RaftregWithAccess, System
from raftreg.config.authority import HTTPS_CA
from raftreg_cli.demo.plan import Host, Plan

#: The larger size is as much as Consul can be filled with in about a minute.
USUAL = Size().times(0.5)
QUICK = Size().times(0.02)
GROWTH = 10
#: What the console script does.
_SCRIPT = ("-c", "from raftreg_cli.main import main; main()")
_CONSUL_OPERATIONS_MAX = 64


class _ConsulWithMesh:
    """Consul with its mesh turned on, and with HTTPS at its servers if it has certificates."""

    def __init__(self, consul: System) -> None:
        self._consul = consul
        self.name = consul.name
        self.write_files = consul.write_files
        self.agent_command = consul.agent_command

    def server_command(self, layout: Plan, host: Host) -> list[str]:
        settings = ["connect { enabled = true }"]
        if isinstance(self._consul, ConsulWithTls):
            settings.append(f"ports {{ https = {HTTPS_PORT} }}")
        return [*self._consul.server_command(layout, host), *(f"-hcl={s}" for s in settings)]


@contextlib.asynccontextmanager
async def filled(
    parent: Path | None, plain: System, size: Size, *, secured: bool
) -> AsyncIterator[tuple[Site, Cluster]]:
    """Run three servers and an agent with the data of a size while the block runs.

    Args:
        parent: See `bench.cluster.cluster`.
        plain: A version of raftreg, or Consul.
        size: Numbers of rows.
        secured: Turn TLS and access control on.

    Raises:
        BenchFailure: The cluster does not start, or can't be filled.
    """
    system: System
    if isinstance(plain, Raftreg):
        system, ca_name = RaftregWithTls(plain) if secured else plain, HTTPS_CA
    else:
        system = _ConsulWithMesh(ConsulWithTls(plain) if secured else plain)
        ca_name = "consul-agent-ca.pem"
    async with cluster(parent, agents=1, system=system) as servers:
        layout, leader = servers.layout, servers.host(await servers.leader())
        site = Site(
            size=size,
            server=f"{leader.address}:{HTTPS_PORT}" if secured else leader.http,
            agent=layout.agents[0].http,
            directory=layout.directory,
            program=(
                (*plain.python, *_SCRIPT)
                if isinstance(plain, Raftreg)
                else plain.agent_command(layout, leader)[:1]
            ),
            is_consul=not isinstance(plain, Raftreg),
            token=RaftregWithAccess().tokens(layout)["default"] if secured else "",
            ca_file=layout.directory / ca_name if secured else None,
        )
        async with contextlib.aclosing(site):
            await fill(site)
            yield site, servers


async def fill(site: Site) -> None:
    """Write the data of the site's size.

    Raises:
        BenchFailure: A request was refused.
    """
    site.kept["server"] = site.server
    for stage in stages(site.size):
        requests = [each for each in stage if site.token or "/v1/acl/" not in each.line]
        if site.is_consul:
            requests = [part for each in requests for part in _for_consul(each)]
        await site.send_all(requests)


def _for_consul(request: Request) -> Iterator[Request]:
    """Yield requests with the same effect that Consul 1.8 accepts."""
    if request.line == "PUT /v1/mesh/config":
        yield from (_entry_for_consul(each["Write"]) for each in request.body["Operations"])
    elif request.line == "PUT /v1/txn" and callable(request.body):
        for at in (0, _CONSUL_OPERATIONS_MAX):
            part = slice(at, at + _CONSUL_OPERATIONS_MAX)
            yield request.but(body=lambda kept, part=part: request.body(kept)[part])
    elif request.line == "PUT /v1/txn":
        for batch in batches(request.body, _CONSUL_OPERATIONS_MAX):
            yield request.but(body=msgspec.json.encode(batch))
    else:
        yield request


def _entry_for_consul(entry: dict[str, Any]) -> Request:
    if "Sources" not in entry:
        return Request("PUT /v1/config", entry)
    (source,) = entry["Sources"]
    names = {"SourceName": source["Name"], "DestinationName": entry["Name"]}
    return Request("POST /v1/connect/intentions", names | {"Action": source["Action"]})
