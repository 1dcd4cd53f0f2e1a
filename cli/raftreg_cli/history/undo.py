"""`raftreg kv undo`: reverts the keys of some writes, by check-and-set transactions."""

import re
from collections.abc import Iterator, Sequence
from contextlib import aclosing
from functools import partial
from itertools import chain
from typing import Any, Final
from urllib.parse import quote

import click
import msgspec

from raftreg.client.api import RegistryClient
from raftreg.client.cluster import kv_op
from raftreg.client.history.records import FormerKey
from raftreg.client.records import txn_outcome
from raftreg.errors import Conflict, NotFound
from raftreg.model import KVEntry
from raftreg.schema.config.author import AUTHOR_HEADER, UNDO_AUTHOR
from raftreg_cli.batches import write_keys
from raftreg_cli.call import Call, with_client
from raftreg_cli.harms import harmless
from raftreg_cli.history.reading import note, reads_history
from raftreg_cli.kv.bulk import get_all
from raftreg_cli.output import printable, progress

_CHANGED: Final = "it has changed since"
_NAMED_MAX: Final = 20


class _Undo(msgspec.Struct):
    """An undo with its results so far.

    `index` is the write that is being undone, in the end the oldest. `skipped` has the reason for
    each key.
    """

    index: int
    dry_run: bool
    restored: int = 0
    deleted: int = 0
    unchanged: int = 0
    skipped: dict[str, str] = {}

    async def revert(self, client: RegistryClient, page: Sequence[FormerKey]) -> None:
        """Revert the keys of a page."""
        self.skipped |= {former.key: former.skip for former in page if former.skip}
        await write_keys((each for each in page if not each.skip), partial(self._revert, client))

    async def _revert(self, client: RegistryClient, group: Sequence[FormerKey]) -> None:
        """Revert the keys that are still as the write left them, and count the others."""
        found = await get_all(client, [former.key for former in group if not former.missing])
        present, due, unchanged = {entry.key: entry for entry in found}, [], 0
        for former in group:
            entry = present.get(former.key)
            if entry is not None and entry.session:
                self.skipped[former.key] = "it has a lock"
            elif _is_as_before(former, entry):
                unchanged += 1
            elif (entry.modify_index if entry else 0) != former.cas:
                self.skipped[former.key] = _CHANGED
            else:
                due.append(former)
        await self._write(client, due)
        self.unchanged += unchanged  # only now: the group may be repeated in halves

    async def _write(self, client: RegistryClient, due: list[FormerKey]) -> None:
        """Revert keys in one transaction, and repeat it without the keys that it refuses."""
        headers = {AUTHOR_HEADER: quote(f"{UNDO_AUTHOR}{self.index}")}
        while due and not self.dry_run:
            body = [self._operation(former) for former in due]
            response = await client.request(
                "PUT", "/v1/txn", json=body, headers=headers, accept=(200, 409)
            )
            errors = dict(txn_outcome(response).errors)
            if not errors:
                break
            for at, reason in sorted(errors.items(), reverse=True):
                is_stale = reason.endswith("index is stale")
                self.skipped[due.pop(at).key] = _CHANGED if is_stale else reason
        created = sum(former.action == "created" for former in due)
        self.deleted += created
        self.restored += len(due) - created

    def _operation(self, former: FormerKey) -> dict[str, Any]:
        verb = "delete-cas" if former.action == "created" else "cas"
        return kv_op(verb, former.key, former.value, index=former.cas, flags=former.flags)

    def lines(self, writes: str) -> Iterator[str]:
        """Yield the report. `writes` names the undone writes."""
        restored, deleted, skipped = "Restored", "Deleted", "Skipped"
        if self.dry_run:
            restored, deleted, skipped = "Would restore", "Would delete", "Would skip"
        if self.restored or not self.deleted:
            yield f"{restored} {_keys(self.restored)}."
        if self.deleted:
            yield f"{deleted} {_keys(self.deleted)} that {writes} created."
        if self.unchanged:
            yield f"Already as before: {_keys(self.unchanged)}."
        for key in sorted(self.skipped)[:_NAMED_MAX]:
            yield printable(f"{skipped} {key}: {self.skipped[key]}.")
        if len(self.skipped) > _NAMED_MAX:
            yield f"{skipped} {_keys(len(self.skipped))} in all; --dry-run --json names them."


def _indexes(ctx: click.Context, param: click.Parameter, text: str) -> list[range]:
    """Parse "7-9,12"; the result has the newest index first."""
    ranges = []
    for part in text.split(","):
        found = re.fullmatch(r"\+?([0-9]{1,20})(?:-([0-9]{1,20}))?", part.strip())
        if not found or not 0 < int(found[1]) <= int(found[2] or found[1]):
            raise click.BadParameter("write an index, or several as in 7-9,12", ctx, param)
        ranges.append(range(int(found[2] or found[1]), int(found[1]) - 1, -1))
    return sorted(ranges, key=lambda each: -each.start)


@click.command()
@click.argument("index", callback=_indexes)
@click.option("--dry-run", is_flag=True, help="Only show what would happen.")
@harmless
@with_client
@reads_history
async def undo(call: Call, index: list[range], dry_run: bool) -> int:
    """Give all keys that the write at INDEX changed their former values.

    Keys that it created are deleted. Keys that have changed since, or had a lock or TTL, are
    skipped: exit code 5. An undo is not atomic, and can be repeated. `raftreg kv history KEY` shows
    indexes. INDEX may name several writes, as in 7-9,12; the newest is undone first.
    """
    run, has_keys = _Undo(0, dry_run), False
    try:
        with progress("undoing keys", None) as advance:
            for run.index in chain.from_iterable(index):
                async with aclosing(call.client.history.undo_pages(run.index)) as pages:
                    async for page in pages:
                        has_keys = True
                        await run.revert(call.client, page)
                        advance(len(page))
    except BaseException:
        if has_keys and not dry_run:
            done = _keys(run.restored + run.deleted)
            note(f"The undo stopped after at least {done}. Repeat the command to finish it.")
        raise
    writes = f"index {run.index}" if run.index == index[0].start else "these writes"
    if not has_keys:
        raise NotFound(f"{writes} changed no key")
    call.show(run, "\n".join(run.lines(writes)))
    return Conflict.exit_code if run.skipped else 0


def _is_as_before(former: FormerKey, entry: KVEntry | None) -> bool:
    if entry is None or former.action == "created":
        return entry is None and former.action == "created"
    return (entry.value, entry.flags, entry.ttl_ms) == (former.value or b"", former.flags, 0)


def _keys(count: int) -> str:
    return f"{count:,} key{'' if count == 1 else 's'}"
