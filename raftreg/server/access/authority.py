"""/v1/acl/authority: `raftreg tls ca rotate` changes the CAs of this server, and agents follow.

The keys never enter the log of Raft. Who may read them here can also save a snapshot with them.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import structlog
from aiohttp import web

from raftreg.config import ServerSettings
from raftreg.config.authority import (
    AUTHORITY_FILES,
    HTTPS_CA,
    OWN_HTTPS,
    OWN_RAFT,
    read_authority,
    store_authority,
)
from raftreg.core.access.host_tokens import accessors_of
from raftreg.core.access.rights import Level, Resource
from raftreg.core.changes import fold
from raftreg.errors import ConfigurationError, Conflict, InvalidRequest
from raftreg.http.access.permissions import PUBLIC, Need
from raftreg.http.operation import PLAIN, Param, route
from raftreg.http.reply import FALSE, TEXT, TRUE, Reply
from raftreg.http.request_body import body_as
from raftreg.http.request_options import query_of
from raftreg.model import SERF_HEALTH, Status
from raftreg.schema.access.authority import AUTHORITY_PATH, HISTORY_PATH, Authority
from raftreg.server.access.base import WRITE, AclEndpoints, acl_route, rendered
from raftreg.server.cluster.server_list import listed_servers
from raftreg.server.context import Context
from raftreg.tls.authority import certificates_only, loaded
from raftreg.tls.fingerprints import fingerprints
from raftreg.tls.rotation import pairs, rotation_of

_log = structlog.get_logger(__name__)


class AuthorityRoutes(AclEndpoints):
    """Endpoints of the CAs of HTTPS and Raft.

    Args:
        context: The parts of the server.
        renew: Makes both ports use the stored CAs.
    """

    def __init__(self, context: Context, renew: Callable[[], Awaitable[None]]) -> None:
        super().__init__(context)
        self._renew = renew
        self._changing = asyncio.Lock()
        #: Fingerprint of the newest CA that an agent trusts, by its folded name.
        self._trusted: dict[str, str] = {}

    @route(
        f"GET {AUTHORITY_PATH}/history/{{node}}",
        needs=Need(Resource.NODE, Level.WRITE, "node"),
        query=[Param("trusts", "the first eight digits of the SHA-256 of that CA")],
        answer=PLAIN,
    )
    async def report(self, request: web.Request) -> Reply:
        """Notes the CA that an agent trusts, and returns the history of the CAs."""
        if self._has_joined(node := request.match_info["node"]):
            if len(self._trusted) > len(self.table.tokens):  # most of these hosts have left
                self._trusted.clear()
            self._trusted[fold(node)] = query_of(request).get("trusts", "")[:64]
        return await self.history(request)

    @route(f"GET {HISTORY_PATH}", needs=PUBLIC, answer=PLAIN)
    async def history(self, request: web.Request) -> Reply:
        """Returns the history of the CAs of HTTPS, with their cross-certificates.

        It is empty before the first rotation, and during each.
        """
        # The list is for `succession.followed`, and empty while a server may use an old CA.
        del request
        files = await self._files()
        rotation = rotation_of(files)
        if not (rotation.former and rotation.is_finished):
            return Reply(b"", 200, TEXT)
        return Reply(rotation.history + certificates_only(files[HTTPS_CA]), 200, TEXT)

    @acl_route(f"GET {AUTHORITY_PATH}", needs=WRITE, answer=Authority)
    async def read(self, request: web.Request) -> Reply:
        """Returns the CAs of this server with their keys, for `raftreg tls ca`."""
        await self._read(request)
        context, files = self._context, await self._files()
        status, catalog = context.replica.status(), context.machine.state.catalog
        listed = zip(status.servers, listed_servers(status, catalog), strict=True)
        servers = {server.name: each.https for server, each in listed}
        leases = {name: catalog.check(name, SERF_HEALTH) for name in await self._joined("host ")}
        present = fingerprints(files.get(HTTPS_CA, b""))[-1:]
        found = Authority(
            node=context.settings.node,
            files=files,
            servers=servers | {context.settings.node: context.settings.public_https},
            obstacle=await self._obstacle(),
            hosts={
                name: bool(row and row.status is Status.PASSING) for name, row in leases.items()
            },
            following=frozenset(
                name for name in leases if self._trusted.get(fold(name)) in present
            ),
        )
        return Reply(msgspec.json.encode(found))

    @acl_route(
        f"PUT {AUTHORITY_PATH}",
        needs=WRITE,
        body=dict[str, bytes],
        answer=bool,
        also={409: "the CAs must not be changed now"},
    )
    async def change(self, request: web.Request) -> Reply:
        """Lets this server take a step of `raftreg tls ca rotate`; false if it took another."""
        # The present files are put to use again, since an earlier request may have failed half way.
        files = await body_as(request, dict[str, bytes])
        step = _checked_step(files)
        await self._read(request)
        if obstacle := await self._obstacle():
            raise Conflict(obstacle)
        # A caller that disconnects must not release the lock while a thread writes.
        return Reply(TRUE if await asyncio.shield(self._take(files, step)) else FALSE)

    async def _take(self, files: dict[str, bytes], step: int) -> bool:
        async with self._changing:
            present = await self._files()
            if step > rotation_of(present).step:
                await asyncio.to_thread(store_authority, self._context.settings.data_dir, files)
                _log.info("authority_changed", step=step)
            elif files != present:
                return False
            await self._renew()
            return True

    async def _files(self) -> dict[str, bytes]:
        settings = self._context.settings
        if not settings.authority_dir:
            return {}
        return await asyncio.to_thread(read_authority, settings.authority_dir, settings.data_dir)

    def _has_joined(self, node: str) -> bool:
        return accessors_of(node)[0] in self.table.tokens

    async def _joined(self, prefix: str) -> list[str]:
        """Return the hosts by the description of their tokens: those of 0.3 have no other name."""

        def name_in(text: str) -> str:
            name = text.removeprefix(prefix)
            return name if name != text and self._has_joined(name) else ""

        names = await rendered(self.table.tokens.values(), lambda row: name_in(row.description))
        return sorted(filter(None, names))

    async def _obstacle(self) -> str:
        """See `Authority.obstacle`."""
        context = self._context
        if not await asyncio.to_thread(_is_from_init, context.settings):
            return (
                f"{context.settings.node} does not have the certificates of `raftreg init`: change "
                'the CAs as in "A CA of your own" of docs/operations/tls.md'
            )
        members = {fold(server.name) for server in context.replica.status().servers}
        for name in await self._joined("server "):
            if fold(name) not in members:
                return (
                    f"{name} is no member, but its token could fetch the new keys. If it is "
                    f"joining, wait for that. Otherwise run `sudo raftreg forget {name}`"
                )
        return ""


def _is_from_init(settings: ServerSettings) -> bool:
    """Return whether new servers get the CAs by `raftreg join`, and these sign for nobody else.

    Servers of the Helm chart, for one, would start with the former CAs of their Secret.
    """
    own = tuple(str(Path(settings.data_dir, name)) for name in (OWN_HTTPS, OWN_RAFT))
    return (
        (settings.tls.cert_file, settings.cert_file) == own
        and not settings.tls.verify_client
        and Path(settings.authority_dir, "client.toml").exists()
    )


def _checked_step(files: dict[str, bytes]) -> int:
    """Return the step of some files. Raises `InvalidRequest` if a server can't work with them."""
    if not files.keys() <= set(AUTHORITY_FILES):
        raise InvalidRequest(f"the files must be among {', '.join(AUTHORITY_FILES)}")
    try:
        for pair in pairs(files):
            loaded(pair)
        return rotation_of(files).step
    except ConfigurationError as error:
        raise InvalidRequest(error.message) from error
