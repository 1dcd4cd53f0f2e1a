"""/v1/acl/absent-hosts: an operator lists and forgets the joined hosts that have vanished."""

import asyncio
from contextlib import suppress
from typing import Final

import msgspec
from aiohttp import web

from raftreg.core.access.host_tokens import accessors_of, host_of
from raftreg.core.access.invitations import AbsentForget
from raftreg.http.access.authorizer import WaitingCaller
from raftreg.http.access.permissions import authorization_of
from raftreg.http.reply import Reply
from raftreg.http.request_body import body_as
from raftreg.schema.access.joining import ABSENT_PATH, AbsentHostJson, ForgetBody
from raftreg.server.access.base import READ, WRITE, AclEndpoints, acl_route, rendered
from raftreg.server.history.actors import actor_of

#: Time for a returning agent to register its host.
RETURN_S: Final = 2.0
_POLL_S: Final = 0.05


class AbsentHosts(AclEndpoints):
    """Endpoints for the option `--absent-for` of `raftreg forget`."""

    @acl_route(f"GET {ABSENT_PATH}", needs=READ, answer=list[AbsentHostJson])
    async def list_all(self, request: web.Request) -> Reply:
        """Lists the hosts that have joined by an invitation, and are dead or stopped."""
        await self._read(request)
        since = self._context.machine.state.absent_since.copy()
        tokens, now_ms = self.table.tokens.copy(), self._context.replica.cluster_time_ms()
        hosts = await rendered(
            since, lambda own: AbsentHostJson(host_of(tokens[own]), (now_ms - since[own]) // 1000)
        )
        return Reply(msgspec.json.encode([host for host in hosts if host.node]))

    @acl_route(f"PUT {ABSENT_PATH}/forget", needs=WRITE, body=ForgetBody, answer=list[str])
    async def forget(self, request: web.Request) -> Reply:
        """Removes absent hosts and their tokens; returns the names that still have tokens."""
        # A host in the catalog gets its own command, as it may have many rows.
        body = await body_as(request, ForgetBody)
        await self._read(request)
        catalog = self._context.machine.state.catalog
        groups: dict[str, list[str]] = {}
        for name in body.nodes:
            groups.setdefault(name if catalog.node_named(name) else "", []).append(name)
        commands = (
            AbsentForget(nodes=tuple(names), absent_ms=body.absent_s * 1000)
            for names in groups.values()
        )
        actor = actor_of(request)
        await asyncio.gather(*(self._context.writes.propose(each, actor) for each in commands))
        await self._context.reads.read_index()
        kept = [name for name in body.nodes if accessors_of(name)[0] in self.table.tokens]
        return Reply(msgspec.json.encode(kept))


async def wait_for_return(request: web.Request) -> None:
    """Wait briefly while the caller's token is dormant: its registration may be on the way."""
    if authorization_of(request).is_dormant:
        caller = WaitingCaller(request)
        with suppress(TimeoutError):
            async with asyncio.timeout(RETURN_S):
                while caller.check().is_dormant:  # noqa: ASYNC110 - rare and short
                    await asyncio.sleep(_POLL_S)
