"""Commands about hosts: `raftreg members`, `nodes`, `forget` and `rtt`."""

import shlex
from contextlib import suppress
from typing import Any

import click

from raftreg.client.options import Read, segment
from raftreg.core.changes import fold
from raftreg.core.coordinates.vivaldi import round_trip_s
from raftreg.errors import Conflict, Forbidden, NotFound
from raftreg.model import CLUSTER_META, KUBERNETES_TIMES, SERF_HEALTH, Coordinate, NodeCoordinate
from raftreg.schema.access.joining import (
    ABSENT_PATH,
    ABSENT_S_MIN,
    ABSENT_TOGETHER_MAX,
    HOSTS_PATH,
    AbsentHostJson,
    ForgetBody,
)
from raftreg.wording import counted, duration_text
from raftreg_cli.call import Call, in_datacenter, reads, with_client
from raftreg_cli.durations import Duration
from raftreg_cli.harms import confirm, harms
from raftreg_cli.kubernetes.names import LOCKS, NODE_PREFIX
from raftreg_cli.output import columns

#: Consul's codes for the status of a member.
_MEMBER_STATUS = {0: "none", 1: "alive", 2: "leaving", 3: "left", 4: "failed"}
_PREVIEW_HOSTS = 10
#: Absence after which the servers, too, no longer expect a host: its tokens become dormant.
_MAY_RETURN_S = 7 * 86_400


@click.command()
@click.option("--wan", is_flag=True, help="List the servers of all datacenters.")
@with_client
async def members(call: Call, wan: bool) -> None:
    """List servers and agents, as seen by the agent or server that answers."""
    found = await call.client.agent.members(wan=wan)
    rows = sorted(_member_row(member) for member in found)
    headers = ("NODE", "ADDRESS", "STATUS", "ROLE", "DC")
    call.show(found, columns(headers, rows))


def _member_row(member: dict[str, Any]) -> tuple[str, ...]:
    """Return the cells of a member. Servers have the role "consul" in their tags."""
    tags = member.get("Tags") or {}
    role = "server" if tags.get("role") == "consul" else "agent"
    status = _MEMBER_STATUS.get(member.get("Status", 0), "none")
    address = str(member.get("Addr", ""))  # no `Port`: it is that of gossip, which is not used
    return (str(member.get("Name", "")), address, status, role, tags.get("dc", ""))


@click.command()
@click.option(
    "--node-meta", multiple=True, metavar="KEY:VALUE", help="Only hosts with this metadata."
)
@reads
@in_datacenter
@with_client
async def nodes(call: Call, node_meta: tuple[str, ...], read: Read) -> None:
    """List the hosts of the catalog. LEASE is critical when the lease of a host has expired."""
    found = await call.get("/v1/catalog/nodes", **read.params(**{"node-meta": list(node_meta)}))
    checks = await call.get("/v1/health/state/any", **read.params())
    alive = {c["Node"]: c["Status"] for c in checks if c["CheckID"] == SERF_HEALTH}
    rows = [
        (node["Node"], node["Address"], alive.get(node["Node"], "-"), node["ID"], _meta(node))
        for node in found
    ]
    call.show(found, columns(("NODE", "ADDRESS", "LEASE", "ID", "META"), rows))


def _meta(node: dict[str, Any]) -> str:
    return " ".join(f"{key}={value}" for key, value in sorted((node.get("Meta") or {}).items()))


@click.command()
@click.argument("host", required=False)
@click.option(
    "--force", is_flag=True, help="Also shut out a live host, as after a leak of its token."
)
@click.option(
    "--absent-for",
    "absent_s",
    type=Duration(ABSENT_S_MIN),
    help="Instead of HOST: all joined hosts that have been dead or stopped this long, such as 30d.",
)
@click.option("--dry-run", is_flag=True, help="With --absent-for: only list the hosts.")
@harms("shuts out a server, or hosts that have been absent for less than a week")
@with_client
async def forget(
    call: Call, host: str | None, force: bool, absent_s: float | None, dry_run: bool
) -> None:
    """Remove a dead HOST and its services from the registry now, not after 72 hours.

    The tokens that it got by `raftreg join` are revoked, and its name is free. Exit code 5 if the
    host is alive: run `raftreg leave` there, or stop its agent. For the node of a Kubernetes
    registrar, such as k8s-prod, uninstall the registrar first.
    """
    if host is not None and absent_s is None and not dry_run:
        await _forget_host(call, host, force=force)
    elif host is None and absent_s is not None and not force:
        await _forget_absent(call, int(absent_s), dry_run=dry_run)
    else:
        raise click.UsageError("give either HOST [--force] or --absent-for DURATION [--dry-run]")


async def _forget_absent(call: Call, absent_s: int, *, dry_run: bool) -> None:
    """Forget the hosts of a preview. The servers keep each one that has returned since."""
    listed = (await call.client.request("GET", ABSENT_PATH)).json(list[AbsentHostJson])
    listed.sort(key=lambda host: (host.absent_s, host.node))
    hosts = [host for host in listed if host.absent_s >= absent_s]
    names, span = [host.node for host in hosts], duration_text(absent_s)
    lines = [f"{host.node} has been absent for {duration_text(host.absent_s)}" for host in hosts]
    if not hosts:
        text = f"No joined host has been absent for {span}."
        if listed:
            text += (
                f" Absent for up to {duration_text(listed[-1].absent_s)}: "
                f"{counted(len(listed), 'host')}. A restore or the upgrade to 0.5 starts this time."
            )
    elif dry_run:
        text = "\n".join(lines)
    else:
        click.echo("\n".join(lines[:_PREVIEW_HOSTS]), err=True)
        if more := len(lines[_PREVIEW_HOSTS:]):
            click.echo(f"and {more} more, absent as long or longer; --dry-run lists all", err=True)
        if recent := sum(host.absent_s < _MAY_RETURN_S for host in hosts):
            confirm(
                f"This would shut out {counted(recent, 'host')} that left less than a week ago, "
                "perhaps by an outage. Each would have to join again."
            )
        kept: set[str] = set()
        for at in range(0, len(names), ABSENT_TOGETHER_MAX):
            body = ForgetBody(tuple(names[at : at + ABSENT_TOGETHER_MAX]), absent_s)
            response = await call.client.request("PUT", f"{ABSENT_PATH}/forget", json=body)
            kept.update(response.json(list[str]))
        names = [name for name in names if name not in kept]
        text = f"Removed {counted(len(names), 'host')} from the registry, and revoked the tokens."
        text += f" Kept {len(kept)} that returned meanwhile." if kept else ""
    call.show({"nodes": names, "forgotten": not dry_run}, text)


async def _forget_host(call: Call, host: str, *, force: bool) -> None:
    if await _forget_registrar(call, host):
        call.show({"node": host, "forgotten": True}, f"Removed {host} from the registry.")
        return
    checks = await call.get(f"/v1/health/node/{segment(host)}")
    lease = next((check for check in checks if check["CheckID"] == SERF_HEALTH), None)
    is_alive = lease is not None and lease["Status"] != "critical"
    if is_alive and not force:
        raise Conflict(f"{host} is alive: run `raftreg leave` there, or stop it first")
    await _confirm_member(call, host)
    if lease is not None and not is_alive:
        await call.client.agent.force_leave(host)
    # 401: access control is off.
    response = await call.client.request(
        "DELETE", f"{HOSTS_PATH}/{segment(host)}", accept=(200, 401)
    )
    revoked = response.status == 200 and response.json(bool)
    if is_alive:
        if not revoked:
            raise Conflict(f"{host} has no token from an invitation, and would register again")
        await call.client.catalog.deregister(checks[0]["Node"])
    if lease is None and not revoked:
        from raftreg_cli.external.advice import removal  # noqa: PLC0415  # heavy

        advice = await removal(call, host) or "`raftreg nodes` lists hosts"
        raise NotFound(f"no host {host!r} with an agent is registered; {advice}")
    text = f"Removed {host} from the registry{', and revoked its tokens' if revoked else ''}."
    call.show({"node": host, "forgotten": True}, text)


async def _confirm_member(call: Call, host: str) -> None:
    """Raise `NotConfirmed` if a host is a member of Raft, unless the user accepts that."""
    with suppress(Forbidden):
        members = await call.client.operator.raft_configuration(stale=True)
        if fold(host) in {fold(member.node) for member in members}:
            confirm(
                f"{host} is still a server of the cluster, and can't work without its tokens. "
                f"Run `raftreg operator raft remove {shlex.quote(host)}` first."
            )


async def _forget_registrar(call: Call, host: str) -> bool:
    """Remove the node of a Kubernetes registrar and its keys; False if `host` is no such node.

    Raises:
        Conflict: A registrar holds the lock.
    """
    entry = await call.client.catalog.node(host) if host.startswith(NODE_PREFIX) else None
    if entry is None or CLUSTER_META not in entry.node.meta:
        return False
    name = entry.node.name
    lock = await call.client.kv.get(LOCKS + name)
    if lock is not None and lock.session:
        raise Conflict(
            f"the registrar of {name} runs ({lock.value.decode(errors='replace')}): stop it first. "
            "A killed one counts as running for 20 s"
        )
    # The node is last, so that the command can be repeated after a failure.
    for prefix in (LOCKS, KUBERNETES_TIMES):
        await call.client.kv.delete(prefix + name)
    return await call.client.catalog.deregister(name)


@click.command()
@click.argument("node")
@click.argument("other", required=False)
@reads
@in_datacenter
@with_client
async def rtt(call: Call, node: str, other: str | None, read: Read) -> None:
    """Estimate the round-trip time between NODE and OTHER (default: the host that answers).

    The estimate comes from network coordinates; no packet is sent. Exit code 4 when a node has no
    coordinates yet.
    """
    if other is None:
        if call.client.datacenter:
            raise click.UsageError("--datacenter needs two hosts of that datacenter")
        own = await call.client.agent.self()
        other = str(own["Config"]["NodeName"])
    first, second = [await call.client.coordinate.node(name, read=read) for name in (node, other)]
    for name, rows in ((node, first), (other, second)):
        if not rows:
            raise NotFound(f"node {name!r} does not exist, or has no coordinates yet")
    pair = common(first, second)
    if pair is None:
        raise NotFound(f"nodes {node!r} and {other!r} have no network segment in common")
    seconds = round_trip_s(*pair)
    shape = {"node": node, "other": other, "rtt_ms": round(seconds * 1000, 3)}
    call.show(shape, f"{node} <-> {other}: {seconds * 1000:.3f} ms (estimated)")


def common(
    first: list[NodeCoordinate], second: list[NodeCoordinate]
) -> tuple[Coordinate, Coordinate] | None:
    """Return the coordinates of two nodes in a common segment; None when there is none."""
    others = {row.segment: row.coordinate for row in second}
    for row in first:
        if row.segment in others:
            return row.coordinate, others[row.segment]
    return None
