"""/v1/internal/ui: endpoints of Consul's web UI, which some tools use as well.

Consul does not document these endpoints. The JSON is that of its `agent/ui_endpoint.go`. There are
no peers, so no services are exported.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NotRequired, TypedDict

from aiohttp import web

from raftreg.core import reads
from raftreg.core.access.rights import Resource
from raftreg.core.catalog.frozen import frozen
from raftreg.core.catalog.table import Catalog
from raftreg.core.config import intentions
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.config.intentions import Intention
from raftreg.core.datacenters.directory import directory_of
from raftreg.core.mesh import reads as mesh_reads
from raftreg.core.mesh.reads import GatewayService
from raftreg.core.state import State
from raftreg.errors import InvalidRequest, NotFound
from raftreg.http.access.permissions import BY_HANDLER, PUBLIC, AclNotFound
from raftreg.http.middleware import UNTIMED
from raftreg.http.operation import FILTER, Param, route
from raftreg.http.params import ReadOptions
from raftreg.http.reads.catalog_queries import CatalogQuery, health_json
from raftreg.http.reads.discovery import answer
from raftreg.http.reply import TEXT, Reply
from raftreg.http.request_options import options_of, query_of
from raftreg.runtime.slices import listed
from raftreg.runtime.steps import Steps
from raftreg.schema.catalog.json import node_json
from raftreg.schema.filter import compile_filter
from raftreg.schema.filter_fields import HEALTH_ENTRY, NODE
from raftreg.schema.json import dumps
from raftreg.server.access.permissions import shows_intention
from raftreg.server.config.json import IntentionJson, intention_json
from raftreg.server.handlers import Endpoints, ReadRequest
from raftreg.server.mesh.gateway_routes import shown_services
from raftreg.server.ui import overview
from raftreg.server.ui.overview import (
    CatalogOverviewJson,
    ListedServiceJson,
    NodeDumpJson,
    SummaryJson,
)

_KINDS = ("", "ingress-gateway")


class DecisionJson(TypedDict):
    """The intention for calls between two services."""

    DefaultAllow: bool
    Allowed: bool
    HasPermissions: bool
    ExternalSource: str
    HasExact: bool


class NeighbourJson(SummaryJson):
    """An upstream or downstream service."""

    Source: str
    Intention: DecisionJson


class TopologyJson(TypedDict):
    """Upstreams and downstreams of a service."""

    Protocol: str
    TransparentProxy: bool
    Upstreams: list[NeighbourJson]
    Downstreams: list[NeighbourJson]
    FilteredByACLs: bool


class TokenNameJson(TypedDict):
    """A token, with its description as its name, and its remaining time if it expires."""

    AccessorID: str
    Name: str
    ExpiresInSeconds: NotRequired[float]


class CallerJson(TypedDict):
    """The sender of a request. `Token` is null without access control or a known token."""

    AccessControl: str
    Token: TokenNameJson | None
    IsTokenKnown: bool
    Datacenters: NotRequired[list[str]]


class UserInterface(Endpoints):
    """Endpoints of the web UI."""

    @route("GET /v1/internal/ui/caller", needs=PUBLIC, answer=CallerJson)
    async def caller(self, request: web.Request) -> Reply:
        """Shows whether access control is on, and which token the request has.

        Not in Consul. `AccessControl` is `off`, `audit` or `enforce`. If others are joined,
        `Datacenters` has the public names of all datacenters, the own one first.
        """
        authorizer = self._context.authorizer
        found = CallerJson(AccessControl="off", Token=None, IsTokenKnown=True)
        if (directory := directory_of(self._context.machine.state.config)).peers:
            found["Datacenters"] = [directory.name, *sorted(directory.peers)]
        if authorizer.is_on:
            found["AccessControl"] = authorizer.mode.value
            try:
                access = await authorizer.authorize(authorizer.token_of(request), strict=True)
            except AclNotFound:
                found["IsTokenKnown"] = False
            else:
                if (own := access.principal) is not None and not own.is_anonymous:
                    name = TokenNameJson(AccessorID=own.accessor, Name=own.description)
                    found["Token"] = name
                    row = self._context.machine.state.acl.tokens.get(own.accessor)
                    if row and row.expires_ms:
                        left_s = row.expires_ms / 1000 - self._context.clock.wall()
                        name["ExpiresInSeconds"] = max(round(left_s, 3), 0.0)
        return Reply(dumps(found))

    @route(
        "GET /v1/internal/ui/nodes",
        needs=BY_HANDLER,
        reads=True,
        query=[FILTER],
        answer=list[NodeDumpJson],
    )
    async def nodes(self, request: web.Request) -> Reply:
        """Lists the nodes with their services and checks."""
        options = self._options(request)
        matches = compile_filter(options.filter, NODE)

        def render(catalog: Catalog) -> Iterator[Mapping[str, Any] | None]:
            for row in reads.nodes(catalog).value:
                yield overview.node_dump_json(catalog, row) if matches(node_json(row)) else None

        return await self._answer(request, options, ("ui-nodes", options.filter), render)

    @route(
        "GET /v1/internal/ui/node/{name:(?s:.*)}",
        needs=BY_HANDLER,
        reads=True,
        answer=NodeDumpJson,
        also={404: "no such node"},
    )
    async def node(self, request: web.Request) -> Reply:
        """Reads a node with its services and checks."""
        name = _named(request, "node")
        reading = ReadRequest(self._context, request)
        topics = (*reads.topics_node(name), *reads.topics_checks_of_node(name))

        def find(state: State) -> reads.Found[Mapping[str, Any] | None]:
            row = state.catalog.find_node(name)
            body = None if row is None else overview.node_dump_json(state.catalog, row)
            return reads.Found(state.catalog.last_change(topics), body)

        found = await reading.find(topics, find)
        if found.value is None:
            return Reply(b"", 404, TEXT, reading.head(found.index))
        return reading.reply(found.index, found.value)

    @route(
        "GET /v1/internal/ui/services",
        needs=BY_HANDLER,
        reads=True,
        query=[FILTER],
        answer=list[ListedServiceJson],
    )
    async def services(self, request: web.Request) -> Reply:
        """Lists the services with the numbers of their instances and checks."""
        options = self._options(request)
        matches = compile_filter(options.filter, HEALTH_ENTRY)

        def render(catalog: Catalog) -> Iterator[ListedServiceJson | None]:
            return overview.listed_services(
                entry if not options.filter or matches(health_json(entry)) else None
                for entry in overview.entries(catalog, catalog.all_services())
            )

        return await self._answer(request, options, ("ui-services", options.filter), render)

    @route(
        "GET /v1/internal/ui/exported-services",
        needs=BY_HANDLER,
        reads=True,
        query=[Param("peer", "there are no peers")],
        answer=list[ListedServiceJson],
    )
    async def exported(self, request: web.Request) -> Reply:
        """Returns an empty list: no services are exported to peers."""
        query = CatalogQuery(("ui-exported",), _ALL_TOPICS, lambda _: [])
        return await answer(self._context.reads, request, self._options(request), query)

    @route(
        "GET /v1/internal/ui/catalog-overview",
        needs=BY_HANDLER,
        reads=True,
        answer=CatalogOverviewJson,
    )
    async def overview(self, request: web.Request) -> Reply:
        """Counts nodes, services and checks by status."""
        options = self._options(request)
        return await self._answer(request, options, ("ui-overview",), overview.overview)

    @route(
        "GET /v1/internal/ui/service-topology/{name:(?s:.*)}",
        needs=BY_HANDLER,
        reads=True,
        query=[Param("kind", "kind of the service: empty or `ingress-gateway`", required=True)],
        answer=TopologyJson,
    )
    async def topology(self, request: web.Request) -> Reply:
        """Shows the upstreams and downstreams of a service.

        From the upstreams in the registrations of proxies, with the intentions for the calls.
        """
        name = _named(request, "service")
        kind = query_of(request).get("kind")
        if kind is None:
            raise InvalidRequest("Missing service kind")
        if kind not in _KINDS:
            raise InvalidRequest(f'Unsupported service kind "{kind[:64]}"')
        reading = ReadRequest(self._context, request)
        topics = (*_ALL_TOPICS, *reads.topics_config("service-intentions"))

        def index(state: State) -> int:
            return max(state.catalog.last_change(_ALL_TOPICS), _intentions_index(state))

        reading.require(Resource.SERVICE, name)
        found = await reading.find_in_slices(
            topics, index, lambda state: topology_json(state.catalog, state.config, name)
        )
        found.value["FilteredByACLs"] = bool(reading.access.head())
        return reading.reply(found.index, found.value)

    @route(
        "GET /v1/internal/ui/gateway-services-nodes/{name:(?s:.*)}",
        needs=BY_HANDLER,
        reads=True,
        answer=list[SummaryJson],
    )
    async def gateway_services(self, request: web.Request) -> Reply:
        """Lists the services behind a gateway, with the numbers of their instances and checks."""
        name = _named(request, "gateway")
        reading = ReadRequest(self._context, request)
        reading.require(Resource.SERVICE, name)
        domain = self._context.settings.dns.domain
        suffix = f"ingress.{self._datacenter}.{domain}"
        topics = (*mesh_reads.topics_gateway_services(), *_ALL_TOPICS)

        def index(state: State) -> int:
            return max(mesh_reads.gateways_index(state), state.catalog.last_change(_ALL_TOPICS))

        def summaries(state: State) -> Steps[list[SummaryJson]]:
            rows = yield from shown_services(state, name, reading.access)
            return (yield from gateway_json(state.catalog, rows, suffix))

        found = await reading.find_in_slices(topics, index, summaries)
        return reading.reply(found.index, found.value)

    @route(
        "GET /v1/internal/ui/gateway-intentions/{name:(?s:.*)}",
        needs=BY_HANDLER,
        reads=True,
        answer=list[IntentionJson],
    )
    async def gateway_intentions(self, request: web.Request) -> Reply:
        """Lists the intentions of the services behind a gateway."""
        name = _named(request, "gateway")
        reading = ReadRequest(self._context, request)
        reading.require(Resource.SERVICE, name)
        own = reads.topics_config("service-intentions")

        def index(state: State) -> int:
            return max(mesh_reads.gateways_index(state), _intentions_index(state))

        def shown(state: State) -> Steps[Iterable[Intention]]:
            rows = {}
            for row in mesh_reads.gateway_services(state, name):
                for one in (
                    intentions.matching_destination(state.config, row.service) if row else ()
                ):
                    if shows_intention(reading.access, one.source, one.destination):
                        rows[one.source, one.destination] = one
                yield
            return rows.values()

        topics = (*mesh_reads.topics_gateway_services(), *own)
        found = await reading.find_in_slices(topics, index, shown)
        return reading.reply(found.index, map(intention_json, found.value))

    @route(
        "GET /v1/internal/ui/metrics-proxy/{path:(?s:.*)}",
        needs=BY_HANDLER,
        also={404: "Metrics proxy is not enabled"},
    )
    async def metrics(self, request: web.Request) -> Reply:
        """Queries mesh metrics: always an error, since there is no backend."""
        del request
        raise NotFound("Metrics proxy is not enabled")

    def _options(self, request: web.Request) -> ReadOptions:
        """Return the read options. The wait of a blocking query is no latency in the metrics."""
        options = options_of(request)
        if options.index:
            request[UNTIMED] = True
        return options

    async def _answer(
        self,
        request: web.Request,
        options: ReadOptions,
        key: tuple[str, ...],
        render: Callable[[Catalog], Any],
    ) -> Reply:
        """Answer a read of the whole catalog. `key` identifies it in the cache of responses."""
        query = CatalogQuery(key, _ALL_TOPICS, lambda catalog: render(frozen(catalog)))
        return await answer(self._context.reads, request, options, query)


#: Any change of a node, instance or check.
_ALL_TOPICS = (*reads.topics_instances(), *reads.topics_checks_in_state(reads.ANY_STATE))


def _intentions_index(state: State) -> int:
    return reads.config_index(state, "service-intentions")


def topology_json(catalog: Catalog, entries: ConfigTable, service: str) -> Steps[TopologyJson]:
    """Return the upstreams and downstreams of a service; empty lists for an unknown one."""
    upstreams, downstreams = yield from overview.neighbours(catalog, service)
    summaries = yield from overview.summarize_named(catalog, {service, *upstreams, *downstreams})

    def neighbour(summary: SummaryJson, source: str, destination: str) -> NeighbourJson:
        decision = decision_json(entries, source, destination)
        return NeighbourJson(**summary, Source="proxy-registration", Intention=decision)

    called = yield from listed(
        neighbour(summary, service, summary["Name"])
        for summary in overview.shown_in_topology(summaries, upstreams)
    )
    callers = yield from listed(
        neighbour(summary, summary["Name"], service)
        for summary in overview.shown_in_topology(summaries, downstreams)
    )
    own = summaries.get(service)
    return {
        "Protocol": "tcp",
        "TransparentProxy": own is not None and own.json()["TransparentProxy"],
        "Upstreams": called,
        "Downstreams": callers,
        "FilteredByACLs": False,
    }


def gateway_json(
    catalog: Catalog, services: Iterable[GatewayService], suffix: str
) -> Steps[list[SummaryJson]]:
    """Summarize the services behind a gateway, including those without an instance.

    Args:
        catalog: The catalog.
        services: Services in the gateway's configuration entry.
        suffix: End of the DNS names of ingress gateways.
    """
    addresses: dict[str, dict[str, None]] = {}
    for row in services:
        hosts = row.hosts or (f"{row.service}.{suffix}",)
        known = addresses.setdefault(row.service, {})
        if row.port:
            known.update(dict.fromkeys(f"{host}:{row.port}" for host in hosts))
        yield
    summaries = yield from overview.summarize_named(catalog, addresses)
    found = []
    for name in sorted(addresses):
        summary = summaries.get(name, overview.Summary(name)).json()
        if addresses[name]:
            summary["GatewayConfig"] = {"Addresses": list(addresses[name])}
        found.append(summary)
        yield
    return found


def decision_json(entries: ConfigTable, source: str, destination: str) -> DecisionJson:
    """Report whether calls from one service to another are allowed, and by which kind of intention.

    Without an intention they are. If permissions decide for each request, `Allowed` is false.
    """
    deciding = intentions.deciding(entries, source, destination)
    return {
        "DefaultAllow": True,
        "Allowed": intentions.is_allowed(deciding),
        "HasPermissions": deciding is not None and bool(deciding.permissions),
        "ExternalSource": "" if deciding is None else deciding.meta.get("external-source", ""),
        "HasExact": deciding is not None
        and (deciding.source, deciding.destination) == (source, destination),
    }


def _named(request: web.Request, what: str) -> str:
    name = request.match_info["name"]
    if not name:
        raise InvalidRequest(f"Missing {what} name")
    return name
