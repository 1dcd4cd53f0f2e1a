"""Copies keys that belong to raftreg to Consul, where programs of other hosts read them.

Programs that write such a key in Consul lose the write: the bridge undoes it, and keeps the value
in raftreg below `LOST`. It also keeps the copies there that it undoes after a restore of raftreg.
"""

import asyncio
from base64 import b64decode
from collections.abc import Iterable, Sequence
from contextlib import aclosing, suppress
from typing import Any, Final

import msgspec
import structlog

from raftreg.client.api import RegistryClient
from raftreg.client.cluster import kv_op
from raftreg.client.options import key_path
from raftreg.client.records import kv_entries
from raftreg.core.migration.shared_keys import SharedKeys
from raftreg.errors import Conflict, RaftregError
from raftreg.model import KVEntry
from raftreg.problems.work import note
from raftreg_cli.batches import batches, json_bytes
from raftreg_cli.migration.key_owners import CONSISTENT, KeyOwners, Owners, OwnersChanged
from raftreg_cli.migration.key_plan import (
    OPERATION_BYTES_MAX,
    OPERATIONS_MAX,
    Mark,
    is_same,
    operations,
    selected,
)

#: In raftreg: values that other programs wrote to Consul after raftreg had become the owner.
LOST: Final = "raftreg/bridge/.lost/"
#: In Consul: the `Mark` of each prefix.
MARKS: Final = "raftreg/bridge/.copied/"
#: A change of the owners that takes longer was interrupted.
_CHANGE_S_MAX: Final = 10.0
_PAUSE_PER_KEY_S: Final = 0.0002
_PAUSE_S_MAX: Final = 5.0
_ROUND: Final = 3  #: of the backoff after failures
_NO_MARK: Final = Mark(seen=0)

_log = structlog.get_logger(__name__)


class KeyCopier:
    """Keeps the copies of raftreg's keys in Consul up to date.

    Args:
        name: Name of the bridge.
        raftreg: Client of raftreg.
        consul: Client of Consul.
    """

    def __init__(self, name: str, raftreg: RegistryClient, consul: RegistryClient) -> None:
        self._name = name
        self._raftreg = raftreg
        self._consul = consul
        self._owners = KeyOwners(raftreg, consul)

    async def run(self) -> None:
        """Copy until the task is cancelled. Failures are logged, and never end it."""
        async with asyncio.TaskGroup() as group:
            while True:
                try:
                    await self._run(group)
                except RaftregError as error:
                    _log.warning("key_owners_not_read", reason=error.message)
                    note("Reading the owners of keys", error.message)
                    await asyncio.sleep(_CHANGE_S_MAX)

    async def _run(self, group: asyncio.TaskGroup) -> None:
        """Start to copy anew after each change of the owners."""
        copying: asyncio.Task[None] | None = None
        try:
            async with aclosing(self._owners.follow()) as changes:
                async for change in changes:
                    if copying is not None:
                        copying.cancel()
                        await asyncio.wait([copying])
                    copying = group.create_task(self._copy_all(change.value))
        finally:
            if copying is not None:
                copying.cancel()

    async def _copy_all(self, owners: Owners) -> None:
        """Copy all prefixes that belong to raftreg, as long as it owns them."""
        shared = owners.shared
        if shared is None or shared.bridge != self._name:
            return
        async with asyncio.TaskGroup() as group:
            group.create_task(self._repair(owners, shared))
            for prefix in shared.own:
                group.create_task(self._copy(owners, prefix))

    async def _repair(self, owners: Owners, shared: SharedKeys) -> None:
        """Undo a change of the owners that was interrupted. Writes wait until then."""
        while True:
            await asyncio.sleep(_CHANGE_S_MAX)
            with suppress(RaftregError):  # the next attempt may succeed
                fence = await self._consul.kv.get(shared.fence, read=CONSISTENT)
                if fence is None or shared.moving is not None:
                    ended = msgspec.structs.replace(shared, moving=None)
                    await self._owners.change(owners, ended)
                    _log.warning("interrupted_switch_undone", prefix=shared.moving)

    async def _copy(self, owners: Owners, prefix: str) -> None:
        """Copy a prefix after each change in one of the registries."""
        changed = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            for client in (self._raftreg, self._consul):
                group.create_task(_watch(client, prefix, changed))
            while True:
                changed.clear()
                try:
                    number, is_equal = await self.copy_changes(owners, prefix)
                except RaftregError as error:
                    if not isinstance(error, OwnersChanged):  # then this task ends soon
                        _log.warning("keys_not_copied", prefix=prefix, reason=error.message)
                        note(f"Copying the keys below {prefix}", error.message)
                    await self._consul.pause(_ROUND)
                    continue
                await asyncio.sleep(min(number * _PAUSE_PER_KEY_S, _PAUSE_S_MAX))
                if is_equal:
                    await changed.wait()

    async def copy(self, owners: Owners, prefix: str) -> int:
        """Make the copies of a prefix in Consul equal to raftreg's keys; return their number.

        Writes to the prefix must wait meanwhile, or this may never end. Raises errors as
        `copy_changes`.
        """
        while True:
            number, is_equal = await self.copy_changes(owners, prefix)
            if is_equal:
                return number

    async def copy_changes(self, owners: Owners, prefix: str) -> tuple[int, bool]:
        """Compare the copies of a prefix in Consul with raftreg's keys, and write what differs.

        Returns:
            The number of keys, and whether nothing differed.

        Raises:
            OwnersChanged: raftreg may not own the prefix any more.
            RaftregError: A registry can't be used, or Consul refuses a copy.
        """
        shared = owners.shared
        assert shared is not None
        # The source is read last. So if two bridges copy, the older state never wins.
        marked = await self._consul.kv.get(MARKS + prefix, read=CONSISTENT)
        response = await self._owners.consuls_keys(prefix)
        target = selected(kv_entries(response), shared, own=True)
        if await self._consul.kv.get(MARKS + prefix, read=CONSISTENT) != marked:
            return len(target), False  # another bridge has just copied: its writes are not foreign
        source = selected(await self._owners.copies(owners, prefix), shared, own=True)
        mark = _NO_MARK if marked is None else _mark_in(marked)
        last = 0 if marked is None else marked.modify_index
        is_restored = mark.is_before_restore(shared.fence, owners.index)
        await self._keep_lost(
            entry
            for key, entry in target.items()
            if not is_same(entry, source.get(key)) and (is_restored or mark.is_foreign(entry, last))
        )
        changes = operations(source, target)
        new = Mark(seen=response.index, after=last, owners=(shared.fence, owners.index))
        if changes or mark.owners != new.owners:
            await self._write(shared.fence, prefix, new, changes)
            return len(source), False
        return len(source), True

    async def mark(self, prefix: str, seen: int) -> None:
        """Store that all writes to a prefix in Consul are known up to an index."""
        await self._consul.kv.put(MARKS + prefix, msgspec.json.encode(Mark(seen=seen)))

    async def _keep_lost(self, entries: Iterable[KVEntry]) -> None:
        """Store values that only Consul has, before they are undone."""
        for entry in entries:
            await self._raftreg.kv.put(LOST + entry.key, entry.value, flags=entry.flags)
            _log.warning("write_in_consul_undone", key=entry.key, kept=LOST + entry.key)

    async def _write(
        self, fence: str, prefix: str, mark: Mark, changes: Sequence[dict[str, Any]]
    ) -> None:
        """Write changes to Consul, until one is refused because the keys have changed there.

        Args:
            fence: The fence of the owners.
            prefix: Prefix of the keys.
            mark: The mark for the first transaction, without `own`.
            changes: Operations on keys.
        """
        last = mark.after
        large = [change for change in changes if json_bytes(change) > OPERATION_BYTES_MAX]
        own = [await self._write_alone(change["KV"]) for change in large]
        small = [change for change in changes if change not in large]
        for part in [*batches(small, OPERATIONS_MAX)] or [()]:
            value = msgspec.json.encode(msgspec.structs.replace(mark, own=tuple(own), after=last))
            marking = kv_op("cas", MARKS + prefix, value, index=last)
            outcome = await self._consul.txn.run([kv_op("get", fence), marking, *part])
            if not outcome.ok:
                _check_stale(outcome.errors[0])
                return
            rows = [row["KV"] for row in outcome.results]
            last = next(row["ModifyIndex"] for row in rows if row["Key"] == MARKS + prefix)
            own.append(last)

    async def _write_alone(self, fields: dict[str, Any]) -> int:
        """Write a value that is too large for a transaction; return its index, 0 if refused."""
        key, value = fields["Key"], b64decode(fields["Value"])
        flags = fields.get("Flags", 0)
        if not await self._consul.kv.cas(key, value, fields["Index"], flags=flags):
            return 0
        written = await self._consul.kv.get(key, read=CONSISTENT)
        return 0 if written is None or written.value != value else written.modify_index


def _mark_in(entry: KVEntry) -> Mark:
    """Return the mark in a key; an empty one if another program has damaged it."""
    try:
        return msgspec.json.decode(entry.value, type=Mark)
    except msgspec.DecodeError:
        return _NO_MARK


def _check_stale(error: tuple[int, str]) -> None:
    """Check that a transaction failed because a key has changed since it was read.

    Raises:
        OwnersChanged: It failed because the fence was replaced.
        Conflict: It failed for another reason.
    """
    number, text = error
    if number == 0:
        raise OwnersChanged
    if not text.startswith("failed to"):
        raise Conflict(f"Consul refused a copy: {text}")


async def _watch(client: RegistryClient, prefix: str, changed: asyncio.Event) -> None:
    """Set an event after each change of a key with a prefix."""
    while True:
        with suppress(RaftregError):  # the next comparison reports it
            async with aclosing(
                client.watch(
                    key_path(prefix), lambda _: None, params={"keys": ""}, accept=(200, 404)
                )
            ) as changes:
                async for _ in changes:
                    changed.set()
        await client.pause(_ROUND)
