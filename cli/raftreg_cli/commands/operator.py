"""`raftreg operator`: management of the server cluster."""

from collections.abc import Mapping
from shlex import quote
from typing import Any

import click

from raftreg.client.cluster import RaftServer
from raftreg.config import RAFT_PORT_DEFAULT, join_host_port, split_host_port
from raftreg.errors import Conflict, NotFound
from raftreg.server.cluster.members import Member, state
from raftreg_cli.call import Call, with_client
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import columns
from raftreg_cli.status.command import servers


@click.group(
    cls=LazyGroup,
    found_at={
        "recover": "raftreg_cli.commands.recover:recover",
    },
)
def operator() -> None:
    """Manage the server cluster."""


@operator.group()
def raft() -> None:
    """List, add and remove servers, or change the leader."""


@raft.command("peers")
@click.option("--stale", is_flag=True, help="Answer from any server, even without a leader.")
@with_client
async def peers(call: Call, stale: bool) -> None:
    """List the servers. For an unreachable server, ROLE shows the time since its last contact."""
    found = await call.client.operator.raft_configuration(stale=stale)
    seen = {server.id: server for server in await servers(call)}
    rows = [
        (peer.node, peer.address, _role(peer, seen.get(peer.id)), _vote(peer), peer.id)
        for peer in sorted(found, key=lambda peer: peer.node)
    ]
    shapes = [
        {
            "node": peer.node,
            "address": peer.address,
            "leader": peer.leader,
            "voter": peer.voter,
            "id": peer.id,
            "alive": seen[peer.id].alive if peer.id in seen else None,
            "contact_s": seen[peer.id].contact_s if peer.id in seen else None,
        }
        for peer in found
    ]
    call.show(shapes, columns(("NODE", "ADDRESS", "ROLE", "VOTER", "ID"), rows))


@raft.command("add")
@click.argument("address", metavar="HOST[:RAFTPORT]")
@click.option(
    "--id",
    "server_id",
    required=True,
    help="ID of the server: the file `raft/server-id` in its data directory.",
)
@click.option("--name", required=True, help="Node name of the server.")
@harmless
@with_client
async def add(call: Call, address: str, server_id: str, name: str) -> None:
    """Add a running server by hand. It becomes a voter when it has caught up.

    Not needed for servers that are started with --join.
    """
    target = join_host_port(*split_host_port(address, RAFT_PORT_DEFAULT))
    await call.client.operator.add_peer(server_id=server_id, name=name, address=target)
    data = {"id": server_id, "name": name, "address": target, "added": True}
    call.show(data, f"{name} at {target} is a voting member.")


@raft.command("remove")
@click.argument("server", metavar="NAME|ID|ADDRESS")
@harmless
@with_client
async def remove(call: Call, server: str) -> None:
    """Remove a server from the cluster, dead or alive. Its data can't be used again.

    Its host leaves the catalog within seconds.
    """
    found = await _server(call, server)
    await call.client.operator.remove_peer(server_id=found.id)
    text = (
        f"Removed {found.node} from the cluster. Now stop it, and do not use its data directory "
        f"again.\nIf it has a token from `init` or `join`, `raftreg forget {quote(found.node)}` "
        "revokes it."
    )
    call.show({"id": found.id, "name": found.node, "removed": True}, text)


@raft.command("transfer-leader")
@click.argument("server", metavar="[NAME|ID|ADDRESS]", required=False)
@harmless
@with_client
async def transfer_leader(call: Call, server: str | None) -> None:
    """Make a server the leader (default: the server with the newest data)."""
    server_id = (await _server(call, server)).id if server else ""
    answer = await call.client.operator.transfer_leader(server_id)
    leader = next(
        (peer for peer in await call.client.operator.raft_configuration(stale=True) if peer.leader),
        None,
    )
    text = f"{leader.node} leads now." if leader else "Leadership was transferred."
    call.show(answer, text)


@operator.group()
def autopilot() -> None:
    """Show the health of the servers."""


@autopilot.command("health")
@with_client
async def autopilot_health(call: Call) -> int:
    """Show the health of the servers; exit code 1 when one is unhealthy."""
    found = await call.client.operator.autopilot_health()
    rows = [
        (
            peer.get("Name", ""),
            peer.get("Address", ""),
            "healthy" if peer.get("Healthy") else "failed",
            "leader" if peer.get("Leader") else "follower",
            "yes" if peer.get("Voter") else "no",
            peer.get("LastTerm", ""),
            peer.get("LastIndex", ""),
            peer.get("LastContact", ""),
            _disk(peer),
        )
        for peer in found.get("Servers", [])
    ]
    headers = ("NODE", "ADDRESS", "HEALTH", "ROLE", "VOTER", "TERM", "INDEX", "LAST CONTACT")
    call.show(found, columns((*headers, "DISK"), rows))
    return 0 if found.get("Healthy") else 1


def _disk(server: Mapping[str, Any]) -> str:
    """Return free space and time of syncs, as far as they are known."""
    total, sync_ms = server.get("DiskTotalBytes"), server.get("FsyncP99Ms")
    free = f"{server['DiskFreeBytes'] / total:.0%} free" if total else ""
    return ", ".join(filter(None, (free, f"syncs within {sync_ms:g} ms" if sync_ms else ""))) or "-"


def _role(server: RaftServer, seen: Member | None) -> str:
    """Return the text for ROLE. `seen` is the server as the leader sees it; None: unknown."""
    if seen is not None and not seen.alive:
        return f"follower ({state(seen)})"
    return "leader" if server.leader else "follower"


def _vote(server: RaftServer) -> str:
    return "yes" if server.voter else "no"


async def _server(call: Call, named: str) -> RaftServer:
    """Return the server with this name, id or address.

    Raises:
        NotFound: There is no such server.
        Conflict: Several servers have this name, for example one that returned without its data.
    """
    found = [
        peer
        for peer in await call.client.operator.raft_configuration(stale=True)
        if named in (peer.id, peer.node, peer.address)
    ]
    if not found:
        raise NotFound(f"no server {named!r}; `raftreg operator raft peers` lists them")
    if len(found) > 1:
        ids = ", ".join(peer.id for peer in found)
        raise Conflict(f"several servers have the name {named!r}: use an ID ({ids})")
    return found[0]
