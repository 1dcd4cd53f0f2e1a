"""`/v1/agent/health/*`: health of this host's instances as an HTTP status, for load balancers."""

from typing import Any, Literal

from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.errors import InvalidRequest
from raftreg.http.access.permissions import BY_HANDLER, Need, authorization_of
from raftreg.http.error_responses import text_response
from raftreg.http.operation import PLAIN, Param, route
from raftreg.http.reply import header_value
from raftreg.model import ServiceInstance
from raftreg.schema.catalog import json as catalog_json
from raftreg.schema.catalog.json import AgentHealthJson
from raftreg_agent.access.permissions import readable_service
from raftreg_agent.api.common import id_in_path, json_response
from raftreg_agent.local import LocalAgent
from raftreg_agent.registration.routes import visible_services

#: HTTP status for each aggregated status.
_HTTP_STATUS = {"passing": 200, "warning": 429, "critical": 503, "maintenance": 503}
_WORST_FIRST = ("maintenance", "critical", "warning", "passing")
_FORMAT = (Param("format", "`text`: only the status, as plain text", Literal["text", ""]),)
_INSTANCE_HEALTH = (AgentHealthJson, PLAIN)
_SERVICE_HEALTH = (list[AgentHealthJson], PLAIN)


class HealthRoutes:
    """Handlers for the health of this host's instances.

    Args:
        local: The agent.
    """

    def __init__(self, local: LocalAgent) -> None:
        self._local = local

    @route(
        "GET /v1/agent/health/service/id/{id:(?s:.*)}",
        needs=BY_HANDLER,
        query=_FORMAT,
        answer=_INSTANCE_HEALTH,
        also=dict.fromkeys((404, 429, 503), _INSTANCE_HEALTH),
    )
    async def by_id(self, request: web.Request) -> web.Response:
        """Shows the health of a service instance, also as the HTTP status."""
        service_id = id_in_path(request, "service ID")
        row = readable_service(authorization_of(request), self._local.state, service_id)
        if row is None:
            reason = f"ServiceId {service_id} not found"
            empty = {"AggregatedStatus": "critical", "Service": None, "Checks": None}
            return _response(request, empty, reason, 404)
        info = self._health(request, row)
        status = str(info["AggregatedStatus"])
        return _response(request, info, status, _HTTP_STATUS[status])

    @route(
        "GET /v1/agent/health/service/name/{name:(?s:.*)}",
        needs=Need(Resource.SERVICE, Level.READ, "name"),
        query=_FORMAT,
        answer=_SERVICE_HEALTH,
        also=dict.fromkeys((404, 429, 503), _SERVICE_HEALTH),
    )
    async def by_name(self, request: web.Request) -> web.Response:
        """Shows the health of all instances of a service on this host; the worst one sets the HTTP
        status.
        """
        name = request.match_info["name"]
        if not name:
            raise InvalidRequest("Missing service Name")
        rows = [row for row in visible_services(self._local.state) if row.name == name]
        if not rows:
            return _response(request, [], f"ServiceName {name} Not Found", 404)
        infos = [self._health(request, row) for row in rows]
        seen = {info["AggregatedStatus"] for info in infos}
        status = next(status for status in _WORST_FIRST if status in seen)
        return _response(request, infos, status, _HTTP_STATUS[status])

    def _health(self, request: web.Request, row: ServiceInstance) -> dict[str, Any]:
        """Return the health of an instance. Hidden checks of the host count, but are not shown."""
        status, checks, in_maintenance = self._local.state.health_of(row.id)
        shows = authorization_of(request).shows
        checks = [each for each in checks if each.service_id or shows(Resource.NODE, each.node)]
        return {
            "AggregatedStatus": "maintenance" if in_maintenance else status.value,
            "Service": catalog_json.agent_service_json(
                row, datacenter=self._local.settings.datacenter
            ),
            "Checks": [catalog_json.check_json(check) for check in checks],
        }


def _response(request: web.Request, body: object, reason: str, status: int) -> web.Response:
    """Respond with `body`, or with `reason` alone for `?format=text` and `Accept: text/plain`."""
    headers = {"X-Consul-Reason": header_value(reason)}
    accepts_text = request.headers.get("Accept", "").startswith("text/plain")
    if accepts_text or request.query.get("format") == "text":
        return text_response(reason, status, headers)
    return json_response(request, body, status=status, headers=headers)
