"""Export and import of keys, in the format of Consul's commands."""

import asyncio
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import click
import msgspec
from msgspec.structs import replace

from raftreg.client.api import RegistryClient
from raftreg.client.cluster import kv_op
from raftreg.client.options import DEFAULT_READ
from raftreg.client.records import kv_entry
from raftreg.config.text_files import read_all
from raftreg.decoding import JsonDecoder, file_text
from raftreg.errors import Conflict, InvalidRequest, RaftregError, TooLarge
from raftreg.model import TXN_OPERATIONS_MAX, KVEntry
from raftreg.runtime.futures import outcome_of
from raftreg_cli.batches import batches
from raftreg_cli.harms import confirm
from raftreg_cli.history.reading import read_past
from raftreg_cli.kv import etcd
from raftreg_cli.kv.entry import BareKey, Entry, check_entry, entry_of
from raftreg_cli.kv.import_report import Tally
from raftreg_cli.kv.names import bare, folder_of
from raftreg_cli.output import Advance, progress
from raftreg_cli.replacement import rewriting

if TYPE_CHECKING:
    from raftreg.client.history.api import Moment

FILE_BYTES_MAX = 1 << 30
_EMPTY = b"[\n]\n"


async def export(
    client: RegistryClient, prefix: str, target: Path | None, at: Moment | None = None
) -> int:
    """Write all entries under a prefix as a JSON list; return their number.

    Args:
        client: Client of the registry.
        prefix: Prefix of the keys.
        target: File to write, as by `rewriting`; None: stdout.
        at: Moment of the entries; None: now.
    """
    entries = _entries_under(client, prefix, at)
    if target is None:
        return await _export_to(sys.stdout.buffer, entries)
    # Blocking writes are fine: nothing else runs in this process.
    try:
        with rewriting(target) as file:
            return await _export_to(file, entries)
    except OSError as problem:
        raise click.FileError(str(target), problem.strerror) from None


def _confirm_export(client: RegistryClient, prefix: str, count: int) -> None:
    if client.was_filtered:
        folder = folder_of(prefix)
        advice = f" For only the folder, write {folder!r}." * (folder != prefix)
        confirm(f"The export would lack keys under {prefix!r} that the token may not read.{advice}")
    elif not count:
        confirm(f"The export would be empty: there are no keys under {prefix!r}.")


async def _entries_under(
    client: RegistryClient, prefix: str, at: Moment | None
) -> AsyncIterator[KVEntry]:
    """Yield the entries of an export. Keys that were deleted in the meantime are missing."""
    if at is not None:
        past = await read_past(client.history.tree, prefix, at, read=DEFAULT_READ)
        _confirm_export(client, prefix, len(past))
        for entry in past:
            yield entry
        return
    keys = await client.kv.keys(prefix)
    _confirm_export(client, prefix, len(keys))
    with progress("exporting keys", len(keys)) as advance:
        for group in batches(keys, TXN_OPERATIONS_MAX):
            for entry in await get_all(client, group):
                yield entry
            advance(len(group))


async def _export_to(file: IO[bytes], entries: AsyncIterator[KVEntry]) -> int:
    """Write entries to an open file; return their number."""
    count = 0
    async for entry in entries:
        shape = Entry(entry.key, entry.flags, entry.value, entry.ttl_ms or msgspec.UNSET)
        file.write(b",\n" if count else b"[\n")
        file.write(msgspec.json.encode(shape))
        count += 1
    file.write(b"\n]\n" if count else _EMPTY)
    return count


async def get_all(client: RegistryClient, keys: Sequence[str]) -> list[KVEntry]:
    """Return the entries of these keys, without keys that were deleted in the meantime.

    One transaction reads all keys. If keys are missing, it is repeated without them. It fails when
    large values make its response too large, and it leaves out keys that the token may no longer
    read. The keys are then read one by one.
    """
    with suppress(TooLarge):
        outcome = await client.txn.run([kv_op("get", key) for key in keys])
        if outcome.ok and len(outcome.results) == len(keys):
            return [kv_entry(result["KV"]) for result in outcome.results]
        missing = {at for at, reason in outcome.errors if reason.endswith("doesn't exist")}
        others = [key for at, key in enumerate(keys) if at not in missing]
        if len(others) < len(keys):
            return await get_all(client, others) if others else []
    found = [await client.kv.get(key) for key in keys]
    return [entry for entry in found if entry is not None]


def read_entries(source: str, prefix: str) -> etcd.Converted:
    """Read an export, the response of `/v1/kv/?recurse`, or the output of `etcdctl get -w json`.

    Args:
        source: Path of the file, also after "@" as Consul has it; "-" for stdin.
        prefix: Prefix to add to every key, in the place of its leading slashes.

    Raises:
        InvalidRequest: The file is malformed, or servers would refuse an entry. The text has the
            place.
        TooLarge: The file, a key or a value is over a limit, or the memory does not suffice.
    """
    if source.startswith("@") and not Path(source).exists():
        source = source[1:]
    name = "stdin" if source == "-" else source
    try:
        with click.open_file(source, "rb") as file:
            data = file_text(read_all(file, FILE_BYTES_MAX, name, TooLarge)).encode()
        if data.lstrip().startswith(b"{"):
            found = etcd.from_output(data, name, prefix)
        else:
            found = etcd.Converted(tuple(_entries(data, name, prefix)), {})
    except OSError as problem:
        raise click.FileError(source, problem.strerror) from None
    except (ValueError, msgspec.DecodeError) as problem:
        raise InvalidRequest(f"{name} is not an export of keys: {problem}") from None
    except MemoryError:
        raise TooLarge(f"{name} does not fit into memory: import it in parts") from None
    for number, entry in enumerate(found.entries, 1):
        try:
            check_entry(replace(entry, key=bare(entry.key)) if entry.key[:1] == "/" else entry)
        except (InvalidRequest, TooLarge) as problem:
            raise type(problem)(f"{name}, entry {number} ({entry.key[:64]!r}): {problem}") from None
    return found


def _entries(data: bytes, name: str, prefix: str) -> Iterator[Entry]:
    """Decode a list of rows."""
    rows = JsonDecoder[list[dict[str, Any]]](list[dict[str, Any]]).decode(data)
    for number, row in enumerate(rows, 1):
        try:
            entry = entry_of(row)
        except (InvalidRequest, msgspec.ValidationError) as problem:
            raise InvalidRequest(f"{name}, entry {number}: {problem}") from None
        yield replace(entry, key=prefix + entry.key.lstrip("/")) if prefix else entry


async def refuse_emptying(client: RegistryClient, entries: Sequence[Entry]) -> None:
    """Raise `Conflict` if an entry without a value names a key that has a value."""
    keys = [entry.key for entry in entries if isinstance(entry, BareKey)]
    for group in batches(keys, TXN_OPERATIONS_MAX):
        for present in await get_all(client, group):
            if present.value:
                raise Conflict(
                    f"the entry for {present.key!r} has no value, and would empty the key; nothing "
                    'was imported. If you mean that, write "value": ""'
                )


async def plan(client: RegistryClient, entries: Sequence[Entry]) -> Tally:
    """Return the effect that an import would have now."""
    tally = Tally()
    for group in batches(_last_of_each(entries), TXN_OPERATIONS_MAX):
        found = await get_all(client, [entry.key for entry in group])
        present = {each.key: (each.value, each.flags, each.ttl_ms) for each in found}
        for entry in group:
            if present.get(entry.key) == (entry.value, entry.flags, entry.ttl_ms or 0):
                tally.unchanged += 1
            else:
                (tally.replaced if entry.key in present else tally.created).append(entry.key)
    return tally


async def import_entries(
    client: RegistryClient, entries: Sequence[Entry], advance: Advance, tally: Tally | None = None
) -> None:
    """Set all entries, group by group, and count them in `tally`.

    Raises:
        Conflict: A group was refused; the text says how far the import came.
    """
    done = 0
    for group in batches(_last_of_each(entries), TXN_OPERATIONS_MAX):
        step = _import_group(client, group, done, tally or Tally())
        write = asyncio.create_task(step)  # noqa: TID251  # awaited here on every path
        try:
            await outcome_of(write)
        except asyncio.CancelledError:  # after Ctrl-C, the undo needs the index of this group
            with suppress(RaftregError):
                await write
            raise
        done += len(group)
        advance(len(group))


async def _import_group(
    client: RegistryClient, group: Sequence[Entry], done: int, tally: Tally
) -> None:
    sets = [kv_op("set", e.key, e.value, flags=e.flags, ttl_s=_ttl_s(e)) for e in group]
    try:
        outcome = await client.txn.run(sets)
    except RaftregError as error:
        tally.unknown = () if error.definite else [entry.key for entry in group]
        raise
    if not outcome.ok:
        index, reason = outcome.errors[0]
        raise Conflict(
            f"{group[index].key!r} was refused: {reason}; {done} keys before it are imported"
        )
    tally.add(outcome)


def _last_of_each(entries: Sequence[Entry]) -> list[Entry]:
    """Return the last entry of each key, so that a key is written and counted once."""
    return list({entry.key: entry for entry in entries}.values())


def _ttl_s(entry: Entry) -> float | None:
    """Return the TTL of an imported key, which starts anew; None for a key without one."""
    return entry.ttl_ms / 1000 if entry.ttl_ms else None
