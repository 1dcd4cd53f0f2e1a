"""/v1/snapshot: https://developer.hashicorp.com/consul/api-docs/snapshot."""

import asyncio
import tempfile
from contextlib import suppress
from functools import partial
from itertools import count
from typing import IO

import msgspec
import structlog
from aiohttp import web
from msgspec.structs import replace

from raftreg.client.records import RestoreReport
from raftreg.config.authority import read_authority
from raftreg.core.access.rights import Level, Resource
from raftreg.core.commands import RestoreChunk
from raftreg.core.history.origin import Actor
from raftreg.core.snapshots.restore import wants_empty_part
from raftreg.core.snapshots.source import Source
from raftreg.errors import Conflict, InvalidRequest, NotFound, NotProposed, RaftregError, TooLarge
from raftreg.http.access.permissions import BY_HANDLER, Need, authorization_of
from raftreg.http.middleware import BEGUN
from raftreg.http.operation import PLAIN, Flag, Param, Raw, internal_route, route
from raftreg.http.reads.discovery import read_head_bytes
from raftreg.http.reply import TEXT, Reply
from raftreg.http.request_options import options_of, query_of
from raftreg.schema.snapshots import CLUSTER_PATH
from raftreg.server.context import Context
from raftreg.server.handlers import Endpoints
from raftreg.server.history.actors import actor_of
from raftreg.server.snapshots import identity, trust
from raftreg.server.snapshots.archive import (
    Meta,
    Verified,
    check_format,
    extract_state,
    in_thread,
    source_of,
    write_archive,
)
from raftreg.server.snapshots.undo_files import UndoFiles

PART_BYTES = 512 * 1024
#: Attempts for a part, which may wait in vain while the server writes a large snapshot.
PART_ATTEMPTS = 6
SEND_BYTES = 256 * 1024
#: Lifetime of the caller's token, if a restore keeps it with more rights than it had.
CALLER_MS = 86_400_000
#: Most tokens, and most protections, that a report names.
NAMED_MAX = 50
_RESTORE_QUERY = (
    Param("keep-tokens", "keep the present tokens, also for another cluster's snapshot", Flag),
    Param("replace-tokens", "take the snapshot's tokens, also those that were deleted", Flag),
    Param("replace-entries", "take its configuration entries, even if they protect less", Flag),
    Param("take-mesh-ca", "take the CA and the trust domain of the snapshot's mesh", Flag),
    Param("no-undo", "go on even if the present state can't be saved", Flag),
    Param("report", "answer with a report instead of an empty body", Flag),
)

_log = structlog.get_logger(__name__)


class Snapshots(Endpoints):
    """Endpoints to save and restore the whole state."""

    def __init__(self, context: Context, undo_files: UndoFiles) -> None:
        super().__init__(context)
        self._undo_files = undo_files
        # One snapshot at a time, since each needs disk space for the whole state.
        self._saving = asyncio.Lock()
        self._restoring = asyncio.Lock()

    @internal_route(f"GET {CLUSTER_PATH}", needs=Need(Resource.OPERATOR, Level.READ))
    async def cluster(self, request: web.Request) -> Reply:
        """Describe this cluster, for the question before a restore."""
        await self._context.reads.ready(options_of(request))
        own = identity.running_cluster(self._context.machine.state, self._context.replica.status())
        return Reply(msgspec.json.encode(own))

    @route(
        "GET /v1/snapshot",
        needs=Need(Resource.ACL, Level.WRITE),
        query=[Param("stale", "the state of this server, even without a leader", Flag)],
        answer=Raw("application/x-gzip"),
    )
    async def save(self, request: web.Request) -> web.StreamResponse:
        """Saves a snapshot of the whole state, as a backup."""
        options = options_of(request)
        # Audit mode does not open this: the keys of the CAs would be trusted later.
        authorization_of(request).require(Resource.ACL, "", Level.WRITE, strict=True)
        async with self._saving:
            directory, data = self._context.settings.authority_dir, self._context.settings.data_dir
            authority = (
                await asyncio.to_thread(read_authority, directory, data) if directory else {}
            )
            await self._context.reads.ready(options)
            meta = Meta.of(self._context.replica.status(), self._context.clock.wall())
            index = self._context.machine.state.index
            chunks = self._context.machine.snapshot()
            head = read_head_bytes(index, self._context.reads.head(options))
            with tempfile.TemporaryFile() as state, tempfile.TemporaryFile() as archive:
                size = await asyncio.to_thread(
                    write_archive, chunks, meta, state, archive, authority
                )
                archive.seek(0)
                return await _send(request, archive, size, head)

    @route(
        "PUT /v1/snapshot",
        needs=BY_HANDLER,
        query=_RESTORE_QUERY,
        body=Raw("application/x-gzip"),
        answer=(RestoreReport, PLAIN),
        also={409: "the restore needs one of the options; nothing was changed"},
    )
    async def restore(self, request: web.Request) -> Reply:
        """Restores a snapshot, which replaces all data.

        Tokens, policies and roles stay, unless the cluster is empty. The CA of the mesh stays. So
        do all configuration entries, if those of the snapshot would end a denial or TLS.
        """
        options_of(request)
        query = query_of(request)
        if "keep-tokens" in query and "replace-tokens" in query:
            raise InvalidRequest("keep-tokens and replace-tokens exclude each other")
        # Audit mode does not open this: what a restore takes would be trusted later.
        authorization_of(request).require(Resource.ACL, "", Level.WRITE, strict=True)
        limit = self._context.settings.http.snapshot_bytes_max
        async with self._restoring:
            with tempfile.TemporaryFile() as archive, tempfile.TemporaryFile() as state:
                await _receive(request, archive, limit)
                found = await asyncio.to_thread(extract_state, archive, state, limit)
                await asyncio.to_thread(check_format, state)
                source = await in_thread(partial(source_of, state))
                await self._context.reads.read_index()
                last, report = await self._plan(request, source, found)
                report = await self._save_present(report, needed="no-undo" not in query)
                await self._replicate(state, last, actor_of(request))
        _log.info("snapshot_restored", **msgspec.structs.asdict(report))
        return Reply(msgspec.json.encode(report)) if "report" in query else Reply(b"", 200, TEXT)

    async def _plan(
        self, request: web.Request, source: Source, found: Verified
    ) -> tuple[RestoreChunk, RestoreReport]:
        """Return the last part of a restore, and its report. Raises `Conflict`."""
        context, query = self._context, query_of(request)
        options = trust.Options(
            keep_tokens="keep-tokens" in query,
            replace_tokens="replace-tokens" in query,
            replace_entries="replace-entries" in query,
            take_mesh_ca="take-mesh-ca" in query,
        )
        present = list(context.machine.state.config.values())
        lifted, adds = await asyncio.to_thread(trust.compare_entries, present, source)
        state = context.machine.state
        own = identity.running_cluster(state, context.replica.status())
        saved = identity.saved_cluster(source, found.fields())
        decision = trust.decide(state, source, options, (own, saved), lifted)
        last = RestoreChunk(
            restore_id=context.new_id(),
            sequence=0,
            data=b"",
            last=True,
            sha256=found.state_sha256,
            keep_acl=not decision.takes_tokens,
            keep_entries=decision.keeps_entries,
            take_mesh_ca=options.take_mesh_ca,
            is_copy=decision.is_copy,
            caller=actor_of(request).accessor,
            caller_until_ms=int(context.clock.wall() * 1000) + CALLER_MS,
        )
        lacked = await asyncio.to_thread(trust.lacked_tokens, state, source)
        return last, RestoreReport(
            took_mesh_ca=options.take_mesh_ca,
            took_tokens=decision.takes_tokens,
            server=context.settings.node,
            lacked_tokens=tuple(lacked[:NAMED_MAX]),
            lacked_token_count=len(lacked),
            kept_protections=tuple(lifted[:NAMED_MAX]) if decision.keeps_entries else (),
            adds_protections=adds and not decision.keeps_entries,
        )

    async def _save_present(self, report: RestoreReport, *, needed: bool) -> RestoreReport:
        """Save the state for an undo. Raise `Conflict` if that is `needed`, and the disk fails."""
        try:
            return replace(report, undo_file=str(await self._undo_files.save()))
        except (RaftregError, OSError) as error:
            if needed and not isinstance(error, NotFound):
                raise Conflict(
                    f"the present state can't be saved for an undo: {error}; nothing was changed. "
                    "Mend that, or add --no-undo"
                ) from None
            return replace(report, undo_error=str(error))

    async def _replicate(self, state: IO[bytes], last: RestoreChunk, actor: Actor) -> None:
        """Propose state.bin in parts; see `raftreg.core.snapshots.restore`."""
        restore_id, sequence = last.restore_id, count()

        def part(data: bytes = b"") -> RestoreChunk:
            return RestoreChunk(restore_id=restore_id, sequence=next(sequence), data=data)

        while data := await asyncio.to_thread(state.read, PART_BYTES):
            await self._propose(part(data), actor)
        while wants_empty_part(self._context.machine.state, restore_id):
            await self._propose(part(), actor)
        await self._propose(replace(last, sequence=next(sequence)), actor)

    async def _propose(self, chunk: RestoreChunk, actor: Actor) -> None:
        for _ in range(PART_ATTEMPTS - 1):
            with suppress(NotProposed):
                await self._context.writes.propose(chunk, actor)
                return
        await self._context.writes.propose(chunk, actor)


async def _send(
    request: web.Request, archive: IO[bytes], size: int, head: bytes
) -> web.StreamResponse:
    """Stream the archive to the client."""
    response = web.StreamResponse()
    response.content_type = "application/x-gzip"
    response.content_length = size
    for line in head.decode("latin-1").splitlines():
        name, _, value = line.partition(": ")
        response.headers[name] = value
    await response.prepare(request)
    request[BEGUN] = response
    while chunk := await asyncio.to_thread(archive.read, SEND_BYTES):
        await response.write(chunk)
    await response.write_eof()
    return response


async def _receive(request: web.Request, archive: IO[bytes], bytes_max: int) -> None:
    """Write the body to a file.

    Raises:
        TooLarge: It is over the limit.
    """
    size = 0
    async for chunk in request.content.iter_chunked(SEND_BYTES):
        size += len(chunk)
        if size > bytes_max:
            raise TooLarge(f"snapshot: the archive is larger than {bytes_max} bytes")
        await asyncio.to_thread(archive.write, chunk)
    archive.seek(0)
