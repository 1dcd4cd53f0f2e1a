"""`raftreg snapshot`: backup and restore of the whole registry."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import click

from raftreg.client.options import Read
from raftreg.clock import SystemClock
from raftreg.wording import counted
from raftreg_cli.call import Call, reads, with_client, with_output
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import (
    Advance,
    Output,
    columns,
    confirm,
    plain_lines,
    progress,
    show,
    yes_option,
)
from raftreg_cli.replacement import replacing
from raftreg_cli.snapshots import file as snapshot_file

_CHUNK_BYTES = 64 * 1024
_RESTORE_S_MAX = 3600.0
_PRIVATE = 0o600
_file = click.argument("file", type=click.Path(dir_okay=False, path_type=Path))


@click.group(cls=LazyGroup)
def snapshot() -> None:
    """Back up and restore the whole registry."""


@snapshot.command("save")
@_file
@reads
@with_client
async def save(call: Call, file: Path, read: Read) -> None:
    """Write a snapshot to FILE. An existing FILE is replaced only by a verified snapshot.

    Only you can read FILE, because it holds all data, and the private keys of the CAs.
    """
    try:
        with (
            progress("saving", None, in_bytes=True) as advance,
            replacing(file, _PRIVATE) as (target, partial),  # nothing else runs here
        ):
            async with call.client.snapshot.save(read=read) as stream:
                async for chunk in stream:
                    target.write(chunk)
                    advance(len(chunk))
            target.flush()
            label = await asyncio.to_thread(snapshot_file.verify, partial)
    except OSError as problem:
        raise click.FileError(str(file), problem.strerror) from None
    size = _size(file)
    data = {"file": str(file), "bytes": size, "index": label.index}
    call.show(data, f"Saved {size} bytes to {file} (index {label.index}).")


@snapshot.command("restore")
@_file
@click.option(
    "--keep-tokens",
    is_flag=True,
    help="Keep the current tokens, policies and roles, as for a snapshot of another cluster.",
)
@yes_option
@with_client
async def restore(call: Call, file: Path, keep_tokens: bool, yes: bool) -> None:
    """Replace the WHOLE registry with FILE. It is verified before anything is sent.

    On a terminal the command shows the age of FILE and asks for confirmation.
    """
    label = await asyncio.to_thread(snapshot_file.verify, file)
    size = _size(file)
    description = label.text(call.client.clock.wall())
    confirm(
        f"{file}: {description}, {counted(size, 'byte')}.\n"
        "Replace all services, keys, sessions and settings of the registry with it?",
        yes=yes,
    )
    with progress("restoring", size, in_bytes=True) as advance:
        await call.client.snapshot.restore(
            _sent(file, advance), keep_tokens=keep_tokens, deadline_s=_RESTORE_S_MAX
        )
    data = {"file": str(file), "bytes": size, "index": label.index, "restored": True}
    call.show(data, f"Restored {file} ({description}).")


@snapshot.command("inspect")
@_file
@with_output
def inspect(file: Path, output: Output) -> None:
    """Verify FILE and show its contents, offline."""
    found = snapshot_file.inspect(file)
    tables = {
        name: {"rows": table.rows, "bytes": table.bytes}
        for name, table in found.state.tables.items()
    }
    label = found.label
    data = {
        "format": found.state.data_format,
        "meta": label.meta,
        "index": label.index,
        "saved_s": label.saved_s,
        "state_bytes": found.state_bytes,
        "authority": found.authority,
        "tables": tables,
    }
    rows = [(name, table["rows"], table["bytes"]) for name, table in tables.items()]
    head = f"Format {found.state.data_format}, {label.text(SystemClock().wall())}"
    authority = f"CAs of the servers: {', '.join(found.authority) or 'none'}"
    table = plain_lines(columns(("TABLE", "ROWS", "BYTES"), rows))
    show(output, data, "\n".join((head, authority, *table)))


def _size(file: Path) -> int:
    return file.stat().st_size


async def _sent(file: Path, advance: Advance) -> AsyncIterator[bytes]:
    """Yield the file in pieces, and advance the progress bar when a piece was sent."""
    with file.open("rb") as source:  # nothing else runs here
        while chunk := source.read(_CHUNK_BYTES):
            yield chunk
            advance(len(chunk))
