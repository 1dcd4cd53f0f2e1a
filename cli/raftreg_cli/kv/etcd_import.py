"""`raftreg kv import --etcd`: copies keys from etcd, once or continuously."""

import asyncio
import hashlib
import itertools
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import click
import msgspec

from raftreg.client.api import RegistryClient
from raftreg.errors import InvalidRequest, RaftregError
from raftreg.wording import counted
from raftreg_cli.call import Call
from raftreg_cli.kv import bulk as kv_bulk
from raftreg_cli.kv import etcd
from raftreg_cli.kv.etcd import Etcd, Header
from raftreg_cli.kv.import_report import Tally, reported
from raftreg_cli.output import printable

_FOLLOW_S: Final = 1.0
_THOROUGH_EVERY: Final = 60  #: copies


class Imported(msgspec.Struct, frozen=True):
    """Result of one comparison.

    Attributes:
        imported, deleted: Numbers of keys.
        left_out: Reasons by key, for keys that were not imported.
        kept: Keys that etcd has lost by a restore or a new cluster. They are not deleted.
    """

    imported: int
    deleted: int
    left_out: Mapping[str, str]
    kept: Sequence[str] = ()


class Copier:
    """Copies the keys of etcd that have changed since the last time.

    Args:
        source: The keys in etcd.
        target: Client of the registry.
        prefix: Added to every key.
    """

    def __init__(self, source: Etcd, target: RegistryClient, prefix: str) -> None:
        self._source = source
        self._target = target
        self._prefix = prefix
        #: State of etcd at the last copy, and its keys then (`Etcd.listing`).
        self._header = Header()
        self._listed: dict[bytes, int] = {}
        #: Hash of the value by imported key, as the registry names it.
        self._copied: dict[str, bytes] = {}

    async def plan(self) -> Tally:
        """Return the effect that a first copy would have now, and report the keys left out."""
        pairs = self._source.pairs(int((await self._source.header()).revision))
        found = etcd.converted([pair async for pair in pairs], self._prefix)
        etcd.report(found.left_out)
        return await kv_bulk.plan(self._target, found.entries)

    async def copy(
        self,
        *,
        thorough: bool = False,
        tally: Tally | None = None,
        check: Callable[[Mapping[str, str]], None] = lambda _: None,
    ) -> Imported | None:
        """Write changed keys, and delete those that etcd no longer has; None: nothing has changed.

        Only keys that were imported by this object are deleted. If etcd's data went back, its
        values are written, and the keys that it has lost stay.

        Args:
            thorough: Compare all values. After a restore, new writes may have reached the revisions
                of the last copy, so that revisions show no change.
            tally: Counts the written keys.
            check: Gets the keys that are left out, before the first write.

        Raises:
            RaftregError: etcd or the registry does not answer. The next call does the rest.
        """
        header = await self._source.header()
        if header == self._header and not thorough:
            return None
        listed = await self._source.listing(int(header.revision))
        goes_on = await self._goes_on(header, listed)
        since = int(self._header.revision) + 1 if goes_on and not thorough else 0
        pairs = self._source.pairs(int(header.revision), min_mod_revision=since)
        found = etcd.converted([pair async for pair in pairs], self._prefix)
        check(found.left_out)
        hashes = {entry.key: hashlib.sha256(entry.value).digest() for entry in found.entries}
        entries = [e for e in found.entries if hashes[e.key] != self._copied.get(e.key)]
        # A failure leaves open which of them were written.
        self._copied.update((entry.key, b"") for entry in entries)
        await kv_bulk.import_entries(self._target, entries, lambda steps: None, tally)
        self._copied.update(hashes)
        gone = sorted(self._copied.keys() - {self._prefix + etcd.name_of(key) for key in listed})
        for key in gone:
            if goes_on:
                await self._target.kv.delete(key)
            del self._copied[key]
        known = {etcd.text_of(key) for key, at in listed.items() if self._listed.get(key) == at}
        left_out = {key: reason for key, reason in found.left_out.items() if key not in known}
        self._header, self._listed = header, listed
        if goes_on:
            return Imported(len(entries), len(gone), left_out)
        return Imported(len(entries), 0, left_out, tuple(gone))

    async def _goes_on(self, header: Header, listed: Mapping[bytes, int]) -> bool:
        """Return whether etcd's history continues from the last copy; False if that is unknown."""
        last = int(self._header.revision)
        if header.cluster_id != self._header.cluster_id or int(header.revision) < last:
            return False
        if any(at <= last and at != self._listed.get(key) for key, at in listed.items()):
            return False
        if self._listed.keys() <= listed.keys():
            return True
        try:  # a new cluster may have the same id, and a higher revision by now
            return await self._source.listing(last) == self._listed
        except InvalidRequest:  # that revision is compacted
            return False


async def run(call: Call, copier: Copier, *, follow: bool) -> None:
    """Copy all keys, and with `follow` later changes, until the process is stopped."""
    async with reported(call) as tally:
        if (first := await copier.copy(tally=tally, check=etcd.confirm_losses)) is not None:
            _show(call, first)
    for number in itertools.count(1) if follow else ():
        await asyncio.sleep(_FOLLOW_S)
        try:
            changed = await copier.copy(thorough=number % _THOROUGH_EVERY == 0)
        except RaftregError as error:
            click.echo(f"Tried again after: {error.message}", err=True)
            continue
        if changed is not None and changed != Imported(0, 0, {}):
            _show(call, changed)


def _show(call: Call, found: Imported) -> None:
    etcd.report(found.left_out)
    for key in found.kept:
        reason = "etcd lacks it, but may have been restored or replaced"
        click.echo(f"Not deleted: {printable(key)}: {reason}", err=True)
    deleted = f", deleted {found.deleted}" if found.deleted else ""
    call.show_line(found, f"Imported {counted(found.imported, 'key')}{deleted}.")
