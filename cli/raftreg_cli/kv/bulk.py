"""Export and import of keys, in the format of Consul's commands."""

import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from itertools import batched, groupby
from operator import attrgetter, itemgetter
from os.path import commonprefix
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
from raftreg.model import KVEntry
from raftreg_cli.batches import BATCH_KEYS_MAX, batches, halves, write_keys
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
#: With values of usual size, a list of more keys is over the client's limit for a response.
_LIST_KEYS_MAX = 250_000
_KEY = attrgetter("key")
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
) -> AsyncIterator[Sequence[KVEntry]]:
    """Yield the entries of an export in parts. Keys that were deleted meanwhile are missing."""
    if at is not None:
        past = await read_past(client.history.tree, prefix, at, read=DEFAULT_READ)
        _confirm_export(client, prefix, len(past))
        yield past
        return
    keys = await client.kv.keys(prefix)
    _confirm_export(client, prefix, len(keys))
    with progress("exporting keys", len(keys)) as advance:
        async for part in _listed(client, keys):
            yield part
            advance(len(part))


async def _listed(client: RegistryClient, keys: Sequence[str]) -> AsyncIterator[list[KVEntry]]:
    """Yield the entries of a prefix in parts, given all its keys in order.

    One request lists them. If its response is too large or too slow for the client, an agent or
    another datacenter, the keys are split by their next character.
    """
    if len(keys) <= BATCH_KEYS_MAX:
        yield await get_all(client, keys)
        return
    prefix, found = commonprefix((keys[0], keys[-1])), None  # noqa: RUF071 - keys are no paths
    with suppress(RaftregError, MemoryError):  # a lasting error returns with the first small part
        found = await client.kv.list(prefix) if len(keys) <= _LIST_KEYS_MAX else None
    if found is None:
        for _, group in groupby(keys, itemgetter(slice(len(prefix) + 1))):
            async for part in _listed(client, [*group]):
                yield part
        return
    # A list also lacks, without an error, the keys that the token may no longer read.
    for missing in batches(set(keys).difference(map(_KEY, found)), BATCH_KEYS_MAX):
        found += await get_all(client, missing)
    yield sorted(found, key=_KEY)


async def _export_to(file: IO[bytes], parts: AsyncIterator[Sequence[KVEntry]]) -> int:
    """Write entries to an open file; return their number."""
    count = 0
    async for part in parts:
        for some in batched(part, BATCH_KEYS_MAX, strict=False):
            rows = [Entry(e.key, e.flags, e.value, e.ttl_ms or msgspec.UNSET) for e in some]
            file.write(b",\n" if count else b"[\n")
            file.write(b",\n".join(map(msgspec.json.encode, rows)))
            count += len(rows)
    file.write(b"\n]\n" if count else _EMPTY)
    return count


async def get_all(client: RegistryClient, keys: Sequence[str]) -> list[KVEntry]:
    """Return the entries of these keys, without keys that were deleted in the meantime.

    One transaction reads all keys. If keys are missing, it is repeated without them. It fails when
    it or its response is too large, and it leaves out keys that the token may no longer read. The
    keys are then read in halves, and a single key by itself.
    """
    if len(keys) <= 1:
        return [entry for key in keys if (entry := await client.kv.get(key))]
    with suppress(TooLarge):
        outcome = await client.txn.run([kv_op("get", key) for key in keys])
        if outcome.ok and len(outcome.results) == len(keys):
            return [kv_entry(result["KV"]) for result in outcome.results]
        missing = {at for at, reason in outcome.errors if reason.endswith("doesn't exist")}
        if missing:
            return await get_all(client, [key for at, key in enumerate(keys) if at not in missing])
    return [entry for half in halves(keys) for entry in await get_all(client, half)]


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
    for group in batches(keys, BATCH_KEYS_MAX):
        for present in await get_all(client, group):
            if present.value:
                raise Conflict(
                    f"the entry for {present.key!r} has no value, and would empty the key; nothing "
                    'was imported. If you mean that, write "value": ""'
                )


async def plan(client: RegistryClient, entries: Sequence[Entry]) -> Tally:
    """Return the effect that an import would have now."""
    tally = Tally()
    for group in batches(_last_of_each(entries), BATCH_KEYS_MAX):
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
    """Set all entries by concurrent transactions, and count them in `tally`.

    Raises:
        Conflict: A transaction was refused; the text says how far the import came.
    """
    done, counts = 0, tally or Tally()

    async def write(group: Sequence[Entry]) -> None:
        nonlocal done
        sets = [kv_op("set", e.key, e.value, flags=e.flags, ttl_s=_ttl_s(e)) for e in group]
        try:
            outcome = await client.txn.run(sets)
        except RaftregError as error:
            counts.unknown += [] if error.definite else [[entry.key for entry in group]]
            raise
        for index, reason in outcome.errors:
            raise Conflict(f"{group[index].key!r} was refused: {reason}")
        counts.add(outcome)
        done += len(group)
        advance(len(group))

    try:
        await write_keys(_last_of_each(entries), write)
    except Conflict as refusal:
        raise Conflict(f"{refusal.message}; {done} other keys are imported") from None


def _last_of_each(entries: Sequence[Entry]) -> list[Entry]:
    """Return the last entry of each key, so that a key is written and counted once."""
    return list({entry.key: entry for entry in entries}.values())


def _ttl_s(entry: Entry) -> float | None:
    """Return the TTL of an imported key, which starts anew; None for a key without one."""
    return entry.ttl_ms / 1000 if entry.ttl_ms else None
