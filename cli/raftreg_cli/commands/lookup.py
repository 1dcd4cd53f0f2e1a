"""`raftreg lookup`: addresses of a service."""

from __future__ import annotations

from difflib import get_close_matches
from typing import Final

import click

from raftreg.client.options import Read
from raftreg.client.records import HealthEntry
from raftreg.config import join_host_port
from raftreg.errors import NotFound
from raftreg.model import Status
from raftreg_cli.call import Call, reads, with_client
from raftreg_cli.output import columns, counted

_OUTPUT_CHARS_MAX: Final = 100


@click.command()
@click.argument("service")
@click.option("--tag", "tags", multiple=True, help="Only instances with this tag. Repeatable.")
@click.option("--all", "everything", is_flag=True, help="Include unhealthy instances.")
@click.option("--one", is_flag=True, help="Print one instance, chosen at random.")
@reads
@with_client
async def lookup(
    call: Call, service: str, tags: tuple[str, ...], everything: bool, one: bool, read: Read
) -> None:
    """Print address and port of the healthy instances of SERVICE.

    Exit code 4 when there is none.
    """
    found = await call.client.health.service(service, tags=tags, passing=not everything, read=read)
    if not found:
        raise NotFound(await _reason(call, service, tags, read))
    if one:
        found = [call.client.rng.choice(found)]
    headers = ("ADDRESS", "NODE", "INSTANCE", "STATUS", "TAGS")
    rows = [
        (_target(e), e.node.name, e.service.id, e.status.value, ",".join(e.service.tags))
        for e in found
    ]
    call.show([_shape(entry) for entry in found], columns(headers, rows))


async def _reason(call: Call, service: str, tags: tuple[str, ...], read: Read) -> str:
    """Explain an empty result: unknown service, no instance with the tags, or none healthy."""
    known = await call.client.health.service(service, read=read)
    if not known:
        names = await call.client.catalog.services(read=read)
        label = service.partition(".service")[0]  # of a DNS name
        close = [label] if label in names else get_close_matches(service, names, n=1)
        meant = f"; did you mean {close[0]!r}?" if close else ""
        return f"no service {service!r} is registered{meant}"
    tagged = [entry for entry in known if set(tags) <= set(entry.service.tags)]
    count = counted(len(known), "instance")
    if not tagged:
        return f"{service!r} has {count}, none with {'the tags ' if len(tags) > 1 else 'tag '}" + (
            ", ".join(tags)
        )
    failing = next(
        (check for check in tagged[0].checks if check.status is not Status.PASSING), None
    )
    output = " ".join(failing.output.split())[:_OUTPUT_CHARS_MAX] if failing else ""
    return (
        f"{service!r} has {count}, none healthy{': ' if output else ''}{output} "
        f"(details: `raftreg services show {service}`)"
    )


def _target(entry: HealthEntry) -> str:
    return join_host_port(entry.address, entry.service.port)


def _shape(entry: HealthEntry) -> dict[str, object]:
    return {
        "service": entry.service.name,
        "id": entry.service.id,
        "node": entry.node.name,
        "address": entry.address,
        "port": entry.service.port,
        "tags": entry.service.tags,
        "meta": entry.service.meta,
        "status": entry.status.value,
    }
