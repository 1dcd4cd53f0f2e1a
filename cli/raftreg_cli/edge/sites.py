"""`raftreg edge add`, `list` and `remove`."""

import shlex
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from difflib import get_close_matches

import click
import msgspec

from raftreg.client.options import Read, segment
from raftreg.core.changes import fold
from raftreg.core.config.entries import INGRESS_GATEWAY, SERVICE_INTENTIONS
from raftreg.core.config.entry_table import CHAIN_KINDS
from raftreg.errors import Forbidden, RaftregError
from raftreg.mesh.edge import EDGE, EDGE_PORT
from raftreg.model import EXTERNAL_META, Status
from raftreg.wording import listed
from raftreg_cli.author import with_author
from raftreg_cli.call import Call, reads, with_client
from raftreg_cli.config import editing
from raftreg_cli.config.cut_calls import cuts_calls
from raftreg_cli.config.draft import Draft
from raftreg_cli.config.names import service_name
from raftreg_cli.edge import plan
from raftreg_cli.harms import harmless
from raftreg_cli.output import columns

_EXAMPLES = """\b
Examples:
  raftreg edge add shop.example.com web
  raftreg edge add '*.example.com' web
  raftreg edge add --tcp --port 1883 broker
"""
_PORT = click.IntRange(1, 65_535)
_name = click.option("--name", default=EDGE, show_default=True, help="Name of the edge.")
_tcp = click.option("--tcp", is_flag=True, help="A TCP listener: it has --port, and no HOST.")


@click.command(epilog=_EXAMPLES)
@click.argument("words", nargs=-1, required=True, metavar="[HOST] SERVICE")
@_name
@click.option("--port", type=_PORT, help=f"Port of the edge's listener.  [default: {EDGE_PORT}]")
@_tcp
@click.option("--replace", is_flag=True, help="Move a host that goes to another service.")
@cuts_calls
@with_author
@with_client
async def add(
    call: Call,
    words: tuple[str, ...],
    name: str,
    port: int | None,
    tcp: bool,
    replace: bool,
    author_headers: Mapping[str, str],
) -> None:
    """Send the requests for HOST to SERVICE. Running edges apply it at once.

    The same write allows the edge to call SERVICE, and sets a missing protocol. It is refused if an
    intention denies the edge by name, or if SERVICE has another protocol. Repeating it is harmless.
    """
    if len(words) != (1 if tcp else 2) or (tcp and port is None):
        raise click.UsageError("give HOST SERVICE, or --tcp --port PORT SERVICE")
    site = plan.Site(
        edge=service_name(name, "--name"),
        port=port or EDGE_PORT,
        protocol="tcp" if tcp else "http",
        host="" if tcp else plan.host_of(words[0]),
        service=service_name(words[-1], "SERVICE"),
    )
    callers = await _callers(call, site)

    async def planned() -> Draft:
        draft, _, needed = await _read(call, name, site.host, site.port, site.service)
        plan.add(draft, site, callers, needed, replace=replace)
        return draft

    draft = await editing.write_draft(call, planned, author_headers)
    with suppress(RaftregError):  # the site is written
        is_reported = any(line.startswith(f"Calls from {name} ") for line in draft.warnings)
        async for line in _warnings(call, site, is_reported=is_reported):
            draft.warnings.append(line)
    at = f" at port {site.port}" if site.host and site.port != EDGE_PORT else ""
    result = f"{site.host or f'Port {site.port}'}{at} goes to {site.service}."
    editing.show_draft(call, draft, msgspec.to_builtins(site), result)


@click.command()
@click.argument("host", required=False)
@_name
@click.option("--port", type=_PORT, help="Only at this port.  [default: all]")
@_tcp
@harmless
@with_author
@with_client
async def remove(
    call: Call,
    host: str | None,
    name: str,
    port: int | None,
    tcp: bool,
    author_headers: Mapping[str, str],
) -> None:
    """Take HOST offline. It is no error if the edge does not have it.

    An intention that `add` has created is deleted when the edge no longer needs it. The protocol of
    the service stays.
    """
    if bool(host) == tcp or (tcp and port is None):
        raise click.UsageError("give HOST, or --tcp --port PORT")
    stored = plan.stored_host(host) if host else ""
    if host and not stored:
        raise click.UsageError("HOST is a name such as shop.example.com")

    async def planned() -> Draft:
        draft, sites, needed = await _read(call, service_name(name, "--name"), stored, port)
        if host and not sites:
            plan.host_of(host)  # a URL must not look like a site that is offline
        plan.remove(draft, sites, needed)
        draft.warnings += plan.still_served(draft.body(INGRESS_GATEWAY, name), stored)
        return draft

    draft = await editing.write_draft(call, planned, author_headers)
    missing = f"Nothing to remove: `raftreg edge list` shows the sites of {name}."
    if host and not draft.done:
        draft.warnings.append(f"There is no site {host!r}.")
    data = {"Edge": name, "Host": stored, "Removed": bool(draft.done)}
    editing.show_draft(call, draft, data, "" if draft.done else missing)


@click.command("list")
@reads
@with_client
async def list_(call: Call, read: Read) -> None:
    """List the sites of all edges, and the hosts on which these run."""
    found, rows = [], []
    for entry in await call.get(f"/v1/config/{INGRESS_GATEWAY}", **read.params()):
        running = await _running(call, entry["Name"], read)
        for site in plan.sites_of(entry["Name"], entry):
            found.append(msgspec.to_builtins(site) | {"RunningOn": running})
            state = f"closed: {site.closed}" if site.closed else ",".join(running) or "not running"
            rows.append((site.host or "(tcp)", site.service, site.port, site.edge, state))
    empty = "There are no sites. `raftreg edge add HOST SERVICE` adds one."
    call.show(found, columns(("HOST", "SERVICE", "PORT", "EDGE", "RUNS ON"), rows, empty))


async def _read(
    call: Call, edge: str, host: str, port: int | None, service: str = ""
) -> tuple[Draft, list[plan.Site], set[str]]:
    """Read the entries for a change of a host, which then goes to `service`, if there is one.

    Returns:
        The draft, the present sites of the host, and `needed` of `plan.remove`.
    """
    entry = await editing.entry_of(call, INGRESS_GATEWAY, edge)
    sites = plan.found_at(edge, entry, host, port)
    leaving = [each for each in sites if fold(each.service) != fold(service)]
    keys = [(SERVICE_INTENTIONS, each.service) for each in leaving]
    read = await editing.entries_of(call, *keys, *(editing.keys_of(service) if service else ()))
    needed: set[str] = set()
    if leaving:
        staying = {fold(s.service) for s in plan.sites_of(edge, entry) if s not in leaving}
        staying.add(fold(service))
        only = editing.name_filter(staying)
        lists = [await call.get(f"/v1/config/{kind}", filter=only) for kind in CHAIN_KINDS]
        for each in staying & {fold(entry["Name"]) for found in lists for entry in found}:
            needed.update(await _targets(call, each))
    return Draft({(INGRESS_GATEWAY, edge): entry, **read}), sites, needed


async def _targets(call: Call, service: str) -> list[str]:
    """Return the services to which the router, splitter and resolver of a service lead."""
    chain = (await call.get(f"/v1/discovery-chain/{segment(service)}"))["Chain"]
    return sorted({each["Service"] for each in chain["Targets"].values()})


async def _callers(call: Call, site: plan.Site) -> list[str]:
    """Return the other services that call a service now, or whose sidecars declare it."""
    found = set()
    with suppress(Forbidden):
        rows = (await call.get("/v1/mesh/traffic", service=site.service))["Edges"]
        found = {row["Source"] for row in rows if fold(row["Destination"]) == fold(site.service)}
    declares = f'ServiceProxy.Upstreams.DestinationName == "{site.service}"'
    sidecars = await call.get("/v1/catalog/services", filter=declares)
    return sorted(found.union(e.removesuffix("-sidecar-proxy") for e in sidecars) - {site.edge})


async def _running(call: Call, edge: str, read: Read) -> list[str]:
    """Return the nodes on which an edge is healthy."""
    return [
        each.node.name
        for each in await call.client.health.service(edge, read=read)
        if each.service.kind == INGRESS_GATEWAY and each.status is not Status.CRITICAL
    ]


async def _warnings(call: Call, site: plan.Site, *, is_reported: bool) -> AsyncIterator[str]:
    """Describe what keeps the requests of a new site from their service.

    With `is_reported`, the servers have named the failing calls, as they do for a running edge.
    """
    targets = await _targets(call, site.service)
    known = [fold(name) for name in await call.get("/v1/catalog/services")]
    if not any(fold(each) in known for each in targets):
        close = get_close_matches(fold(site.service), known, n=1)
        meant = f" If you meant {close[0]}, repeat this with it and --replace." if close else ""
        if close or not is_reported:
            yield f"No instance of {site.service} is registered.{meant}"
    if line := await _port_warning(call, site):
        yield line
    if any(each.service.kind == "" for each in await call.client.health.service(site.edge)):
        yield f"A service is also named {site.edge}. It may call whatever the edge may call."
    if not await _running(call, site.edge, Read()):
        start = (
            "`sudo systemctl enable --now raftreg-edge` or `raftreg edge run`"
            if site.edge == EDGE
            else f"`raftreg edge run --name {site.edge}`"
        )
        yield f"No edge runs yet. Start it on the host of the front proxy: {start}."
    for other in (each for each in targets if fold(each) != fold(site.service) and not is_reported):
        draft = Draft(await editing.entries_of(call, *editing.keys_of(other)))
        if [each.action for each in draft.covering([site.edge], other)[site.edge][:1]] == ["deny"]:
            yield (
                f"The routes of {site.service} lead to {other}, which {site.edge} may not call. To "
                f"allow it: `raftreg intention create --replace {shlex.join([site.edge, other])}`."
            )


async def _port_warning(call: Call, site: plan.Site) -> str:
    """Describe a port that the front proxy will not reach by itself; "" for the usual one."""
    if owners := await _owners(call, site.port):
        return (
            f"Port {site.port} belongs to {listed(owners)}, as that of an instance, its sidecar or "
            "an upstream. An edge on the same host can't share it: --port is that of the edge."
        )
    is_usual = not site.host or site.port == EDGE_PORT
    return "" if is_usual else f"The front proxy must send {site.host} to port {site.port}."


async def _owners(call: Call, port: int) -> list[str]:
    """Return the services that use a port on any host of the cluster."""
    fields = "Port", "Proxy.LocalServicePort", "Proxy.Upstreams.LocalBindPort"
    uses = " or ".join(f"Service{field} == {port}" for field in fields)
    here = f'ServiceKind != "{INGRESS_GATEWAY}" and "{EXTERNAL_META}" not in NodeMeta'
    names = await call.get("/v1/catalog/services", filter=f"({uses}) and {here}")
    return sorted({name.removesuffix("-sidecar-proxy") for name in names})
