"""`raftreg mesh split`: sends a share of a service's calls to a subset of its instances."""

from collections.abc import Mapping
from typing import Any

import click

from raftreg.client.options import segment
from raftreg.client.requester import ANY_STATUS
from raftreg.core.config.owners import owner_of, with_owner
from raftreg.errors import InvalidRequest
from raftreg.mesh.rollout.split_plan import plan, shares_text
from raftreg_cli.author import with_author
from raftreg_cli.call import Call, with_client
from raftreg_cli.config.batch import send
from raftreg_cli.config.cut_calls import cuts_calls, try_write, warn
from raftreg_cli.config.editing import entry_of
from raftreg_cli.output import printable

_HTTP = frozenset({"http", "http2", "grpc"})
Entry = dict[str, Any]


_EXAMPLES = """\b
Examples:
  raftreg mesh split api v2=10 --subset 'v2=Service.Meta.version == "v2"'
  raftreg mesh split api v2=50
  raftreg mesh rollback api
"""


@click.command("split", epilog=_EXAMPLES)
@click.argument("service")
@click.argument("shares", nargs=-1, metavar="[SUBSET=PERCENT]...")
@click.option(
    "--subset",
    "subsets",
    multiple=True,
    metavar="NAME=FILTER",
    help="Define a subset by a filter over health entries. Repeatable.",
)
@cuts_calls
@with_author
@with_client
async def split(
    call: Call,
    service: str,
    shares: tuple[str, ...],
    subsets: tuple[str, ...],
    author_headers: Mapping[str, str],
) -> None:
    """Send a percentage of the traffic of SERVICE to a subset of its instances.

    The other subsets share the rest in the same proportions as before. Without SUBSET=PERCENT the
    command shows the current split.
    """
    splitter, resolver = [
        await entry_of(call, kind, service) for kind in ("service-splitter", "service-resolver")
    ]
    percentages = {name: _percent(name, text) for name, text in map(_pair, shares)}
    if not percentages:
        legs = splitter.get("Splits", [])
        call.show(legs, printable(f"{service}: {shares_text(service, legs) or 'not split'}"))
        return
    await _require_http(call, service)
    found = plan(
        service, percentages, dict(map(_pair, subsets)), resolver=resolver, splitter=splitter
    )
    # A new entry goes with the other one: the owner could not remove subsets that it still needs.
    new = with_owner({}, owner_of(splitter or resolver))
    operations = [_write("splitter", service, splitter or new, Splits=found.splits)]
    if found.subsets is not None:
        operations.append(_write("resolver", service, resolver or new, Subsets=found.subsets))
    cuts = await try_write(call, operations)
    result = (await send(call, operations, author_headers)).json()
    shares_now = printable(shares_text(service, found.splits))
    shown = f"{service}: {shares_now} (revision {result['Revision']})"
    if await _can_roll_back(call, service):
        shown += f"\nTo undo: raftreg mesh rollback {service}"
    call.show({"Revision": result["Revision"], "Splits": found.splits}, shown)
    warn(cuts)


async def _can_roll_back(call: Call, service: str) -> bool:
    """Return whether the registry would undo the last change; it must know the old version."""
    path = f"/v1/mesh/rollback/{segment(service)}"
    response = await call.client.request("PUT", path, params={"dry-run": ""}, accept=ANY_STATUS)
    return response.status == 200


async def _require_http(call: Call, service: str) -> None:
    """Raise an InvalidRequest if the calls of a service can't be split, with the remedy."""
    chain = (await call.get(f"/v1/discovery-chain/{segment(service)}"))["Chain"]
    if chain["Protocol"] not in _HTTP:
        entry = f'{{"Kind": "service-defaults", "Name": "{service}", "Protocol": "http"}}'
        raise InvalidRequest(
            f"service {service!r} has the protocol {chain['Protocol']}; only http can be split. "
            f"If it uses http, set that first: echo '{entry}' | raftreg config write -"
        )


def _write(kind: str, service: str, old: Entry, **fields: Any) -> dict[str, Any]:
    """Return an operation that changes fields of an entry if it was not modified since the read."""
    entry = {**old, "Kind": f"service-{kind}", "Name": service, **fields}
    return {"Write": entry, "Cas": old.get("ModifyIndex", 0)}


def _pair(text: str) -> tuple[str, str]:
    """Parse a `NAME=VALUE` argument."""
    name, mark, value = text.partition("=")
    if not mark or not name.strip():
        raise click.UsageError(f"{text!r}: write NAME=VALUE")
    return name.strip(), value.strip()


def _percent(name: str, text: str) -> float:
    """Parse the share of a subset. A percent sign is accepted."""
    try:
        share = float(text.removesuffix("%"))
    except ValueError:
        share = -1.0
    if not 0 <= share <= 100:
        raise click.UsageError(f"{name}={text}: a share is a number from 0 to 100")
    return share
