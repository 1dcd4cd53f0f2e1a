"""`raftreg lookup`: addresses of a service."""

import shlex
from contextlib import suppress
from difflib import get_close_matches
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from raftreg.client.options import Read
from raftreg.client.records import HealthEntry
from raftreg.config import join_host_port
from raftreg.errors import Forbidden, NotFound
from raftreg.model import Status
from raftreg.wording import counted
from raftreg_cli.call import Call, in_datacenter, reads, with_client
from raftreg_cli.history.reading import moment_option, read_past, reads_history
from raftreg_cli.output import Columns, columns, printable

if TYPE_CHECKING:
    from raftreg.client.history.api import Moment

_OUTPUT_CHARS_MAX: Final = 100


class _Wanted(msgspec.Struct, frozen=True):
    """Conditions on the instances of a service; `meta` has pairs of key and value."""

    service: str
    tags: tuple[str, ...]
    meta: tuple[tuple[str, str], ...]
    filter_: str
    read: Read
    at: Moment | None

    async def find(self, call: Call, *, passing: bool) -> list[HealthEntry]:
        """Return the instances that meet all conditions."""
        only: dict[str, Any] = {"tags": self.tags, "filter_": self.filter_, "passing": passing}
        if self.at is None:
            found = await call.client.health.service(self.service, read=self.read, **only)
        else:
            ask = partial(call.client.history.service, **only)
            found = await read_past(ask, self.service, self.at, read=self.read)
        return [entry for entry in found if set(self.meta) <= entry.service.meta.items()]

    def __str__(self) -> str:
        tags = f"{'the tags' if len(self.tags) > 1 else 'tag'} {', '.join(self.tags)}"
        parts = [
            *([tags] if self.tags else []),
            *(f"{key}={value}" for key, value in self.meta),
            *([self.filter_] if self.filter_ else []),
        ]
        return " and ".join(parts)


def _pairs(
    ctx: click.Context, param: click.Parameter, texts: tuple[str, ...]
) -> tuple[tuple[str, str], ...]:
    """Split each KEY=VALUE."""
    pairs = [text.partition("=") for text in texts]
    if not all(key and sign for key, sign, _ in pairs):
        raise click.BadParameter("write KEY=VALUE, as in version=v2", ctx, param)
    return tuple((key, value) for key, _, value in pairs)


@click.command()
@click.argument("service")
@click.option("--tag", "tags", multiple=True, help="Only instances with this tag. Repeatable.")
@click.option(
    "--meta",
    multiple=True,
    metavar="KEY=VALUE",
    callback=_pairs,
    help="Only instances with this metadata. Repeatable.",
)
@click.option(
    "--filter",
    "filter_",
    default="",
    metavar="EXPRESSION",
    help="Only instances that match this expression, such as 'Node.Meta.zone == \"a\"'.",
)
@click.option("--all", "everything", is_flag=True, help="Include unhealthy instances.")
@click.option("--one", is_flag=True, help="Print one instance, chosen at random.")
@click.option("--plain", is_flag=True, help="Print only HOST:PORT, one per line, for scripts.")
@moment_option("--at", "Show the instances at this time")
@reads
@in_datacenter
@with_client
@reads_history
async def lookup(call: Call, /, everything: bool, one: bool, plain: bool, **wishes: Any) -> None:
    """Print address and port of the healthy instances of SERVICE.

    Exit code 4 when there is none, and 3 when the token may not read them.

    In a script: curl http://$(raftreg lookup web --one --plain)/
    """
    wanted = _Wanted(**wishes)
    found = await wanted.find(call, passing=not everything)
    if not found and wanted.at is not None:
        kind = f"instance with {wanted}" if str(wanted) else "instance"
        healthy, hint = ("", "") if everything else ("healthy ", "; --all includes unhealthy ones")
        raise NotFound(f"{wanted.service!r} had no {healthy}{kind} at that time{hint}")
    if not found:
        raise NotFound(await _reason(call, wanted))
    if one:
        found = [call.client.rng.choice(found)]
    lines = "\n".join(printable(_target(entry)) for entry in found)
    call.show([_shape(entry) for entry in found], lines if plain else _table(found))


def _table(found: list[HealthEntry]) -> Columns:
    """Return the table of instances; it has a last column VERSION if any instance has one."""
    headers = ("ADDRESS", "NODE", "INSTANCE", "STATUS", "TAGS", "VERSION")
    rows = [
        (
            _target(entry),
            entry.node.name,
            entry.service.id,
            entry.status.value,
            ",".join(entry.service.tags),
            entry.service.meta.get("version", ""),
        )
        for entry in found
    ]
    count = len(headers) if any(row[-1] for row in rows) else len(headers) - 1
    return columns(headers[:count], [row[:count] for row in rows])


async def _reason(call: Call, wanted: _Wanted) -> str:
    """Explain an empty result: unknown service, no instance as wanted, or none healthy."""
    service = wanted.service
    known = await call.client.health.service(service, read=wanted.read)
    if not known:
        return await unknown_service(call, service, wanted.read)
    matching = await wanted.find(call, passing=False) if str(wanted) else known
    if not matching:
        return f"{service!r} has {counted(len(known), 'instance')}, none with {wanted}"
    count = counted(len(matching), "instance") + (f" with {wanted}" if str(wanted) else "")
    failing = next(
        (check for check in matching[0].checks if check.status is not Status.PASSING), None
    )
    output = " ".join(failing.output.split())[:_OUTPUT_CHARS_MAX] if failing else ""
    details = "services show" if call.client.datacenter else "why"
    return (
        f"{service!r} has {count}, none healthy{': ' if output else ''}{printable(output)} "
        f"(details: `raftreg {details} {shlex.quote(printable(service))}{call.where}`)"
    )


async def unknown_service(call: Call, service: str, read: Read) -> str:
    """Return the message about a service without instances, with a similar name if any."""
    names: dict[str, list[str]] = {}
    with suppress(Forbidden):  # the token may read no other service
        names = await call.client.catalog.services(read=read)
    label = service.partition(".service")[0]  # of a DNS name
    close = [label] if label in names else get_close_matches(service, names, n=1)
    meant = f"; did you mean {close[0]!r}?" if close else ""
    return f"no service {service!r} is registered{meant}"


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
