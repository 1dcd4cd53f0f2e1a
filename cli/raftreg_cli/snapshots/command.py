"""`raftreg snapshot`: backup and restore of the whole registry."""

import asyncio
import shlex
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import click
import msgspec

from raftreg.client.options import Read
from raftreg.client.records import RestoreReport
from raftreg.errors import Conflict, Forbidden, NotFound, RaftregError
from raftreg.runtime.clock import SystemClock
from raftreg.schema.snapshots import CLUSTER_PATH, ClusterJson, token_choice
from raftreg.wording import counted, listed
from raftreg_cli.call import Call, reads, with_client, with_output
from raftreg_cli.harms import confirm, harms
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import Advance, Output, columns, plain_lines, printable, progress, show
from raftreg_cli.replacement import PRIVATE, has_content, replacing
from raftreg_cli.snapshots import file as snapshot_file

_CHUNK_BYTES = 64 * 1024
_RESTORE_S_MAX = 3600.0
_file = click.argument("file", type=click.Path(dir_okay=False, path_type=Path))


@click.group(cls=LazyGroup)
def snapshot() -> None:
    """Back up and restore the whole registry."""


@snapshot.command("save")
@_file
@harms("replaces something else than an earlier snapshot of this cluster")
@reads
@with_client
async def save(call: Call, file: Path, read: Read) -> None:
    """Write a snapshot to FILE. An existing FILE is replaced only by a verified snapshot.

    Only you can read FILE, because it holds all data, and the private keys of the CAs.
    """
    if file == Path("-"):
        raise click.UsageError("FILE can't be stdout: a snapshot is verified in its file")
    try:
        with replacing(file, PRIVATE) as (target, partial):  # nothing else runs here
            with progress("saving", None, in_bytes=True) as advance:
                async with call.client.snapshot.save(read=read) as stream:
                    async for chunk in stream:
                        target.write(chunk)
                        advance(len(chunk))
            target.flush()
            label = await asyncio.to_thread(snapshot_file.verify, partial)
            if has_content(file) and (loss := snapshot_file.loss_by(partial, file)):
                confirm(f"This would replace {file}, which is {loss}.")
    except OSError as problem:
        raise click.FileError(str(file), problem.strerror) from None
    size = _size(file)
    data = {"file": str(file), "bytes": size, "index": label.index}
    call.show(data, f"Saved {size} bytes to {file} (Raft index {label.index}).")


@snapshot.command("restore")
@_file
@click.option(
    "--keep-tokens",
    is_flag=True,
    help="Copy only the data of another cluster's snapshot. For an own one, that is the default.",
)
@click.option(
    "--replace-tokens",
    is_flag=True,
    help="Take the snapshot's tokens, policies, roles and auth methods. Deleted tokens are valid "
    "again, and hosts whose tokens it lacks are locked out.",
)
@click.option(
    "--replace-entries",
    is_flag=True,
    help="Take the snapshot's configuration entries, even if they allow denied calls, or end TLS "
    "or a JWT requirement. Without it, such a restore keeps all present entries.",
)
@click.option(
    "--take-mesh-ca",
    is_flag=True,
    help="Take the CA and the trust domain of the snapshot's mesh, also a root that was replaced. "
    "Sidecars here can then act as services of that cluster.",
)
@click.option(
    "--no-undo", is_flag=True, help="Go on even if the server can't save the present state."
)
@harms("takes the data of another cluster")
@with_client
async def restore(call: Call, /, file: Path, **choices: bool) -> None:
    """Replace ALL data with FILE. It is verified before anything is sent.

    Tokens and the CA of the mesh stay, unless an option says otherwise.

    A server first saves the present state, and the command prints how to go back to it.
    """
    if choices["keep_tokens"] and choices["replace_tokens"]:
        raise click.UsageError("--keep-tokens and --replace-tokens exclude each other")
    label, saved, has_tokens = await asyncio.to_thread(snapshot_file.describe, file)
    size = _size(file)
    description = label.text(call.client.clock.wall())
    own = await _own_cluster(call)
    if has_tokens and not choices["replace_tokens"]:
        if own and saved and not own.is_same(saved) and not choices["keep_tokens"]:
            raise Conflict(token_choice(own, saved))
        choices["keep_tokens"] = True  # an empty cluster would take them
    whose = printable(_whose(own, saved))
    if not (own and saved and own.is_same(saved)):
        confirm(
            f"{file}: {description}, {counted(size, 'byte')}.\n{whose}\n"
            "It would replace all services, keys, sessions and settings of the registry."
        )
    with progress("restoring", size, in_bytes=True) as advance:
        report = await call.client.snapshot.restore(
            _sent(file, advance), **choices, deadline_s=_RESTORE_S_MAX
        )
    data = {"file": str(file), "bytes": size, "index": label.index, "restored": True}
    lines = [f"Restored {file} ({description}). {whose}"]
    if report is not None:
        data |= msgspec.structs.asdict(report)
        lines += map(printable, _consequences(report))
    if report is None or not report.kept_protections:
        lines += map(printable, await _rollouts(call))
    call.show(data, "\n".join(lines))


async def _own_cluster(call: Call) -> ClusterJson | None:
    """Return the cluster that the command calls; None if it does not tell."""
    try:
        own: ClusterJson = (await call.client.request("GET", CLUSTER_PATH)).json(ClusterJson)
    except NotFound, Forbidden:  # an agent has no such route
        return None
    return own


def _whose(own: ClusterJson | None, saved: ClusterJson | None) -> str:
    """Name the cluster of a snapshot, and the one that the command calls."""
    if saved is None:
        return "This version can't tell which cluster it is of."
    if own is None:
        return f"It is of {saved.text()}."
    if own.is_same(saved):
        return f"It is of this {own.text()}."
    return f"It is of ANOTHER {saved.text()}. This is {own.text()}."


async def _rollouts(call: Call) -> list[str]:
    """Name the rollouts that run after a restore, as their version may have failed since."""
    try:
        rows = await call.get("/v1/mesh/rollouts")
    except RaftregError:  # the restore has succeeded all the same
        return []
    return [
        f"The rollout of {row['Service']} goes on as in the snapshot. To end it: "
        f"raftreg rollout undo {shlex.quote(row['Service'])}"
        for row in rows
        if row["State"] in {"judging", "watching", "paused"}
    ]


def _tokens(report: RestoreReport) -> Iterator[str]:
    """Yield whose tokens are valid, and those that only the snapshot had."""
    count = report.lacked_token_count
    if report.took_tokens:
        yield "Its tokens have replaced those here." + " These are valid now:" * bool(count)
    elif count:
        yield f"Left out {counted(count, 'token')} that this cluster lacks (see --replace-tokens):"
    yield from (f"  {name}" for name in report.lacked_tokens)
    if more := count - len(report.lacked_tokens):
        yield f"  and {more} more"


def _consequences(report: RestoreReport) -> Iterator[str]:
    """Yield what a restore has changed or left out besides the data, and the way back."""
    yield from _tokens(report)
    if report.kept_protections:
        yield (
            "Kept ALL present configuration entries (see --replace-entries). The snapshot's would "
            f"end: {listed(report.kept_protections)}."
        )
    if report.took_mesh_ca:
        yield "The CA and the trust domain of the mesh are now those of the snapshot."
    if report.undo_file:
        options = (
            " --replace-tokens" * report.took_tokens
            + " --replace-entries" * report.adds_protections
            + " --take-mesh-ca" * report.took_mesh_ca
        )
        yield f"To go back, run as root on {report.server} within 7 days and 10 restores:"
        yield f"  raftreg snapshot restore{options} {shlex.quote(report.undo_file)}"
    else:
        yield f"The former state was not saved: {report.undo_error}."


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
        "cluster": msgspec.structs.asdict(found.cluster),
        "tables": tables,
    }
    rows = [(name, table["rows"], table["bytes"]) for name, table in tables.items()]
    head = f"Format {found.state.data_format}, {label.text(SystemClock().wall())}"
    origin = [f"Saved in {found.cluster.text()}"]
    if found.cluster.datacenters:
        origin.append(f"Joined with {', '.join(found.cluster.datacenters)}")
    authority = f"CAs of the servers: {', '.join(found.authority) or 'none'}"
    table = plain_lines(columns(("TABLE", "ROWS", "BYTES"), rows))
    show(output, data, "\n".join((head, *map(printable, origin), authority, *table)))


def _size(file: Path) -> int:
    return file.stat().st_size


async def _sent(file: Path, advance: Advance) -> AsyncIterator[bytes]:
    """Yield the file in pieces, and advance the progress bar when a piece was sent."""
    with file.open("rb") as source:  # nothing else runs here
        while chunk := source.read(_CHUNK_BYTES):
            yield chunk
            advance(len(chunk))
