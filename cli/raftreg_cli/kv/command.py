"""`raftreg kv`: the key-value store."""

import asyncio
import os
import shlex
import stat
import sys
from contextlib import aclosing, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from raftreg.client.options import DEFAULT_READ, Read, key_path
from raftreg.client.records import duration_text
from raftreg.config.text_files import read_all
from raftreg.errors import Conflict, Forbidden, NotFound, RaftregError, TooLarge
from raftreg.model import KV_FLAGS_MAX, KV_VALUE_BYTES_MAX, KVEntry
from raftreg.wording import counted, listed
from raftreg_cli import output
from raftreg_cli.call import Call, in_datacenter, reads, with_client
from raftreg_cli.durations import Duration
from raftreg_cli.harms import confirm, harmless, harms
from raftreg_cli.history.reading import moment_option, note, read_past, reads_history
from raftreg_cli.kv.names import folder_of, keep_slash_option, meant
from raftreg_cli.kv.undo_offer import offer_undo
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import Output, columns, printable

if TYPE_CHECKING:
    from raftreg.client.history.api import Moment

_COUNT_S = 3.0
flags_option = click.option(
    "--flags",
    type=click.IntRange(0, KV_FLAGS_MAX),
    default=0,
    help="Number that is stored with the value.",
)


ttl_option = click.option(
    "--ttl",
    "ttl_s",
    type=Duration(1.0, bare=True),
    help="Delete the key after this time, unless it is renewed or written again.",
)


@click.group(
    cls=LazyGroup,
    found_at={
        "export": "raftreg_cli.kv.bulk_commands:export",
        "history": "raftreg_cli.history.command:of_key",
        "import": "raftreg_cli.kv.bulk_commands:import_",
        "undo": "raftreg_cli.history.undo:undo",
    },
)
def kv() -> None:
    """Read and write keys."""


@kv.command("get")
@click.argument("key")
@click.option("--detailed", is_flag=True, help="Also show indexes, flags and session.")
@moment_option("--at", "Print the value at this time")
@keep_slash_option
@reads
@in_datacenter
@with_client
@reads_history
async def get(call: Call, key: str, detailed: bool, at: Moment | None, read: Read) -> None:
    """Print the value of KEY, unchanged; exit code 4 when the key does not exist."""
    key = await meant(call, key)
    if at is None:
        entry = await call.client.kv.get(key, read=read)
    elif (entry := await read_past(call.client.history.key, key, at, read=read)) is None:
        raise NotFound(f"there was no key {key!r} at that time")
    if entry is None:
        folder = await _folder(call, key, read)
        command = f"raftreg kv list {shlex.quote(folder)}{call.where}"
        hint = f", but keys under it: `{command}`" if folder else ""
        raise NotFound(f"there is no key {key!r}{hint}")
    if call.output is Output.JSON or detailed:
        call.show(entry_shape(entry), columns(("FIELD", "VALUE"), _fields(entry)))
        return
    if call.client.datacenter and sys.stdout.isatty():  # the value must not control the terminal
        lines = entry.value.decode(errors="replace").expandtabs().splitlines()
        click.echo("\n".join(map(printable, lines)))
        return
    sys.stdout.buffer.write(entry.value)
    if sys.stdout.isatty():
        sys.stdout.buffer.write(b"\n")


@kv.command("put")
@click.argument("key")
@click.argument("value", required=False)
@flags_option
@ttl_option
@keep_slash_option
@harmless
@in_datacenter
@with_client
async def put(call: Call, key: str, value: str | None, flags: int, ttl_s: float | None) -> None:
    """Set KEY to VALUE. @FILE reads the value from a file, - from stdin.

    Without VALUE it creates an empty key, unless KEY has a value or stdin is redirected.
    """
    await _set(call, key, value, flags, ttl_s, None)


@kv.command("renew")
@click.argument("key")
@ttl_option
@keep_slash_option
@harmless
@in_datacenter
@with_client
async def renew(call: Call, key: str, ttl_s: float | None) -> None:
    """Restart the TTL of KEY; exit code 4 when the key does not exist."""
    key = await meant(call, key)
    if not await call.client.kv.renew(key, ttl_s=ttl_s):
        raise NotFound(f"there is no key {key!r}")
    call.show({"key": key, "renewed": True}, f"Renewed {printable(key)}.")


@kv.command("cas")
@click.argument("key")
@click.argument("index", type=click.IntRange(min=0))
@click.argument("value", required=False)
@flags_option
@ttl_option
@keep_slash_option
@harmless
@in_datacenter
@with_client
async def cas(
    call: Call, key: str, index: int, value: str | None, flags: int, ttl_s: float | None
) -> None:
    """Set KEY only if its ModifyIndex is INDEX (0: only if the key does not exist).

    Exit code 5 when the index differs; the key is then unchanged.
    """
    await _set(call, key, value, flags, ttl_s, index)


@kv.command("delete")
@click.argument("key")
@click.option("--recurse", is_flag=True, help="Also delete the keys below KEY/.")
@click.option(
    "--cas", type=click.IntRange(min=0), help="Delete only if the ModifyIndex of KEY is this."
)
@keep_slash_option
@harms("deletes all keys")
@in_datacenter
@with_client
async def delete(call: Call, key: str, recurse: bool, cas: int | None) -> None:
    """Delete KEY; a key that does not exist is no error.

    With --recurse, app/web takes app/web/, but not app/webhooks/. An empty KEY means all keys.
    """
    if recurse and cas is not None:
        raise click.UsageError("--recurse and --cas exclude each other")
    key = await meant(call, key)
    if recurse:
        await _delete_tree(call, key)
        return
    existed = await call.client.kv.get(key) is not None
    response = await call.client.request("DELETE", key_path(key), params={"cas": cas})
    if not response.json(bool):
        raise Conflict(f"{key!r} is not at index {cas} any more; nothing was deleted")
    text = f"Deleted {printable(key)}." if existed else f"There was no key {printable(key)!r}."
    if not existed and (folder := await _folder(call, key, DEFAULT_READ)):
        command = f"raftreg kv delete --recurse {shlex.quote(printable(folder))}{call.where}"
        text += f" To delete the keys under it: `{command}`"
    call.show({"key": key, "deleted": existed, "recurse": False}, text)
    if existed and output.is_watched():
        await offer_undo(call, [response.index], key.__eq__)


@kv.command("list")
@click.argument("prefix", default="")
@click.option("--keys", is_flag=True, help="List only the names.")
@click.option(
    "--separator", default="", help="List names up to the next separator, like directories."
)
@moment_option("--at", "List the entries at this time")
@keep_slash_option
@reads
@in_datacenter
@with_client
@reads_history
async def list_(
    call: Call, prefix: str, keys: bool, separator: str, at: Moment | None, read: Read
) -> None:
    """List the entries under PREFIX."""
    prefix = await meant(call, prefix)
    if keys or separator:
        if at is None:
            names = await call.client.kv.keys(prefix, separator=separator, read=read)
        else:
            ask = partial(call.client.history.keys, separator=separator)
            names = await read_past(ask, prefix, at, read=read)
        call.show(names, columns(("KEY",), [(name,) for name in names]))
        return
    if at is None:
        entries = await call.client.kv.list(prefix, read=read)
    else:
        entries = await read_past(call.client.history.tree, prefix, at, read=read)
    rows = [
        (entry.key, len(entry.value), entry.modify_index, entry.session or "", _preview(entry))
        for entry in entries
    ]
    headers = ("KEY", "BYTES", "INDEX", "SESSION", "VALUE")
    call.show([entry_shape(entry) for entry in entries], columns(headers, rows))


@kv.command("watch")
@click.argument("key")
@click.option("--recurse", is_flag=True, help="Watch all keys that begin with KEY.")
@keep_slash_option
@in_datacenter
@with_client
async def watch(call: Call, key: str, recurse: bool) -> None:
    """Print the value of KEY now and after each change, until Ctrl-C.

    With --json, each line is an object with the index and the entries.
    """
    key = await meant(call, key)
    kv_api = call.client.kv
    watched = kv_api.watch_tree(key) if recurse else kv_api.watch(key)
    async with aclosing(watched) as changes:
        async for change in changes:
            value: Any = change.value
            entries = value if isinstance(value, list) else [value] if value else []
            data = {"index": change.index, "entries": [entry_shape(e) for e in entries]}
            call.show_line(data, _watch_text(key, change.index, entries, recurse=recurse))


async def _set(
    call: Call, key: str, value: str | None, flags: int, ttl_s: float | None, cas: int | None
) -> None:
    """Write a key, and tell a person if that has replaced a value."""
    key, data, old = await meant(call, key), read_value(value or ""), None
    if value is None or output.is_watched():
        with suppress(Forbidden):
            old = await call.client.kv.get(key)
    if value is None and ((old and old.value) or _stdin_is_redirected()):
        raise click.UsageError("VALUE is missing: write - to read stdin, or '' for an empty value")
    params = {"flags": flags or None, "ttl": duration_text(ttl_s) if ttl_s else None, "cas": cas}
    response = await call.client.request("PUT", key_path(key), params=params, data=data)
    if not response.json(bool) and cas is not None:
        raise Conflict(f"{key!r} is not at index {cas} any more; nothing was changed")
    call.show(
        {"key": key, "written": True}, f"Wrote {counted(len(data), 'byte')} to {printable(key)}."
    )
    if old is not None and old.value != data:
        note(f"Replaced a value of {counted(len(old.value), 'byte')}.")
        await offer_undo(call, [response.index], key.__eq__)


async def _delete_tree(call: Call, key: str) -> None:
    """Delete a key and the keys below it, and name them if the caller may list them."""
    prefix, own, names, amount = folder_of(key), list[str](), None, "all these keys"
    with suppress(Forbidden):  # a token may cover only the keys below it
        if key != prefix and await call.client.kv.get(key):
            own = [key]
    with suppress(Forbidden, TooLarge):
        names = own + await call.client.kv.keys(prefix, separator="/")
        has_folders = any(name.endswith("/") for name in names)
        with suppress(RaftregError, TimeoutError):
            async with asyncio.timeout(_COUNT_S):
                keys = own + await call.client.kv.keys(prefix) if has_folders else names
                amount = counted(len(keys), "key")
    if not key:
        confirm(f"This would delete ALL keys of {call.client.datacenter or 'the registry'}.")
    elif names == [] and key != prefix and not key[-1].isalnum():  # `job-` was meant as a pattern
        raise NotFound(f"there are no keys under {prefix!r}, and --recurse takes only a folder")
    indexes = [(await call.client.request("DELETE", key_path(each))).index for each in own]
    try:
        response = await call.client.request("DELETE", key_path(prefix), params={"recurse": ""})
        indexes += [response.index] if names != own else []
        existed = names != []
        text = f"{'Deleted all' if existed else 'There were no'} keys under {printable(prefix)!r}."
        call.show({"key": key, "deleted": existed, "recurse": True}, text)
        if names:
            note(f"Deleted {amount}: {listed(names)}.")
    finally:
        await offer_undo(call, indexes, lambda each: each == key or each.startswith(prefix))


async def _folder(call: Call, key: str, read: Read) -> str:
    """Return a key with a slash at its end if the caller may list keys under it; or else ""."""
    with suppress(RaftregError):
        if await call.client.kv.keys(folder_of(key), separator="/", read=read):
            return folder_of(key)
    return ""


def _stdin_is_redirected() -> bool:
    """Return whether stdin is a pipe or a file. It is not read: it may be that of a shell loop."""
    try:
        mode = os.fstat(sys.stdin.fileno()).st_mode
    except OSError:
        return False
    return stat.S_ISFIFO(mode) or stat.S_ISREG(mode)


def entry_shape(entry: KVEntry) -> dict[str, Any]:
    """Return an entry for JSON output: Consul's names, the value in base64, and `TTL` if set."""
    shape = {
        "Key": entry.key,
        "Value": entry.value,  # msgspec writes bytes as base64
        "Flags": entry.flags,
        "Session": entry.session,
        "LockIndex": entry.lock_index,
        "CreateIndex": entry.create_index,
        "ModifyIndex": entry.modify_index,
    }
    return shape | {"TTL": duration_text(entry.ttl_ms / 1000)} if entry.ttl_ms else shape


def read_value(text: str) -> bytes:
    """Return the value of an argument: the text itself, @FILE, or - for stdin.

    Raises:
        TooLarge: The value is over 512 KiB.
        click.ClickException: The file can't be read.
    """
    if text != "-" and not text.startswith("@"):
        return text.encode("utf-8", "surrogateescape")
    name = "stdin" if text == "-" else text[1:]
    try:
        with nullcontext(sys.stdin.buffer) if text == "-" else Path(name).open("rb") as file:
            return read_all(file, KV_VALUE_BYTES_MAX, f"the value in {name}", TooLarge)
    except OSError as problem:
        raise click.FileError(name, problem.strerror) from None


def _fields(entry: KVEntry) -> list[tuple[str, object]]:
    return [
        ("Key", entry.key),
        ("Value", entry.value.decode("utf-8", "replace")),
        ("Flags", entry.flags),
        ("Session", entry.session or "-"),
        ("LockIndex", entry.lock_index),
        ("CreateIndex", entry.create_index),
        ("ModifyIndex", entry.modify_index),
        ("TTL", duration_text(entry.ttl_ms / 1000) if entry.ttl_ms else "-"),
    ]


def _preview(entry: KVEntry, length_max: int = 48) -> str:
    """Return the beginning of a value as text."""
    text = entry.value[: 4 * length_max].decode("utf-8", "replace")
    return text if len(text) <= length_max else text[: length_max - 1] + "…"


def _watch_text(key: str, index: int, entries: list[KVEntry], *, recurse: bool) -> str:
    """Return the line for one change of `kv watch`."""
    if recurse:
        return f"[{index}] {len(entries)} keys under {printable(key)}"
    value = printable(_preview(entries[0], 200)) if entries else "(no such key)"
    return f"[{index}] {printable(key)} = {value}"
