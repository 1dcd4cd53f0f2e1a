"""/v1/snapshot: https://developer.hashicorp.com/consul/api-docs/snapshot."""

from __future__ import annotations

import asyncio
import tempfile
from contextlib import suppress
from itertools import count
from typing import IO

from aiohttp import web
from msgspec.structs import replace

from raftreg.config.authority import read_authority
from raftreg.core.access.rights import Level, Resource
from raftreg.core.commands import RestoreChunk
from raftreg.core.history.origin import Actor
from raftreg.core.snapshots.restore import wants_empty_part
from raftreg.errors import NotProposed, TooLarge
from raftreg.http.access.permissions import BY_HANDLER, Need, authorization_of
from raftreg.http.middleware import BEGUN
from raftreg.http.operation import DATACENTER, Flag, Param, Raw, operation
from raftreg.http.reads.discovery import read_head_bytes
from raftreg.http.reply import TEXT, Reply
from raftreg.http.request_options import options_of, query_of
from raftreg.server.handlers import Context, Endpoints
from raftreg.server.history.actors import actor_of
from raftreg.server.snapshots.archive import Meta, check_format, extract_state, write_archive

PART_BYTES = 512 * 1024
#: Attempts for a part, which may wait in vain while the server writes a large snapshot.
PART_ATTEMPTS = 6
SEND_BYTES = 256 * 1024
_KEEP_TOKENS = Param("keep-tokens", "keep the current tokens, policies and roles", Flag)


class Snapshots(Endpoints):
    """Endpoints to save and restore the whole state."""

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        # One snapshot at a time, since each needs disk space for the whole state.
        self._saving = asyncio.Lock()
        self._restoring = asyncio.Lock()

    def routes(self) -> list[web.RouteDef]:
        """Return the routes."""
        return [web.get("/v1/snapshot", self.save), web.put("/v1/snapshot", self.restore)]

    @operation(
        "Saves a snapshot of the whole state, as a backup",
        tag="snapshot",
        needs=Need(Resource.ACL, Level.WRITE),
        query=(DATACENTER, Param("stale", "the state of this server, even without a leader", Flag)),
        answer=Raw("application/x-gzip"),
    )
    async def save(self, request: web.Request) -> web.StreamResponse:
        """Send state and CAs as an archive. It is linearizable unless `?stale` is given."""
        options = options_of(request)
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

    @operation(
        "Restores a snapshot, which replaces the whole state",
        tag="snapshot",
        needs=BY_HANDLER,
        query=(DATACENTER, _KEEP_TOKENS),
        body=Raw("application/x-gzip"),
    )
    async def restore(self, request: web.Request) -> Reply:
        """Replace the whole state by that of an archive, through the log.

        With `?keep-tokens` access control stays as it is, so that the tokens of this cluster go on
        after the restore of another cluster's archive. Otherwise audit mode does not open this: the
        tokens in the archive would be valid later. The CAs of `authority_dir` always stay.
        """
        options_of(request)
        keep_acl = "keep-tokens" in query_of(request)
        access = authorization_of(request)
        access.require(Resource.ACL, "", Level.WRITE, strict=not keep_acl)
        limit = self._context.settings.http.snapshot_bytes_max
        async with self._restoring:
            with tempfile.TemporaryFile() as archive, tempfile.TemporaryFile() as state:
                await _receive(request, archive, limit)
                sha256 = await asyncio.to_thread(extract_state, archive, state, limit)
                await asyncio.to_thread(check_format, state)
                await self._replicate(state, sha256, actor_of(request), keep_acl=keep_acl)
        return Reply(b"", 200, TEXT)

    async def _replicate(
        self, state: IO[bytes], sha256: str, actor: Actor, *, keep_acl: bool
    ) -> None:
        """Propose state.bin in parts; see `raftreg.core.snapshots.restore`."""
        restore_id, sequence = self._context.new_id(), count()

        def part(data: bytes = b"") -> RestoreChunk:
            return RestoreChunk(restore_id=restore_id, sequence=next(sequence), data=data)

        while data := await asyncio.to_thread(state.read, PART_BYTES):
            await self._propose(part(data), actor)
        while wants_empty_part(self._context.machine.state, restore_id):
            await self._propose(part(), actor)
        await self._propose(replace(part(), last=True, sha256=sha256, keep_acl=keep_acl), actor)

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
