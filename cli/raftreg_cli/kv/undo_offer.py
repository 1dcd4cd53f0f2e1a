"""The command that undoes some writes of keys. It is printed only if the history allows it."""

import asyncio
import itertools
from collections.abc import Callable, Iterable, Sequence, Set
from contextlib import aclosing
from typing import Final

from raftreg.client.failures import transient
from raftreg.errors import NotFound, RaftregError
from raftreg.wording import listed
from raftreg_cli.call import Call, undo_command
from raftreg_cli.history.reading import note
from raftreg_cli.output import printable

_CHECK_S: Final = 3.0


async def offer_undo(
    call: Call,
    indexes: Sequence[int],
    is_own: Callable[[str], bool],
    creating: Set[int] = frozenset(),
) -> None:
    """Print the command that undoes the writes at these indexes, and the keys that it would skip.

    `is_own` tells the keys of the writes. An index with other keys is one of Consul, which owns the
    keys during a migration.

    The writes at the indexes `creating` have only created keys, and need no former value. They are
    not checked if they lie between the first and the last write.
    """
    if not indexes or not all(indexes) or call.client.datacenter:
        return
    command = undo_command("kv", "undo", _ranges_text(indexes))
    unverified = f"To undo: {command}  # not verified: --dry-run shows whether that is possible"
    sure = creating - {indexes[0], indexes[-1]}
    skips: list[tuple[str, str]] = []
    try:
        async with asyncio.timeout(_CHECK_S):
            for index in indexes:
                skips += [("", "")] if index in sure else await _skips(call, index, is_own)
    except asyncio.CancelledError:  # Ctrl-C must not lose the indexes
        note(unverified)
        raise
    except (TimeoutError, RaftregError) as error:
        if isinstance(error, TimeoutError) or transient(error):
            note(unverified)
    else:
        _offer(command, skips)


def _offer(command: str, skips: Sequence[tuple[str, str]]) -> None:
    reasons = dict.fromkeys(reason for _, reason in skips)
    for reason in filter(None, reasons):
        keys = [key for key, each in skips if each == reason]
        note(printable(f"No undo for {listed(keys)}: {reason}."))
    if "" in reasons:
        note(f"To undo{' a part' if len(reasons) > 1 else ''}: {command}")


async def _skips(call: Call, index: int, is_own: Callable[[str], bool]) -> list[tuple[str, str]]:
    """Return the first keys of a write, each with the reason to skip it; "" if there is none."""
    async with aclosing(call.client.history.undo_pages(index)) as pages:
        async for page in pages:
            if all(is_own(former.key) for former in page):
                return [(former.key, former.skip) for former in page]
            break
    raise NotFound(f"index {index} is not this write")


def _ranges_text(indexes: Iterable[int]) -> str:
    """Join ascending indexes: "7-9,12"."""
    runs = itertools.groupby(enumerate(indexes), lambda pair: pair[1] - pair[0])
    ranges = ([index for _, index in run] for _, run in runs)
    return ",".join(f"{each[0]}-{each[-1]}" if each[1:] else str(each[0]) for each in ranges)
