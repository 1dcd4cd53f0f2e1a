"""`raftreg external add`, `list` and `remove`."""

from collections.abc import Mapping
from contextlib import suppress

import click

from raftreg.client.options import Read, segment
from raftreg.core.changes import fold
from raftreg.core.config.common_rules import WILDCARD
from raftreg.core.config.entry_table import CHAIN_KINDS
from raftreg.errors import Conflict, RaftregError
from raftreg.model import OUTSIDE_NODE_PREFIX
from raftreg_cli.author import with_author
from raftreg_cli.call import Call, reads, with_client
from raftreg_cli.config import editing
from raftreg_cli.config.batch import send
from raftreg_cli.config.cut_calls import cuts_calls
from raftreg_cli.config.draft import Draft, Json
from raftreg_cli.config.names import service_name
from raftreg_cli.external import plan, trust
from raftreg_cli.external.listing import described, outside_services
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import columns
from raftreg_cli.values import not_blank

_EXAMPLES = """\b
Examples:
  raftreg external add db tcp://db.example.net:5432 --allow api
  raftreg external add pay https://api.pay.example --allow api
"""


@click.group(cls=LazyGroup)
def external() -> None:
    """Call databases and APIs without an agent through the mesh (docs/guides/external.md)."""


@external.command(epilog=_EXAMPLES)
@click.argument("name")
@click.argument("url")
@click.option(
    "--allow", multiple=True, metavar="SERVICE", help="Allow a caller, and deny others. Repeatable."
)
@click.option(
    "--trust",
    "trust_file",
    metavar="FILE",
    help="CA certificates for TLS, on the callers' hosts.  [default: the system's]",
)
@click.option(
    "--check-http",
    type=not_blank,
    metavar="URL",
    help="Check with a GET request, not a TCP connection.",
)
@click.option("--no-check", is_flag=True, help="Do not check the service.")
@cuts_calls
@with_author
@with_client
async def add(
    call: Call,
    name: str,
    url: str,
    allow: tuple[str, ...],
    trust_file: str | None,
    check_http: str | None,
    no_check: bool,
    author_headers: Mapping[str, str],
) -> None:
    """Register the outside service NAME at a URL.

    The schemes are tcp, http, https, grpc and grpcs. Callers send plaintext to their sidecar, which
    adds verified TLS for https and grpcs. Repeat the command to complete an interrupted run, to
    allow more callers, or to change the URL. While the URL is the same, options that are left out
    keep their values.
    """
    if no_check and check_http is not None:
        raise click.UsageError("--check-http and --no-check exclude each other")
    check = "" if check_http is None else plan.check_url(check_http)
    wanted = plan.Wanted(
        name=fold(service_name(name, "NAME")),
        target=plan.target_of(url),
        callers=tuple(c if c == WILDCARD else service_name(c, "--allow") for c in allow),
        trust=trust_file or "",
        check=None if no_check else check,
    )
    name = wanted.name
    if trust_file is not None and not wanted.target.has_tls:
        raise click.UsageError("--trust needs an https:// or grpcs:// URL")
    warnings = [] if trust_file is None else trust.examine(trust_file)
    if trust_file and check.startswith("https:"):
        warnings.append("Servers verify --check-http with their system's roots, not with --trust.")
    await _require_possible(call, wanted)

    async def planned() -> Draft:
        draft = Draft(await editing.entries_of(call, plan.ENTRY, *editing.keys_of(name)))
        plan.add(draft, wanted, await _rows(call, name))
        return draft

    draft = await editing.write_draft(call, planned, author_headers)
    try:
        await _register(call, wanted)
    except RaftregError as error:
        error.message += f". {name} is listed, but may lack its instance: repeat the command"
        raise
    draft.warnings += warnings
    data = {"Name": name, "URL": str(wanted.target), "Callers": plan.callers_of(draft, name)}
    editing.show_draft(call, draft, data, f"{name} goes to {wanted.target}.")


@external.command()
@click.argument("name")
@harmless
@with_author
@with_client
async def remove(call: Call, name: str, author_headers: Mapping[str, str]) -> None:
    """Remove an outside service, and the intentions that `add` has created.

    Its service-defaults stay. It is no error if there is no such service, and repeating the command
    completes an interrupted run.
    """
    name = fold(service_name(name, "NAME"))
    # Hidden rows would look like missing ones, and the instance would outlast its entry.
    await editing.versions(call, node=OUTSIDE_NODE_PREFIX + name, service=name)

    async def planned() -> Draft:
        keys = plan.ENTRY, *editing.keys_of(name), *((kind, name) for kind in CHAIN_KINDS)
        draft = Draft(await editing.entries_of(call, *keys))
        plan.remove(draft, name, await _rows(call, name))
        return draft

    if operations := (await planned()).operations():
        with suppress(Conflict):  # permissions are checked first
            await send(call, operations, author_headers, flags=["dry-run"])
    was_registered = await _deregister(call, name)
    draft = await editing.write_draft(call, planned, author_headers)
    removed = was_registered or bool(operations)
    text = f"Removed {name}." if removed else f"Nothing to remove: {name} is no outside service."
    editing.show_draft(call, draft, {"Name": name, "Removed": removed}, text)


@external.command("list")
@reads
@with_client
async def list_(call: Call, read: Read) -> None:
    """List the outside services, with their health and the services that may call them."""
    found = await described(call, (await outside_services(call, read)).values(), read)
    rows = [
        (
            each["Name"],
            ",".join(each["URLs"]) or "-",
            each["Status"],
            ",".join(each["Callers"]) or "-",
            each["Trust"] or "-",
        )
        for each in found
    ]
    empty = "There are no outside services. `raftreg external add NAME URL` adds one."
    call.show(found, columns(("NAME", "URL", "STATUS", "CALLERS", "TRUST"), rows, empty))


async def _rows(call: Call, name: str) -> list[Json]:
    found: list[Json] = await call.get(f"/v1/health/service/{segment(name)}")
    return found


async def _require_possible(call: Call, wanted: plan.Wanted) -> None:
    """Raise the errors that would otherwise follow the first write, or that no write has."""
    node = OUTSIDE_NODE_PREFIX + wanted.name
    await editing.versions(call, node=node, service=wanted.name)
    found = await call.get(f"/v1/catalog/node/{segment(node)}")
    if found and plan.has_agent(found["Node"]):
        raise Conflict(f"the node {node} is a host of the cluster: use another NAME")


async def _register(call: Call, wanted: plan.Wanted) -> None:
    name = wanted.name
    present = next((row for row in await _rows(call, name) if plan.is_own(name, row)), None)
    if wanted.check is None and present:
        await call.client.catalog.deregister(
            OUTSIDE_NODE_PREFIX + name, check_id=plan.check_id(name)
        )
    await call.client.request(
        "PUT", "/v1/catalog/register", json=plan.registration(wanted, present)
    )


async def _deregister(call: Call, name: str) -> bool:
    """Remove the instance, and its node unless that has others. False if there is no such node."""
    node = OUTSIDE_NODE_PREFIX + name
    found = await call.get(f"/v1/catalog/node/{segment(node)}")
    if not found or plan.has_agent(found["Node"]):
        return False
    is_shared = bool(found["Services"].keys() - {name})
    await call.client.catalog.deregister(node, service_id=name if is_shared else "")
    return not is_shared or name in found["Services"]
