"""Export and import of keys, in the format of Consul's commands."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

import click
import msgspec

from raftreg.client.api import RegistryClient
from raftreg.client.cluster import kv_op
from raftreg.client.records import kv_entry
from raftreg.decoding import JsonDecoder, file_text
from raftreg.errors import Conflict, InvalidRequest, TooLarge
from raftreg.model import KV_VALUE_BYTES_MAX, TXN_OPERATIONS_MAX, KVEntry
from raftreg_cli.batches import batches
from raftreg_cli.kv import etcd
from raftreg_cli.kv.entry import BareKey, Entry, entry_of, unknown_fields
from raftreg_cli.kv.slash import keys_to_export, warn_of_slash
from raftreg_cli.output import Advance, progress
from raftreg_cli.replacement import rewriting

FILE_BYTES_MAX = 1 << 30


async def export(client: RegistryClient, prefix: str, target: Path | None) -> int:
    """Write all entries under a prefix as a JSON list; return their number.

    Args:
        client: Client of the registry.
        prefix: Prefix of the keys.
        target: File to write; None: stdout. A file that exists is replaced at the end.
    """
    keys = await keys_to_export(client, prefix)
    if target is None:
        return await _export_to(sys.stdout.buffer, client, keys)
    # Blocking writes are fine: nothing else runs in this process.
    try:
        with rewriting(target) as file:
            return await _export_to(file, client, keys)
    except OSError as problem:
        raise click.FileError(str(target), problem.strerror) from None


async def _export_to(file: IO[bytes], client: RegistryClient, keys: Sequence[str]) -> int:
    """Write the entries of these keys to an open file; return the number of entries.

    Keys that were deleted in the meantime are missing.
    """
    count = 0
    file.write(b"[")
    with progress("exporting keys", len(keys)) as advance:
        for group in batches(keys, TXN_OPERATIONS_MAX):
            for entry in await get_all(client, group):
                ttl_ms = entry.ttl_ms or msgspec.UNSET
                shape = Entry(entry.key, entry.flags, entry.value, ttl_ms)
                file.write(b",\n" if count else b"\n")
                file.write(msgspec.json.encode(shape))
                count += 1
            advance(len(group))
    file.write(b"\n]\n")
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


def read_entries(source: str, prefix: str) -> list[Entry]:
    """Read an export, the response of `/v1/kv/?recurse`, or the output of `etcdctl get -w json`.

    Args:
        source: Path of the file, also after "@" as Consul has it; "-" for stdin.
        prefix: Prefix to add to every key.

    Raises:
        InvalidRequest: The file is malformed; the text says where.
        TooLarge: The file, or one of its values, is over a limit.
    """
    if source.startswith("@") and not Path(source).exists():
        source = source[1:]
    data = _read(source)
    if data.lstrip().startswith(b"{"):
        found = etcd.from_output(data, source, prefix)
        etcd.report(found.left_out)
        return list(found.entries)
    entries = _entries(data, source)
    for entry in entries:
        if len(entry.value) > KV_VALUE_BYTES_MAX:
            raise TooLarge(
                f"{entry.key!r} is over the size limit of a value ({KV_VALUE_BYTES_MAX} bytes)"
            )
        if not entry.key + prefix:
            raise InvalidRequest(f"{source} holds an entry without a key")
    if not prefix:
        warn_of_slash(next((entry.key for entry in entries if entry.key.startswith("/")), ""))
    elif entries and prefix[-1].isalnum() and entries[0].key[:1].isalnum():
        first = prefix + entries[0].key
        click.echo(f"Warning: the prefix ends without a slash, so a key is {first!r}.", err=True)
    return [msgspec.structs.replace(entry, key=prefix + entry.key) for entry in entries]


def _entries(data: bytes, source: str) -> list[Entry]:
    """Decode a list of rows, and warn of fields that are ignored."""
    try:
        rows = JsonDecoder[list[dict[str, Any]]](list[dict[str, Any]]).decode(data)
    except msgspec.DecodeError as problem:
        raise InvalidRequest(f"{source} is not an export of keys: {problem}") from None
    entries = []
    for number, row in enumerate(rows, 1):
        try:
            entries.append(entry_of(row))
        except (InvalidRequest, msgspec.ValidationError) as problem:
            raise InvalidRequest(f"{source}, entry {number}: {problem}") from None
    if unknown := sorted({repr(name) for row in rows for name in unknown_fields(row)}):
        click.echo(f"Warning: unknown fields are ignored: {', '.join(unknown)[:256]}.", err=True)
    return entries


def _read(source: str) -> bytes:
    """Read a text file or stdin, up to the size limit; return it in UTF-8."""
    try:
        with click.open_file(source, "rb") as file:
            data: bytes = file.read(FILE_BYTES_MAX + 1)
    except OSError as problem:
        raise click.FileError(source, problem.strerror) from None
    if len(data) > FILE_BYTES_MAX:
        raise TooLarge(f"{source} is larger than {FILE_BYTES_MAX} bytes: import it in parts")
    try:
        return file_text(data).encode()
    except ValueError as problem:
        raise InvalidRequest(f"{source} is not an export of keys: {problem}") from None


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


async def import_entries(
    client: RegistryClient, entries: Sequence[Entry], advance: Advance
) -> None:
    """Set all entries, group by group.

    Raises:
        Conflict: A group was refused; the text says how far the import came.
    """
    done = 0
    for group in batches(entries, TXN_OPERATIONS_MAX):
        outcome = await client.txn.run(
            [
                kv_op("set", entry.key, entry.value, flags=entry.flags, ttl_s=_ttl_s(entry))
                for entry in group
            ]
        )
        if not outcome.ok:
            index, reason = outcome.errors[0]
            raise Conflict(
                f"{group[index].key!r} was refused: {reason}; {done} keys before it are imported"
            )
        done += len(group)
        advance(len(group))


def _ttl_s(entry: Entry) -> float | None:
    """Return the TTL of an imported key, which starts anew; None for a key without one."""
    return entry.ttl_ms / 1000 if entry.ttl_ms else None
