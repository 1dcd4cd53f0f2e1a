"""Common parts of commands that read the history: moments, gaps, and reads without a leader."""

import functools
import re
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

import click

from raftreg.client.options import Consistency, Read
from raftreg.errors import Gone, InvalidRequest, NoLeader, NotFound
from raftreg.wording import counted, with_and
from raftreg_cli.call import Call, Command
from raftreg_cli.history.times import parse_moment, time_text
from raftreg_cli.output import Output, printable

if TYPE_CHECKING:
    from raftreg.client.history.api import Moment
    from raftreg.client.history.records import Gap, HistoryStatus, Past

#: Key in the context of a command whose answer may be incomplete.
_INCOMPLETE: Final = "raftreg.incomplete"
_RFC_3339: Final = r"(?<= )\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z"
_PARTS: Final = {"catalog": "the catalog", "other": "other objects"}


def moment_option[F: Callable[..., Any]](name: str, purpose: str) -> Callable[[F], F]:
    """Return an option that gives the command a `Moment`, or None."""
    forms = "12:03, 10m, '2026-12-29 12:03', or an index"
    return click.option(name, metavar="TIME", callback=_moment, help=f"{purpose}: {forms}.")


def _moment(ctx: click.Context, param: click.Parameter, text: str | None) -> Moment | None:
    try:
        return None if text is None else parse_moment(text, datetime.now(UTC))
    except ValueError as error:
        raise click.BadParameter(f"{text!r}: {error}", ctx, param) from None
    except OverflowError:
        raise click.BadParameter(f"{text!r} is out of range", ctx, param) from None


def shown(moment: datetime, *, round_up: bool = False) -> str:
    """Format a time for output; see `time_text`."""
    return time_text(moment, datetime.now(UTC), round_up=round_up)


def localized(message: str) -> str:
    """Return a server's message with its times in the local zone."""

    def local(found: re.Match[str]) -> str:
        records_begin = message.endswith(("begins at ", " to "), 0, found.start())
        with suppress(ValueError, OverflowError):
            return shown(datetime.fromisoformat(found[0]), round_up=records_begin)
        return found[0]

    return printable(re.sub(_RFC_3339, local, message))


def note(text: str) -> None:
    """Print a line that is no part of the result."""
    click.echo(printable(text), err=True)


def reads_history[**P](command: Command[P]) -> Command[P]:
    """Make a command exit with 1 after `report_gaps`, and show local times in its errors."""

    @functools.wraps(command)
    async def run(call: Call, /, *args: Any, **options: Any) -> int | None:
        meta = click.get_current_context().meta
        try:
            return await command(call, *args, **options) or int(_INCOMPLETE in meta)
        except (Gone, InvalidRequest) as error:
            if call.output is Output.JSON or not re.search(_RFC_3339, error.message):
                raise
            raise type(error)(localized(error.message)) from error
        except NotFound as error:
            if _INCOMPLETE not in meta:
                raise
            for line in f"As far as recorded, {error.message}".splitlines():
                note(line)
            return 1  # 4 would claim certainty

    return run


def gap_text(gap: Gap) -> str:
    """Describe a gap, or the beginning of the history."""
    end = shown(gap.to_time, round_up=True)
    if gap.from_time is not None:
        return f"no records from {shown(gap.from_time)} to {end}"
    parts = [_PARTS.get(part, part) for part in gap.of]
    return f"no records {f'of {with_and(parts)} ' if 0 < len(parts) < 3 else ''}before {end}"


def status_text(status: HistoryStatus | None) -> str:
    """Describe a server's history in one line; "" if it is unknown."""
    if status is None:
        return ""
    if not status.bytes_max and not status.problem:
        return f"off on {status.node}"
    begin = status.begin_time and f"since {shown(status.begin_time, round_up=True)}"
    gaps = [*dict.fromkeys(map(gap_text, sorted(status.gaps, key=lambda gap: gap.to_time)))]
    parts = (
        f"{begin or 'no records'} on {status.node}",
        "" if status.keeps_values else "former values are not kept",
        *gaps[-1:],
        counted(len(gaps) - 1, "earlier gap") if gaps[1:] else "",
        localized(status.problem),
    )
    return "; ".join(filter(None, parts))


def report_gaps(gaps: Iterable[Gap], *, has_since: bool = False) -> None:
    """Print each gap once. The beginning of the history is only a remark, unless `has_since`."""
    for text, gap in {gap_text(gap): gap for gap in gaps}.items():
        if gap.from_time is None and not has_since:
            note(f"The history has {text}.")
        else:
            note(f"may be incomplete: {text}")
            click.get_current_context().meta[_INCOMPLETE] = True


async def from_any_server[T](ask: Callable[..., Awaitable[T]], *args: Any, read: Read) -> T:
    """Call a read. Without a leader repeat it as a stale read, unless --consistent was given."""
    try:
        return await ask(*args, read=read)
    except NoLeader:
        if read.consistency is not Consistency.DEFAULT:
            raise
    return await ask(*args, read=Read(consistency=Consistency.STALE))


async def read_past[T](ask: Callable[..., Awaitable[Past[T]]], *args: Any, read: Read) -> T:
    """Return the value of a read at a moment; print the chosen index and the gaps."""
    past = await from_any_server(ask, *args, read=read)
    note(f"As of index {past.index}.")
    report_gaps(past.gaps)
    return past.value
