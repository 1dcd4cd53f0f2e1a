"""Forwards a request to another datacenter, with the caller's rules in place of its secret."""

import asyncio
import hashlib
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from typing import Any, Final

from aiohttp import web

from raftreg.client.failures import transient
from raftreg.client.http import Response
from raftreg.client.options import ParamValue
from raftreg.client.records import duration_text
from raftreg.client.transport.progress import Progress
from raftreg.core.access.rights import EVERYTHING, Level, Rights
from raftreg.core.datacenters.rights import packed
from raftreg.errors import ACL_NOT_FOUND, BadAnswer, RaftregError, TooLarge, UnknownOutcome
from raftreg.http.access.permissions import PUBLIC, PermissionDenied
from raftreg.http.error_responses import NoPathToDatacenter, TooManyWatches
from raftreg.http.middleware import UNTIMED
from raftreg.http.operation import needs_of
from raftreg.http.reads.delta_streams import BEAT_S, relay, wants_events
from raftreg.http.reads.source_age import Wait
from raftreg.http.reply import JSON, TEXT, header, wants_gzip
from raftreg.http.request_options import options_of
from raftreg.remote.forwarding.current_server import Moved
from raftreg.remote.forwarding.responses import ServerResponse
from raftreg.schema import json
from raftreg.server.context import Context
from raftreg.server.datacenters.callers import confirm_rights
from raftreg.server.datacenters.protocol import ACCESSOR_HEADER, RULES_HEADER, reason_of
from raftreg.server.datacenters.remote import Remote
from raftreg.server.kv.routes import NOSNIFF
from raftreg.server.kv.routes import PREFIX as KV_PREFIX
from raftreg.server.writes import REQUEST_ID_HEADER, parse_request_id

#: Requests of one server at one datacenter. Each has a connection; half of them may block.
IN_FLIGHT_MAX: Final = 1_000
RESPONSE_BYTES_MAX: Final = 32 << 20
BUFFERED_BYTES_MAX = 128 << 20
_SENT: Final = ("Accept", "Cache-Control", "Content-Type", "Last-Event-ID")
#: The other side must set no cookie, redirect or HTML on the origin of this server's web page.
_RETURNED: Final = re.compile(r"x-consul-.*|x-raftreg-.*|x-cache|age|retry-after", re.IGNORECASE)
#: Other errors may be avoided by the next server.
_STATUSES: Final = frozenset({*range(200, 300), *range(400, 500)})
#: Routes whose bodies are users' own bytes.
_OPAQUE: Final = (KV_PREFIX, "/v1/event/")
#: Fields in which Consul's clients send their token, and the objects that may have them.
_SECRETS: Final = frozenset({"token", "writerequest"})
_NESTED: Final = frozenset({"service", "check", "checks", "node", "connect", "sidecarservice"})
_NOTHING: Final = Rights((), Level.DENY)


class _Attempts(Progress):
    """Counts the attempts of a request, and the bytes of their responses."""

    def __init__(self, remote: Remote) -> None:
        super().__init__()
        self.count = self.size_bytes = 0
        self._remote = remote

    def received(self, size_bytes: int, *, is_first: bool) -> None:
        self.size_bytes += size_bytes
        self._remote.buffered_bytes += size_bytes
        if self._remote.buffered_bytes > BUFFERED_BYTES_MAX:
            raise TooLarge(f"its responses together are over {BUFFERED_BYTES_MAX} bytes")
        super().received(size_bytes, is_first=is_first)

    def begin(self, server: str) -> None:
        self.count += 1
        super().begin(server)


class Forwarding:
    """Forwards requests to one datacenter."""

    def __init__(self, remote: Remote, context: Context) -> None:
        self._remote, self._context = remote, context
        self._limits = context.settings.http

    async def handle(self, request: web.Request) -> web.StreamResponse:
        """Forward a request, and return the response.

        Raises:
            NoPathToDatacenter: No server has answered; the request had no effect.
            UnknownOutcome: A write got no response.
            TooManyWatches: Too many requests wait for this datacenter.
        """
        remote, authorizer = self._remote, self._context.authorizer
        is_read = request.method in {"GET", "HEAD"}
        if self._checks_token(request):
            await (confirm_rights(self._context, request) if is_read else authorizer.catch_up())
            await authorizer.authorize(authorizer.token_of(request))
        body = b"" if is_read else await _body(request)
        if remote.is_silent:
            raise remote.silence()
        self._check_room(remote.in_flight, IN_FLIGHT_MAX)
        remote.in_flight += 1
        try:
            return await (self._read(request) if is_read else self._write(request, body))
        except RaftregError as error:
            if not transient(error):
                raise
            if is_read or error.definite:
                raise NoPathToDatacenter(remote.name, reason_of(error)) from error
            raise UnknownOutcome(f"{remote.name}: {reason_of(error)}") from error
        finally:
            remote.in_flight -= 1

    def _check_room(self, count: int, count_max: int) -> None:
        if count >= count_max:
            raise TooManyWatches(f"{count} requests wait for {self._remote.name} already")

    def _checks_token(self, request: web.Request) -> bool:
        return self._context.authorizer.is_on and needs_of(request.match_info.handler) is not PUBLIC

    def _caller(self, request: web.Request) -> dict[str, str]:
        """Return the headers that describe the caller. Raises `AclNotFound` or `TooLarge`."""
        authorizer = self._context.authorizer
        rights, accessor, only_lookups = _NOTHING if authorizer.is_on else EVERYTHING, "", False
        if self._checks_token(request):
            here = authorizer.authorization(authorizer.token_of(request)).principal
            assert here is not None
            accessor = here.accessor
            token = self._context.machine.state.acl.tokens.get(accessor)
            rights = here.in_datacenter(self._remote.name).rights
            only_lookups = token is None or token.local  # None: a token of this process
        return {RULES_HEADER: packed(rights, only_lookups=only_lookups), ACCESSOR_HEADER: accessor}

    def _params(self, request: web.Request) -> dict[str, ParamValue]:
        query = request.query
        kept = {name: query.getall(name) for name in query if name.lower() != "token"}
        return {**kept, "dc": self._remote.name, **self._remote.params()}

    async def _send(
        self, request: web.Request, caller: Mapping[str, str], **options: Any
    ) -> Response:
        params, attempts = self._params(request), _Attempts(self._remote)
        if "wait_s" in options:
            params["wait"] = duration_text(options["wait_s"])
        try:
            response = await self._remote.client.request(
                "GET" if request.method == "HEAD" else request.method,
                request.rel_url.raw_path,
                params=params,
                headers=_headers(request, caller),
                accept=_STATUSES,
                body_bytes_max=RESPONSE_BYTES_MAX,
                progress=attempts,
                **options,
            )
        except TooLarge as error:
            raise BadAnswer(error.message) from error
        finally:
            self._remote.buffered_bytes -= attempts.size_bytes
        if "data" in options and response.status in (403, 408, 429) and attempts.count > 1:
            raise UnknownOutcome("it has refused the retry of a write")
        if response.status == 403 and ACL_NOT_FOUND.encode() in response.body:
            # Clients would discard their token, which the other side has never seen.
            raise PermissionDenied(f"Permission denied: {self._remote.name} has refused a token")
        if response.status == 403 and self._is_local(caller[ACCESSOR_HEADER]):
            refusal = reason_of(PermissionDenied(response.body.decode(errors="replace")))
            raise PermissionDenied(
                f"{refusal}; it is a Local token, which permits only lookups there"
            )
        return response

    def _is_local(self, accessor: str) -> bool:
        token = self._context.machine.state.acl.tokens.get(accessor)
        return token is not None and token.local

    async def _write(self, request: web.Request, body: bytes) -> web.StreamResponse:
        caller = self._caller(request)
        if (text := request.headers.get(REQUEST_ID_HEADER)) is not None:
            # There the datacenter owns all ids, so each token needs its own proposers.
            given = parse_request_id(text)
            proposer = hashlib.sha256(f"{caller[ACCESSOR_HEADER]}/{given.proposer}".encode())
            caller[REQUEST_ID_HEADER] = f"{proposer.hexdigest()[:32]}/{given.sequence}/{given.low}"
        limit_s = self._limits.write_timeout_s
        return _reply(request, await self._send(request, caller, data=body, deadline_s=limit_s))

    async def _read(self, request: web.Request) -> web.StreamResponse:
        options, limit_s = options_of(request), self._limits.read_timeout_s
        follows = wants_events(request) and "recurse" in request.query and "at" not in request.query
        if not options.index and not follows:
            sent = self._send(request, self._caller(request), deadline_s=limit_s)
            return _reply(request, await sent)
        self._check_room(len(self._remote.waits), IN_FLIGHT_MAX // 2)
        request[UNTIMED] = True
        return await (self._follow(request) if follows else self._block(request, options.wait_s))

    async def _block(self, request: web.Request, wait_s: float) -> web.StreamResponse:
        """Send a blocking query; again after a move, or if the caller's rights have changed."""
        now = asyncio.get_running_loop().time
        until_s = now() + wait_s
        while True:
            caller, left_s = self._caller(request), max(until_s - now(), 0.001)
            with suppress(*((Moved,) if now() < until_s else ())):
                async with Wait(self._remote.waits):
                    response = await self._send(request, caller, wait_s=left_s)
                await confirm_rights(self._context, request)
                if self._caller(request) == caller:
                    return _reply(request, response)

    async def _follow(self, request: web.Request) -> web.StreamResponse:
        """Relay an event stream, until the caller's rights change."""
        caller = self._caller(request)

        async def permitted(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
            async for chunk in chunks:
                await confirm_rights(self._context, request)
                if self._caller(request) != caller:
                    return
                yield chunk

        async with (
            Wait(self._remote.waits),
            self._remote.client.stream(
                request.rel_url.raw_path,
                params=self._params(request),
                headers=_headers(request, caller),
                silence_s=3 * BEAT_S,
                deadline_s=self._limits.read_timeout_s,
            ) as stream,
        ):
            return await relay(request, _returned(stream.headers), permitted(aiter(stream)))


def _headers(request: web.Request, caller: Mapping[str, str]) -> dict[str, str]:
    return {name: request.headers[name] for name in _SENT if name in request.headers} | {**caller}


def _returned(headers: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in headers.items() if _RETURNED.fullmatch(name)}


def _reply(request: web.Request, response: Response) -> web.StreamResponse:
    is_json = response.headers.get("Content-Type", "").startswith("application/json")
    head = b"".join(header(*field) for field in _returned(response.headers).items()) + NOSNIFF
    reply = ServerResponse(response.body, response.status, JSON if is_json else TEXT, head, b"")
    return reply.reply(gzip=wants_gzip(request))


async def _body(request: web.Request) -> bytes:
    """Return the body without tokens.

    Raises:
        InvalidRequest: It is not JSON.
        PermissionDenied: It is a prepared query that would run with a token.
    """
    data = await request.read()
    if request.path.startswith(_OPAQUE) or not data.strip():
        return data
    body = json.loads(data)
    is_query = request.path.startswith("/v1/query") and isinstance(body, dict)
    if is_query and any(value for name, value in body.items() if name.lower() == "token"):
        raise PermissionDenied("Permission denied: a prepared query with a Token is not forwarded")
    objects, has_secrets = [body], False
    while objects:
        each = objects.pop()
        if isinstance(each, list):
            objects += each
        for name in list(each) if isinstance(each, dict) else ():
            plain = name.lower().replace("_", "")
            if plain in _SECRETS:
                del each[name]
                has_secrets = True
            elif plain in _NESTED:
                objects.append(each[name])
    return json.dumps(body) if has_secrets else data
