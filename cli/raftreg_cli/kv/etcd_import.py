"""`raftreg kv import --etcd`: copies keys from etcd, once or continuously."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

import click
import msgspec

from raftreg.client.api import RegistryClient
from raftreg.errors import RaftregError
from raftreg_cli.call import Call
from raftreg_cli.kv import bulk as kv_bulk
from raftreg_cli.kv import etcd
from raftreg_cli.kv.etcd import Etcd
from raftreg_cli.output import counted

_FOLLOW_S: Final = 1.0


class Imported(msgspec.Struct, frozen=True):
    """Result of one comparison.

    Attributes:
        imported, deleted: Numbers of keys.
        left_out: Reasons by key, for keys that were not imported.
    """

    imported: int
    deleted: int
    left_out: Mapping[str, str]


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
        self._revision = 0
        self._copied: set[bytes] = set()

    async def copy(self) -> Imported | None:
        """Write changed keys, and delete those that etcd no longer has; None: nothing has changed.

        Only keys that were imported by this object are deleted.

        Raises:
            RaftregError: etcd or the registry does not answer. The next call does the rest.
        """
        revision = await self._source.revision()
        if revision == self._revision:
            return None
        since = {"min_mod_revision": self._revision + 1} if self._revision else {}
        pairs = [pair async for pair in self._source.pairs(revision, **since)]
        found = etcd.converted(pairs)
        entries = etcd.below(self._prefix, found.entries)
        await kv_bulk.import_entries(self._target, entries, lambda steps: None)
        gone = await self._gone(revision) if self._copied else set()
        for key in gone:
            await self._target.kv.delete(self._prefix + etcd.name_of(key))
        self._copied -= gone
        self._copied |= {p.key for p in pairs if etcd.text_of(p.key) not in found.left_out}
        self._revision = revision
        return Imported(len(entries), len(gone), found.left_out)

    async def _gone(self, revision: int) -> set[bytes]:
        """Return the copied keys that etcd does not have at a revision."""
        listed = {pair.key async for pair in self._source.pairs(revision, keys_only=True)}
        return self._copied - listed


async def run(call: Call, copier: Copier, *, follow: bool) -> None:
    """Copy all keys, and with `follow` later changes, until the process is stopped."""
    first = await copier.copy()
    if first is not None:
        _show(call, first)
    while follow:
        await asyncio.sleep(_FOLLOW_S)
        try:
            changed = await copier.copy()
        except RaftregError as error:
            click.echo(f"Tried again after: {error.message}", err=True)
            continue
        if changed is not None and (changed.imported or changed.deleted or changed.left_out):
            _show(call, changed)


def _show(call: Call, found: Imported) -> None:
    etcd.report(found.left_out)
    deleted = f", deleted {found.deleted}" if found.deleted else ""
    call.show_line(found, f"Imported {counted(found.imported, 'key')}{deleted}.")
