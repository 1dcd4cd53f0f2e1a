"""`/v1/agent/*` for operators: log, host information, reload, leave and join."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Literal, TypedDict

from aiohttp import web

from raftreg.client.options import segment
from raftreg.core.access.rights import Level, Resource
from raftreg.core.catalog.table import Catalog
from raftreg.core.results import quoted
from raftreg.errors import InvalidRequest, NotFound, Rejected
from raftreg.http.access.authorizer import TOKEN_HEADER, WaitingCaller
from raftreg.http.access.permissions import PUBLIC, Need, authorization_of
from raftreg.http.error_responses import AclDisabled
from raftreg.http.middleware import BEGUN, UNTIMED
from raftreg.http.operation import PLAIN, Flag, Param, route
from raftreg.http.request_body import json_body
from raftreg.http.request_options import options_of, query_of
from raftreg.model import SERF_HEALTH, Status
from raftreg.schema.bodies import convert
from raftreg.version import CONSUL_API_VERSION
from raftreg_agent.access.permissions import READ_AGENT, WRITE_AGENT
from raftreg_agent.access.tokens import KINDS
from raftreg_agent.api.common import json_response
from raftreg_agent.api.host_info import HostJson, host_json
from raftreg_agent.api.identity_json import BUILD_DATE
from raftreg_agent.api.monitor import LogStreams, as_json, as_text, level_of
from raftreg_agent.cluster.joining import is_member
from raftreg_agent.local import LocalAgent
from raftreg_agent.mesh.proxy_caller import server_token

FORCE_LEAVE_DEADLINE_S = 5.0


class TokenBody(TypedDict):
    """A token of the agent."""

    Token: str


class VersionJson(TypedDict):
    """Version of this program."""

    SHA: str
    BuildDate: str
    HumanVersion: str
    FIPS: str


async def refuse_join(address: str) -> None:
    """Refuse `/v1/agent/join` on a server: it joins a cluster only when it starts.

    Raises:
        Rejected: Always.
    """
    raise Rejected(
        f"Failed to join {address[:128]}: a server joins a cluster when it starts, by --join; "
        "only agents accept this request"
    )


class Administration:
    """Handlers for operators.

    Args:
        local: The agent.
        catalog: Returns the catalog, for other hosts.
        join: Adds the address of a server; None refuses.
    """

    def __init__(
        self,
        local: LocalAgent,
        catalog: Callable[[], Catalog],
        join: Callable[[str], Awaitable[None]] | None = None,
    ) -> None:
        self._local = local
        self._catalog = catalog
        self._join = join or refuse_join
        self._log_streams = LogStreams()
        local.on_stop(self._log_streams.close)

    @route(
        "GET /v1/agent/monitor",
        needs=READ_AGENT,
        query=[
            Param(
                "loglevel",
                "lowest level: info by default",
                Literal["", "trace", "debug", "info", "warn", "err", "error"],
            ),
            Param("logjson", "JSON objects instead of text", Flag),
        ],
        answer=PLAIN,
        also={429: "too many clients follow the log already"},
    )
    async def monitor(self, request: web.Request) -> web.StreamResponse:
        """Streams the log of this process as it is written.

        One line per event, until the client disconnects or the agent stops. If a slow client loses
        lines, the stream states their number.
        """
        params = query_of(request)
        level = level_of(params.get("loglevel", ""))
        with self._log_streams.stream(level, as_json if "logjson" in params else as_text) as stream:
            response = web.StreamResponse()
            response.content_type = "application/json" if "logjson" in params else "text/plain"
            request[UNTIMED] = True
            await response.prepare(request)
            request[BEGUN] = response
            if request.method == "HEAD":
                return response
            caller = WaitingCaller(request)
            async for lines in stream.batches():
                caller.check_stream()
                await response.write(lines)
            await response.write_eof()
            return response

    @route("GET /v1/agent/host", needs=Need(Resource.OPERATOR, Level.READ), answer=HostJson)
    async def host(self, request: web.Request) -> web.Response:
        """Shows memory, CPUs, operating system and disk of this host."""
        directory = self._local.settings.data_dir or "/"
        return json_response(
            request, await asyncio.to_thread(host_json, directory, self._local.wall())
        )

    @route("GET /v1/agent/version", needs=PUBLIC, answer=VersionJson)
    async def version(self, request: web.Request) -> web.Response:
        """Shows the version of this agent."""
        body: VersionJson = {
            "SHA": "",
            "BuildDate": BUILD_DATE,
            "HumanVersion": CONSUL_API_VERSION,
            "FIPS": "",
        }
        return json_response(request, body)

    @route(
        "PUT /v1/agent/reload",
        needs=WRITE_AGENT,
        query=[Param("tokens", "only read the token files again", Flag)],
    )
    async def reload(self, request: web.Request) -> web.Response:
        """Reloads settings, definitions and tokens."""
        if "tokens" in request.query:
            self._local.tokens.reload()
        else:
            await self._local.reload()
        return web.Response()

    @route("PUT /v1/agent/leave", needs=WRITE_AGENT)
    async def leave(self, request: web.Request) -> web.Response:
        """Deregisters this host and stops its agent."""
        del request
        await self._local.leave()
        return web.Response()

    @route(
        "PUT /v1/agent/force-leave/{node:(?s:.*)}",
        needs=Need(Resource.OPERATOR, Level.WRITE),
        query=[
            Param("prune", "remove it completely; always done", Flag),
            Param("wan", "the name ends with the datacenter", Flag),
        ],
    )
    async def force_leave(self, request: web.Request) -> web.Response:
        """Deregisters a dead host.

        Removes a host whose lease has expired, with its services and checks. A live host stays, as
        in Consul.
        """
        name = request.match_info["node"]
        if not name:
            raise InvalidRequest("Missing node name")
        suffix = f".{self._local.settings.datacenter}".lower()
        if "wan" in query_of(request) and name.lower().endswith(suffix):
            name = name[: -len(suffix)]
        lease = self._catalog().check(name, SERF_HEALTH)
        if lease is None:
            raise Rejected(f"agent: No node found with name '{name[:128]}'")
        if lease.status is Status.CRITICAL:
            await self._deregister(name, server_token(request))
        return web.Response()

    async def _deregister(self, node: str, token: str) -> None:
        """Deregister another host.

        This agent's token does not allow it, so a server decides by the caller's token.
        """
        request = self._local.client.request
        if self._local.settings.server:  # this process may change everything
            await request(
                "PUT",
                "/v1/catalog/deregister",
                json={"Node": node},
                deadline_s=FORCE_LEAVE_DEADLINE_S,
            )
        else:
            await request(
                "PUT",
                f"/v1/agent/force-leave/{segment(node)}",
                headers={TOKEN_HEADER: token},
                deadline_s=FORCE_LEAVE_DEADLINE_S,
            )

    @route(
        "PUT /v1/agent/join/{address:(?s:.*)}",
        needs=WRITE_AGENT,
        query=[Param("wan", "refused: `raftreg datacenter join` joins datacenters", Flag)],
    )
    async def join(self, request: web.Request) -> web.Response:
        """Adds a server to this agent.

        The address is that of its HTTP API (default port 8500; Consul's gossip port 8301 stands for
        it). The agent learns the other servers from it. Joining a host that is a member already
        succeeds. A server refuses: it joins a cluster when it starts.
        """
        options_of(request)
        address = request.match_info["address"]
        if not address:
            raise InvalidRequest("Missing address")
        if "wan" in query_of(request):
            raise Rejected("WAN join is not possible: use `raftreg datacenter join`")
        try:
            await self._join(address)
        except Rejected:
            if not is_member(self._catalog(), address):
                raise
        return web.Response()

    @route(
        "PUT /v1/agent/token/{kind:(?s:.*)}",
        needs=WRITE_AGENT,
        body=TokenBody,
        also={401: "access control is off", 404: "there is no such kind"},
    )
    async def token(self, request: web.Request) -> web.Response:
        """Sets a token of this agent.

        It survives a restart, and takes precedence over the token in the settings until it is set
        to "". Kinds: `default`, `agent`, `dns`, `agent_recovery`, `replication` (without effect)
        and `config_file_service_registration`, and Consul's earlier names.
        """
        if authorization_of(request).principal is None:
            raise AclDisabled  # the body is not read, as it contains a secret
        kind = KINDS.get(request.match_info["kind"])
        if kind is None:
            raise NotFound(f"Token {quoted(request.match_info['kind'])} is unknown")
        await self._local.tokens.put(kind, convert(TokenBody, await json_body(request))["Token"])
        return web.Response()
