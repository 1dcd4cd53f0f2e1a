"""`raftreg bridge finish`: raftreg goes on without Consul."""

from collections.abc import Iterator, Mapping
from typing import Final

import click

from raftreg.client.api import RegistryClient
from raftreg.errors import Conflict
from raftreg.wording import counted
from raftreg_cli.harms import harmless
from raftreg_cli.migration.command import Sides, with_both
from raftreg_cli.migration.hosts import (
    HOST_CHECK,
    Host,
    Hosts,
    Row,
    copies,
    instances_at,
    original,
    own_nodes,
    without_leftovers,
)
from raftreg_cli.migration.loop import forget
from raftreg_cli.migration.plan import Side
from raftreg_cli.migration.registry import PATH
from raftreg_cli.migration.switch import Switch
from raftreg_cli.migration.transactions import deletion

_NAMES_MAX: Final = 10


@click.command()
@with_both
@harmless
async def finish(sides: Sides, /) -> None:
    """Make raftreg independent of Consul, once all hosts are migrated.

    Stop every `raftreg bridge run` first. Nodes without an agent, such as external services, are
    taken over by raftreg with the definitions of their checks. Consul does not change. Stop it
    afterwards.
    """
    registries = await sides.checked("write")
    await sides.check_stopped()
    consul, raftreg = (registries[side].hosts or {} for side in Side)
    consul, own = without_leftovers(consul, raftreg), copies(raftreg, sides.name)
    if left := waiting(consul, raftreg, sides.name):
        more = ", …" if len(left) > _NAMES_MAX else ""
        raise Conflict(f"{', '.join(left[:_NAMES_MAX])}{more}: raftreg's agent has not taken over")
    client = sides.client(Side.RAFTREG)
    await Switch(sides.name, client, sides.client(Side.CONSUL)).end(hosts_moved=len(raftreg))
    adopted = [copy for copy in own if is_adopted(copy, consul)]
    definitions = await _definitions(sides.client(Side.CONSUL)) if adopted else {}
    for copy in adopted:
        host = consul[copy.source]
        for registration in registrations(host, copy.name, definitions.get(host.name, {})):
            await client.catalog.register(registration)
        if HOST_CHECK not in host.checks:
            await client.catalog.deregister(copy.name, check_id=HOST_CHECK)
    for copy in own:
        if copy not in adopted and (
            refusal := await registries[Side.RAFTREG].write(deletion(copy))
        ):
            raise Conflict(f"{copy.name} was not deleted in raftreg: {refusal}")
    await forget(client, sides.name)
    taken = f"Took over {counted(len(adopted), 'node')} without an agent. " if adopted else ""
    order = stop_order(consul, await sides.client(Side.CONSUL).status.leader())
    sides.call.show(
        {"adopted": sorted(copy.name for copy in adopted), "stop": order},
        f"{taken}Stop Consul on the hosts of its servers now, one right after the other, "
        f"in this order: {', '.join(order)}",
    )


def stop_order(consul: Hosts, leader: str) -> list[str]:
    """Return the hosts of Consul's servers with the leader at the end.

    The others forward requests to the leader, and answer with an error while it is gone.

    Args:
        consul: All hosts of Consul.
        leader: Address of the leader, with its port.
    """
    address = leader.rpartition(":")[0].strip("[]")
    servers = [host for _, host in sorted(consul.items()) if host.is_server and not host.bridge]
    return [host.name for host in sorted(servers, key=lambda each: each.row["Address"] == address)]


def waiting(consul: Hosts, raftreg: Hosts, bridge: str) -> list[str]:
    """Return the hosts with an agent whose instances raftreg has only as copies."""
    return sorted(
        {
            copy.source
            for copy in copies(raftreg, bridge)
            if copy.instances.keys() - instances_at(raftreg, copy.source)
            and not is_adopted(copy, consul)
        }
    )


def is_adopted(copy: Host, consul: Hosts) -> bool:
    """Return whether a copied node has no agent, so that nobody will register it in raftreg."""
    host = original(consul, copy.source)
    return host is not None and not host.has_agent


def registrations(host: Host, name: str, definitions: Mapping[str, Row]) -> Iterator[Row]:
    """Yield the requests that register a node of Consul in raftreg.

    Args:
        host: The node.
        name: Its name in raftreg.
        definitions: Definitions of its checks by ID, which copies lack.
    """
    node = {
        "Node": name,
        "Address": host.row["Address"],
        "TaggedAddresses": host.row["TaggedAddresses"],
        "NodeMeta": host.row["Meta"],
    }

    def defined(rows: Mapping[str, Row]) -> list[Row]:
        return [{**row, "Definition": definitions.get(key) or {}} for key, row in rows.items()]

    yield {**node, "Checks": defined(host.checks)}
    for instance in host.instances.values():
        yield {**node, "Service": instance.row, "Checks": defined(instance.checks)}


async def _definitions(client: RegistryClient) -> dict[str, dict[str, Row]]:
    """Return the definitions of all checks in Consul, by node and ID."""
    nodes = (await client.request("GET", PATH)).json()
    return {
        node["Node"]: {row["CheckID"]: row.get("Definition") or {} for row in node["Checks"] or ()}
        for node in own_nodes(nodes)
    }
