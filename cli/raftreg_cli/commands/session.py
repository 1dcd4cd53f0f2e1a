"""`raftreg session`: sessions, which hold locks."""

from typing import Any

import click

from raftreg.client.options import Read, segment
from raftreg.errors import NotFound
from raftreg.model import SessionBehavior
from raftreg_cli.call import Call, in_datacenter, reads, with_client
from raftreg_cli.durations import Duration
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import columns, printable

_HEADERS = ("ID", "NAME", "NODE", "TTL", "BEHAVIOR", "LOCK DELAY", "CHECKS")


@click.group(cls=LazyGroup)
def session() -> None:
    """Manage sessions. Locks belong to sessions."""


@session.command("create")
@click.option("--name", default="", help="Name of the session, shown in lists.")
@click.option(
    "--ttl",
    "ttl_s",
    type=Duration(blank=True),
    help="The session expires when it was not renewed for twice this time, 10s to 24h (default: no "
    "TTL).",
)
@click.option(
    "--behavior",
    type=click.Choice(["release", "delete"]),
    default="release",
    show_default=True,
    help="What happens to the locked keys when the session ends.",
)
@click.option(
    "--lock-delay",
    "lock_delay_s",
    type=Duration(),
    default="15s",
    show_default=True,
    help="Time after the session's end before its keys can be locked again.",
)
@click.option("--node", default="", help="Host of the session (default: the agent's).")
@in_datacenter
@harmless
@with_client
async def create(
    call: Call, name: str, ttl_s: float | None, behavior: str, lock_delay_s: float, node: str
) -> None:
    """Create a session and print its id."""
    if call.client.datacenter and not node:
        raise click.UsageError("--datacenter needs --node, a host of that datacenter")
    if node:
        await call.warn_if_missing(f"/v1/catalog/node/{segment(node)}", f"host {node!r}")
    found = await call.client.session.create(
        name=name,
        ttl_s=ttl_s or 0.0,
        behavior=SessionBehavior(behavior),
        lock_delay_s=lock_delay_s,
        node=node,
    )
    call.show({"ID": found}, printable(found))


@session.command("list")
@click.option("--node", help="Only sessions of this host.")
@reads
@in_datacenter
@with_client
async def list_(call: Call, node: str | None, read: Read) -> None:
    """List sessions."""
    path = f"node/{segment(node)}" if node else "list"
    _show(call, await call.get(f"/v1/session/{path}", **read.params()))


@session.command("info")
@click.argument("session_id", metavar="ID")
@reads
@in_datacenter
@with_client
async def info(call: Call, session_id: str, read: Read) -> None:
    """Show a session; exit code 4 when it does not exist."""
    found = await call.get(f"/v1/session/info/{segment(session_id)}", **read.params())
    if not found:
        raise NotFound(f"there is no session {session_id}")
    _show(call, found)


@session.command("renew")
@click.argument("session_id", metavar="ID")
@in_datacenter
@harmless
@with_client
async def renew(call: Call, session_id: str) -> None:
    """Restart the TTL of a session; exit code 4 when the session has ended."""
    path = f"/v1/session/renew/{segment(session_id)}"
    answer = await call.client.request("PUT", path, accept=(200, 404))
    if answer.status == 404:
        raise NotFound(f"there is no session {session_id}")
    _show(call, answer.json())


@session.command("destroy")
@click.argument("session_id", metavar="ID")
@in_datacenter
@harmless
@with_client
async def destroy(call: Call, session_id: str) -> None:
    """End a session and release its locks. It is no error if the session has ended already."""
    await call.warn_if_missing(f"/v1/session/info/{segment(session_id)}", f"session {session_id}")
    await call.client.session.destroy(session_id)
    call.show({"ID": session_id, "destroyed": True}, f"Session {session_id} has ended.")


def _show(call: Call, found: list[dict[str, Any]]) -> None:
    """Print sessions. Durations are those of Consul's JSON: `LockDelay` counts nanoseconds."""
    rows = [
        (
            row["ID"],
            row.get("Name") or "-",
            row.get("Node", ""),
            row.get("TTL") or "-",
            row.get("Behavior", ""),
            f"{row.get('LockDelay', 0) / 1e9:g}s",
            ",".join(row.get("NodeChecks") or row.get("Checks") or ()),
        )
        for row in found
    ]
    call.show(found, columns(_HEADERS, rows))
