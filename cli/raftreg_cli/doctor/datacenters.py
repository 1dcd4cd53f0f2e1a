"""Collects the state of other datacenters, and tries the sidecars there that calls may go to."""

import asyncio
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final

from raftreg.client import records
from raftreg.client.api import RegistryClient
from raftreg.client.http import Response
from raftreg.client.options import segment
from raftreg.config import join_host_port
from raftreg.errors import RaftregError
from raftreg.runtime import resolver
from raftreg.schema.datacenters import DATACENTERS_PATH, DatacenterJson, DatacentersJson
from raftreg_cli.call import Call
from raftreg_cli.doctor.facts import RemoteService, Unknown
from raftreg_cli.doctor.remote import ANSWER_S

#: Size of the sample: services in each datacenter, and sidecars of each service.
SERVICES_MAX: Final = 8
SIDECARS_MAX: Final = 3

_Json = Mapping[str, Any]


async def other_datacenters(
    call: Call, *, away: Unknown | None
) -> tuple[tuple[DatacenterJson, ...] | Unknown, tuple[RemoteService | Unknown, ...]]:
    """Return `Facts.datacenters` and `Facts.remote_services`; both are empty for a lone cluster.

    Args:
        call: Context of the command.
        away: The reason not to try sidecars, if the command runs on another host.
    """
    # Another client, or the command would report that its results were filtered.
    last = call.client.last_good
    async with call.connect([last] if last else call.addresses) as client:
        try:
            names = (await _get(client, "/v1/catalog/datacenters")).json(list[str])[1:]
        except RaftregError:
            names = []
        if not names:
            return (), ()
        services = (away,) if away else await _sample(client, names)
        try:
            listed = (await _get(client, DATACENTERS_PATH)).json(DatacentersJson)
        except RaftregError as error:
            return Unknown(error.message), services
        return listed.datacenters, services


def targets(resolvers: Iterable[_Json], instances: Iterable[_Json]) -> Iterator[tuple[str, str]]:
    """Yield datacenter and service of upstreams, redirects and failovers; "" is this datacenter."""
    for instance in instances:
        for upstream in (instance.get("Proxy") or {}).get("Upstreams") or ():
            yield upstream.get("Datacenter") or "", upstream.get("DestinationName") or ""
    for entry in resolvers:
        places = [entry.get("Redirect") or {}]
        for failover in (entry.get("Failover") or {}).values():
            places += failover.get("Targets") or ()
            places += (failover | {"Datacenter": dc} for dc in failover.get("Datacenters") or ())
        for place in places:
            yield place.get("Datacenter") or "", place.get("Service") or entry["Name"]


async def _sample(
    client: RegistryClient, datacenters: Collection[str]
) -> tuple[RemoteService | Unknown, ...]:
    """Try the first targets in each datacenter, all at once."""
    try:
        resolvers = (await _get(client, "/v1/config/service-resolver", stale="")).json()
        instances = (await _get(client, "/v1/agent/services")).json().values()
    except RaftregError as error:
        return (Unknown(error.message),)
    found = dict.fromkeys((dc.lower(), name) for dc, name in targets(resolvers, instances))
    async with asyncio.TaskGroup() as group:
        tasks = [
            group.create_task(_try_service(client, datacenter, service))
            for datacenter in datacenters
            for service in [name for dc, name in found if dc == datacenter][:SERVICES_MAX]
        ]
    return tuple(task.result() for task in tasks)


async def _try_service(client: RegistryClient, dc: str, name: str) -> RemoteService | Unknown:
    """Connect to some healthy sidecars of a service."""
    try:
        path = f"/v1/health/connect/{segment(name)}"
        entries = records.health_entries(await _get(client, path, dc=dc, passing="", stale=""))
    except RaftregError as error:
        return Unknown(error.message)
    if not entries:
        return Unknown(f"{name} has no healthy sidecar in {dc} that the token may read")
    chosen = client.rng.sample(entries, min(len(entries), SIDECARS_MAX))
    faults = await asyncio.gather(*(_fault(each.address, each.service.port) for each in chosen))
    return RemoteService(dc, name, tuple(sorted(filter(None, faults))))


async def _fault(address: str, port: int) -> str:
    """Return the address and the error if no connection opens; else "". No data is sent."""
    try:
        async with asyncio.timeout(ANSWER_S):
            opened = await resolver.connect_protocol(asyncio.Protocol(), address, port)
    except (OSError, ValueError, OverflowError) as error:
        reason = "refused" if isinstance(error, ConnectionRefusedError) else "no response"
        return f"{join_host_port(address, port)} ({reason})"
    opened.close()
    return ""


async def _get(client: RegistryClient, path: str, **params: str) -> Response:
    return await client.request("GET", path, params=params, deadline_s=ANSWER_S, repeat_s=0.0)
