"""`raftreg history` and `raftreg kv history`: the timeline, and former values of keys."""

from collections.abc import Iterable
from contextlib import aclosing, nullcontext, suppress
from typing import Any

import click
from msgspec.structs import astuple

from raftreg.client.history.api import PAGE_SIZE_MAX
from raftreg.client.history.records import Gap, Page, Record
from raftreg.client.options import Read, segment
from raftreg.core.config.entry_diff import Difference
from raftreg.errors import Forbidden, Gone, NotFound, RaftregError
from raftreg_cli.call import Call, in_datacenter, reads, with_client
from raftreg_cli.config.diff_text import difference_line
from raftreg_cli.harms import confirm, harms
from raftreg_cli.history import reading
from raftreg_cli.history.copies import note_copies
from raftreg_cli.kv.names import folder_of, keep_slash_option, meant
from raftreg_cli.lazy import ListingGroup
from raftreg_cli.output import Output, columns, plain_lines, printable

_limit_option = click.option(
    "--limit",
    type=click.IntRange(min=1),
    default=100,
    show_default=True,
    help="Show only this many of the newest changes.",
)


@click.group(cls=ListingGroup)
def history() -> None:
    """Show what changed, when and by whom; erase former values."""


@history.command("list")
@reading.moment_option("--since", "Only changes after this time")
@reading.moment_option("--until", "Only changes up to this time")
@click.option("--service", metavar="NAME", help="Only this service, its hosts and configuration.")
@click.option("--node", metavar="NAME", help="Only this host.")
@click.option("--key", metavar="KEY", help="Only this key; with a final slash, all keys below it.")
@click.option("--prefix", help="Only keys that begin with this text.")
@click.option(
    "--by", metavar="NAME", help="Only this person, host, grant's user or login's subject."
)
@click.option("--accessor", metavar="ID", help="Only this token: 8 or more characters of its id.")
@_limit_option
@click.option("--follow", "-f", is_flag=True, help="Keep printing changes, until Ctrl-C.")
@keep_slash_option
@reads
@in_datacenter
@with_client
@reading.reads_history
async def list_(call: Call, /, limit: int, follow: bool, read: Read, **wanted: Any) -> None:
    """Show what changed, when and by whom, the newest change last.

    Changes of access control and configuration show old and new values. Exit code 1 if records are
    missing. Without a change to show: 3 if the token may not see all, and 4 for an unknown name.

    --follow with --since prints all changes since then, whatever --limit is. With --follow --json,
    each line is a change, or an object with a Gap.

    `raftreg history erase` and `raftreg history values` control former values of keys.
    """
    if wanted["key"] is not None and wanted["prefix"] is not None:
        raise click.UsageError("--key and --prefix exclude each other")
    if (wanted["key"] or "").endswith("/"):
        wanted["prefix"] = wanted.pop("key")
    for name in ("key", "prefix"):
        wanted[name] = wanted.get(name) and await meant(call, wanted[name])
    if not follow:
        await _show(call, wanted, limit, read)
        return
    if wanted.pop("until") is not None:
        raise click.UsageError("--follow and --until exclude each other")
    if wanted["since"] is None:
        page = await reading.from_any_server(_newest, call, wanted, limit, read=read)
        _show_lines(call, page, has_since=False)
        wanted["since"] = page.index
    await _follow(call, wanted)


async def _follow(call: Call, wanted: dict[str, Any]) -> None:
    async with aclosing(call.client.history.follow(**wanted)) as pages:
        page = await anext(pages)
        if doubt := page.hidden or page.unknown:
            reading.note(f"Note: {doubt}.")
        _show_lines(call, page, has_since=True)
        async for page in pages:
            _show_lines(call, page, has_since=True)


@click.command("history")
@click.argument("key")
@_limit_option
@keep_slash_option
@reads
@in_datacenter
@with_client
@reading.reads_history
async def of_key(call: Call, key: str, limit: int, read: Read) -> None:
    """Show the changes of KEY; with a final slash, of all keys below it.

    `raftreg kv get KEY --at 8841` prints the value that the change at index 8841 wrote, and
    `raftreg kv undo 8841` reverts the change. Exit code 1 if records are missing.
    """
    key = await meant(call, key)
    await _show(call, {"prefix" if key[-1:] in ("", "/") else "key": key}, limit, read)


@history.command()
@click.argument("key", required=False)
@click.option("--recurse", is_flag=True, help="Also erase for the keys below KEY/.")
@click.option("--service", metavar="NAME", help="Instead of KEY: this service and its sidecar.")
@click.option("--node", metavar="NAME", help="Instead of KEY: this host and its own checks.")
@keep_slash_option
@harms("erases the former values of all keys")
@with_client
async def erase(call: Call, /, key: str | None, recurse: bool, **named: str | None) -> None:
    """Erase the former values of KEY on all servers; its present value and its timeline stay.

    For a service or a host, erase the former metadata, tags and outputs of checks. Exit code 4 if
    the name neither exists nor is in the history.
    """
    wanted = {kind: name for kind, name in named.items() if name is not None}
    if len(wanted) + (key is not None) != 1 or (wanted and recurse):
        raise click.UsageError("give KEY, --service or --node; --recurse is only for KEY")
    if key is None:
        await _erase_catalog(call, *wanted.popitem())
    elif key.endswith("/") and not recurse:
        raise click.UsageError("KEY ends with a slash: add --recurse for the keys below it")
    else:
        await _erase_keys(call, await meant(call, key), recurse=recurse)


@history.command()
@click.argument("state", type=click.Choice(["on", "off"]), required=False)
@harms("erases the former values of all keys")
@with_client
async def values(call: Call, state: str | None) -> None:
    """Show or set whether the cluster keeps former values of keys; off also erases them all."""
    keeps = state == "on"
    if state == "off" and (await call.client.history.status()).keeps_values:
        confirm("This would erase the former values of ALL keys, and keep no further ones.")
    if state is None:
        keeps = (await call.client.history.status()).keeps_values
    else:
        await call.client.history.settings(keeps_values=keeps)
    call.show({"keeps_values": keeps}, f"Former values of keys are {'' if keeps else 'not '}kept.")
    if state == "off":
        await note_copies(call)


async def _erase_keys(call: Call, key: str, *, recurse: bool) -> None:
    prefix, erased, is_present = folder_of(key), dict[str, dict[str, Any]](), False
    if recurse:
        if not key:
            confirm("This would erase the former values of ALL keys.")
        await call.client.history.erase(prefix, recurse=True)
        erased[f"all keys under {prefix!r}"] = {"prefix": prefix}
    if key != prefix or not recurse:
        with suppress(Forbidden) if recurse else nullcontext():  # a token may cover only the folder
            await call.client.history.erase(key)
            erased[repr(key)] = {"key": key}
    with suppress(RaftregError):
        below = recurse and await call.client.kv.keys(prefix, separator="/")
        is_present = bool(below or await call.client.kv.get(key))
    subject = ", and of ".join(erased)
    if key and not is_present:
        await _require_records(call, subject, erased.values())
    data = {"key": key, "erased": True, "recurse": recurse}
    call.show(data, f"Erased the former values of {subject}.")
    await note_copies(call)
    if is_present:
        reading.note(
            f"{'A key under ' if recurse else ''}{key!r} still has a present value. "
            "To remove that too, change or delete the key, and erase again."
        )


async def _erase_catalog(call: Call, kind: str, name: str) -> None:
    names, is_present = await call.client.history.erase_catalog(**{kind: name}), False
    with suppress(RaftregError):
        is_present = bool(await call.get(f"/v1/catalog/{kind}/{segment(name)}"))
    if not is_present:
        await _require_records(call, repr(name), [{kind: name}])
    text = f"Erased the former rows and check outputs of {' and '.join(map(repr, names))}."
    call.show({kind: name, "erased": True, "names": names}, text)
    await note_copies(call)
    if kind == "service" and not names[-1].endswith("-sidecar-proxy"):
        reading.note("The token may not write its sidecar, which may have the same metadata.")
    if is_present:
        reading.note(
            f"{name!r} is still registered. If it still has the secret, change or deregister it, "
            "and erase again."
        )


async def _require_records(call: Call, subject: str, filters: Iterable[dict[str, Any]]) -> None:
    """Raise `NotFound` if the timeline is readable, and has only erasures for these filters.

    Call it after the erasure: other servers may have records that this one lacks.
    """
    try:
        pages = [await _newest(call, wanted, PAGE_SIZE_MAX, read=Read()) for wanted in filters]
    except RaftregError:
        return
    kinds = {change.kind for page in pages for change in page.changes}
    if kinds <= {"erasure", "catalog-erasure"} and not any(page.cursor for page in pages):
        raise NotFound(f"no change of {subject} is recorded. Is the name right?")


async def _newest(call: Call, wanted: dict[str, Any], limit: int, *, read: Read) -> Page:
    """Return the newest changes, oldest first. The page has a cursor if older changes exist."""
    changes: list[Record] = []
    gaps: list[Gap] = []
    index, size = 0, min(limit + 1, PAGE_SIZE_MAX)
    async with aclosing(call.client.history.timeline(page_size=size, read=read, **wanted)) as pages:
        async for page in pages:
            index = index or page.index  # later pages lack the changes since the first one
            changes += page.changes
            gaps += page.gaps
            if len(changes) > limit:
                gaps = [gap for gap in gaps if gap.last_index >= changes[limit - 1].index]
                break
    cursor = "older" if len(changes) > limit else ""
    shown = tuple(reversed(changes[:limit])), tuple(dict.fromkeys(gaps))
    return Page(*shown, cursor, index, page.hidden, page.unknown)


async def _show(call: Call, wanted: dict[str, Any], limit: int, read: Read) -> None:
    page = await reading.from_any_server(_newest, call, wanted, limit, read=read)
    has_bound = wanted.get("since") is not None
    if not page.changes:
        has_bound |= wanted.get("until") is not None
        await _check_empty(call, page, wanted, read)
    count = 4 if any(change.by for change in page.changes) else 3
    rows = [_cells(change)[:count] for change in page.changes]
    table = columns(("INDEX", "TIME", "CHANGE", "BY")[:count], rows, "No change is recorded.")
    values = ["", *map(_values, page.changes)]
    text = any(values) and "\n".join(map(str.__add__, plain_lines(table), values, strict=True))
    data = {"Changes": page.changes, "Gaps": page.gaps, "More": bool(page.cursor)}
    call.show(data | {"Hidden": page.hidden or ""}, text or table)
    if page.hidden:
        reading.note(f"Changes may be hidden: {page.hidden}.")
    if page.cursor:
        reading.note(f"There are older changes: raise --limit above {limit}.")
    reading.report_gaps(page.gaps, has_since=has_bound)


async def _check_empty(call: Call, page: Page, wanted: dict[str, Any], read: Read) -> None:
    """Raise an error unless an empty result means that nothing has happened.

    A name that does not exist now is right if it has changes at another time.
    """
    if page.hidden is None:
        raise Gone("no change is shown, but a server of 0.5 does not say if it hides some")
    if page.hidden:
        raise Forbidden(f"no change is visible: {page.hidden}")
    if page.unknown:
        ever = wanted | {"since": None, "until": None}
        if not (await reading.from_any_server(_newest, call, ever, 1, read=read)).changes:
            reading.report_gaps(page.gaps)
            raise NotFound(f"{page.unknown}, and no such change is recorded")


def _values(change: Record) -> str:
    """Return the old and new values of a change, each after a line break."""
    lines = [difference_line(Difference(*astuple(each))) for each in change.differences]
    lines += ["… cut: the record keeps no more"] * change.cut
    return "".join(f"\n    {printable(line)}" for line in lines)


def _show_lines(call: Call, page: Page, *, has_since: bool) -> None:
    reading.report_gaps(page.gaps, has_since=has_since)
    if call.output is Output.JSON:
        for gap in page.gaps:
            call.show_line({"Gap": gap}, "")
    for change in page.changes:
        *cells, by = _cells(change)
        call.show_line(
            change, printable("  ".join(cells) + (by and f"  by {by}")) + _values(change)
        )


def _cells(change: Record) -> tuple[str, ...]:
    by = change.by.text if change.by else ""
    return str(change.index), reading.shown(change.time), change.text, by
