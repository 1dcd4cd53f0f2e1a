"""/v1/discovery-chain: https://developer.hashicorp.com/consul/api-docs/discovery-chain."""

from functools import partial
from typing import Literal, TypedDict

from aiohttp import web

from raftreg.core import reads
from raftreg.core.access.rights import Level, Resource
from raftreg.core.config.chain import Overrides, compile_chain
from raftreg.core.config.chain_graph import Chain, ChainError
from raftreg.core.config.entries.common import Duration, MeshGateway
from raftreg.core.datacenters.directory import directory_of
from raftreg.core.reads import Found
from raftreg.core.state import State
from raftreg.errors import InvalidRequest
from raftreg.http.access.permissions import Need
from raftreg.http.operation import Param, route
from raftreg.http.params import Consistency
from raftreg.http.reply import Reply
from raftreg.http.request_body import json_body
from raftreg.http.request_options import query_of
from raftreg.mesh.rollout.failovers import with_version_failovers
from raftreg.schema.bodies import Rules, convert
from raftreg.server.context import Context
from raftreg.server.handlers import Endpoints, ReadRequest
from raftreg.server.mesh.certificate_issuer import CertificateIssuer

_COMPILE_DC = Param("compile-dc", "datacenter to compile for, by the entries of this one")


class ChainBody(TypedDict, total=False):
    """Overrides for the compilation."""

    OverrideConnectTimeout: Duration
    OverrideProtocol: Literal["", "tcp", "http", "http2", "grpc"]
    OverrideMeshGateway: MeshGateway


class ChainJson(TypedDict):
    """A compiled discovery chain."""

    Chain: Chain


class DiscoveryChains(Endpoints):
    """Endpoints of compiled discovery chains.

    Args:
        context: The parts of the server.
        issuer: Creates the trust domain if there is none.
    """

    def __init__(self, context: Context, issuer: CertificateIssuer) -> None:
        super().__init__(context)
        self._issuer = issuer

    @route(
        "GET /v1/discovery-chain/{service:(?s:.+)}",
        needs=Need(Resource.SERVICE, Level.READ, "service"),
        reads=True,
        query=[_COMPILE_DC],
        answer=ChainJson,
    )
    async def show(self, request: web.Request) -> Reply:
        """Compiles the discovery chain of a service."""
        return await self._answer(request, Overrides())

    @route(
        "POST /v1/discovery-chain/{service:(?s:.+)}",
        needs=Need(Resource.SERVICE, Level.READ, "service"),
        reads=True,
        query=[_COMPILE_DC],
        body=ChainBody,
        body_required=False,
        answer=ChainJson,
    )
    async def compile(self, request: web.Request) -> Reply:
        """Compiles the discovery chain of a service with overrides."""
        body = convert(ChainBody, await json_body(request), Rules.WEAK)
        timeout = body.get("OverrideConnectTimeout", "")
        if timeout.startswith("-"):
            raise InvalidRequest(f"OverrideConnectTimeout must not be negative: {timeout}")
        overrides = Overrides(
            protocol=body.get("OverrideProtocol", ""),
            connect_timeout="" if timeout == "0s" else timeout,
            mesh_gateway=body.get("OverrideMeshGateway", {}).get("Mode", ""),
        )
        return await self._answer(request, overrides)

    async def _answer(self, request: web.Request, overrides: Overrides) -> Reply:
        """Compile the chain. The trust domain in it is created first, unless the read is stale."""
        service = request.match_info["service"]
        datacenter = query_of(request).get("compile-dc", "")
        reading = ReadRequest(self._context, request)
        if reading.options.consistency is not Consistency.STALE:
            await self._issuer.ensure()  # the trust domain is part of the answer

        def compiled(state: State) -> Found[Chain]:
            compile_ = partial(
                compile_chain,
                service=service,
                datacenter=datacenter,
                canonical=partial(directory_of(state.config).canonical, setting=self._datacenter),
                trust_domain=state.connect.trust_domain,
                overrides=overrides,
            )
            return Found(reads.chain_index(state), with_version_failovers(state.config, compile_))

        try:
            found = await reading.find(reads.topics_chain(), compiled)
        except ChainError as error:
            raise InvalidRequest(str(error)) from error
        return reading.reply(found.index, ChainJson(Chain=found.value))
