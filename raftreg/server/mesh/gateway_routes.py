"""Services and instances of gateways: /v1/catalog/gateway-services, /v1/health/ingress."""

from typing import TypedDict

from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.core.config.entries import INGRESS_GATEWAY, TERMINATING_GATEWAY
from raftreg.core.mesh import reads as mesh_reads
from raftreg.core.mesh.reads import GatewayService
from raftreg.core.state import State
from raftreg.errors import InvalidRequest
from raftreg.http.access.permissions import BY_HANDLER, Authorization, Need
from raftreg.http.operation import FILTER, Flag, Param, route
from raftreg.http.reads.catalog_queries import health_json
from raftreg.http.reply import Reply
from raftreg.runtime.slices import finish, listed
from raftreg.runtime.steps import Steps
from raftreg.schema.catalog.json import HealthEntryJson
from raftreg.schema.filter import compile_filter, selected
from raftreg.schema.filter_fields import HEALTH_ENTRY
from raftreg.server.handlers import Endpoints, ReadRequest


class NamedJson(TypedDict):
    """The name of a service."""

    Name: str


class GatewayServiceJson(TypedDict, total=False):
    """A service behind a gateway. The kind of gateway determines the fields."""

    Gateway: NamedJson
    Service: NamedJson
    GatewayKind: str
    Port: int
    Protocol: str
    Hosts: list[str]
    CAFile: str
    CertFile: str
    KeyFile: str
    SNI: str
    FromWildcard: bool
    CreateIndex: int
    ModifyIndex: int


class Gateways(Endpoints):
    """Endpoints that combine configuration entries and the catalog."""

    @route(
        "GET /v1/catalog/gateway-services/{gateway:(?s:.*)}",
        needs=Need(Resource.SERVICE, Level.READ, "gateway"),
        reads=True,
        answer=list[GatewayServiceJson],
    )
    async def services(self, request: web.Request) -> Reply:
        """Lists the services behind a gateway."""
        gateway = request.match_info["gateway"]
        if not gateway:
            raise InvalidRequest("Missing gateway name")
        reading = ReadRequest(self._context, request)
        found = await reading.find_in_slices(
            mesh_reads.topics_gateway_services(),
            mesh_reads.gateways_index,
            lambda state: shown_services(state, gateway, reading.access),
        )
        return reading.reply(found.index, map(_gateway_service_json, found.value))

    @route(
        "GET /v1/health/ingress/{service:(?s:.*)}",
        needs=BY_HANDLER,
        reads=True,
        query=[Param("passing", "only instances with all checks passing", Flag), FILTER],
        answer=list[HealthEntryJson],
    )
    async def ingress(self, request: web.Request) -> Reply:
        """Lists the instances of the ingress gateways that expose a service."""
        service = request.match_info["service"]
        if not service:
            raise InvalidRequest("Missing service name")
        reading = ReadRequest(self._context, request)
        matches = compile_filter(reading.options.filter, HEALTH_ENTRY)
        passing = reading.options.passing
        found = await reading.find(
            mesh_reads.topics_ingress(),
            lambda state: mesh_reads.ingress_instances(state, service, passing_only=passing),
        )
        shown = reading.access.only(Resource.SERVICE, found.value, lambda _: service)
        return reading.reply(
            found.index, await finish(listed(selected(shown, health_json, matches)))
        )


def shown_services(
    state: State, gateway: str, access: Authorization
) -> Steps[list[GatewayService]]:
    """Return the services behind a gateway that a caller sees."""
    return listed(
        row if row is not None and access.shows(Resource.SERVICE, row.service) else None
        for row in mesh_reads.gateway_services(state, gateway)
    )


def _gateway_service_json(row: GatewayService) -> GatewayServiceJson:
    """Return a service behind a gateway, with the fields of the gateway's kind only."""
    out = GatewayServiceJson(
        Gateway=NamedJson(Name=row.gateway),
        Service=NamedJson(Name=row.service),
        GatewayKind=row.kind,
        CreateIndex=row.create_index,
        ModifyIndex=row.modify_index,
    )
    if row.kind == INGRESS_GATEWAY:
        out["Port"], out["Protocol"] = row.port, row.protocol
        if row.hosts:
            out["Hosts"] = list(row.hosts)
    if row.kind == TERMINATING_GATEWAY:
        out["CAFile"] = row.linked.get("CAFile", "")
        out["CertFile"] = row.linked.get("CertFile", "")
        out["KeyFile"] = row.linked.get("KeyFile", "")
        out["SNI"] = row.linked.get("SNI", "")
    if row.from_wildcard:
        out["FromWildcard"] = True
    return out
