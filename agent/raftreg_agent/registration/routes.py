"""`/v1/agent/services`, `service/*` and `maintenance`: the service instances of this host."""

import hashlib
from contextlib import nullcontext
from functools import partial
from typing import Any, Literal

from aiohttp import web

from raftreg.core.access.rights import Resource
from raftreg.core.changes import Topic
from raftreg.errors import InvalidRequest, NotFound
from raftreg.http.access.authorizer import WaitingCaller, token_of
from raftreg.http.access.early_refusal import refuse_early
from raftreg.http.access.permissions import BY_HANDLER, UNCHECKED, authorization_of
from raftreg.http.connection_kind import connection_kind
from raftreg.http.operation import Flag, Param, route
from raftreg.http.params import parse_bool
from raftreg.http.reads.watch import WatchHub
from raftreg.http.reply import Reply
from raftreg.http.request_body import json_body
from raftreg.http.request_options import options_of, query_of
from raftreg.model import ServiceInstance
from raftreg.runtime.slices import finish, listed
from raftreg.schema import json
from raftreg.schema.catalog import json as catalog_json
from raftreg.schema.catalog.json import AgentServiceHashJson, AgentServiceJson
from raftreg.schema.catalog.service_definition import (
    ServiceBody,
    service_definition,
    service_name_in,
    with_own_checks,
)
from raftreg.schema.fields import Duration
from raftreg.schema.filter import compile_filter, selected
from raftreg.schema.filter_fields import SERVICE
from raftreg_agent.access.permissions import (
    WRITE_NODE,
    cause_of,
    naming_cause,
    readable_service,
    require_registration,
    require_service_change,
)
from raftreg_agent.api.common import id_in_path, json_response
from raftreg_agent.local import LocalAgent
from raftreg_agent.registration.state import LocalState, Source

LOCAL_CHANGE: Topic = ("agent-services", "")
_DATACENTER = Param("dc", "ignored")
FILTER = [_DATACENTER, Param("filter", "filter expression for the rows")]
_MAINTENANCE = (
    Param(
        "enable",
        "`true` starts maintenance, `false` ends it",
        Literal["true", "false"],
        required=True,
    ),
    Param("reason", "reason; becomes the output of the maintenance check"),
)


def visible_services(state: LocalState) -> list[ServiceInstance]:
    """List the instances that the agent's API shows: all but the server's own service."""
    return [
        service.row for service in state.services.values() if service.source is not Source.BUILTIN
    ]


class ServiceRoutes:
    """Handlers for the service instances of this host.

    Args:
        local: The agent.
        watches_max: Number of requests that may wait for a change of a service at once.
    """

    def __init__(self, local: LocalAgent, watches_max: int) -> None:
        self._local = local
        self._hub = WatchHub(watches_max)
        local.host.on_change(lambda: self._hub.publish([LOCAL_CHANGE]))

    @route(
        "GET /v1/agent/services", needs=BY_HANDLER, query=FILTER, answer=dict[str, AgentServiceJson]
    )
    async def services(self, request: web.Request) -> web.Response:
        """Lists the service instances of this host by ID."""
        datacenter = self._local.settings.datacenter
        matches = compile_filter(options_of(request).filter, SERVICE)
        shown = authorization_of(request).only(
            Resource.SERVICE, visible_services(self._local.state), lambda row: row.name
        )
        render = partial(catalog_json.agent_service_json, datacenter=datacenter)
        rows = await finish(listed(selected(shown, render, matches)))
        return json_response(request, {row["ID"]: row for row in rows})

    @route(
        "GET /v1/agent/service/{id:(?s:.*)}",
        needs=BY_HANDLER,
        query=[
            _DATACENTER,
            Param("hash", "wait until the hash of the content differs from this"),
            Param("wait", "maximum time to wait for a change", Duration),
        ],
        answer=AgentServiceHashJson,
        also={404: "there is no such instance"},
    )
    async def service(self, request: web.Request) -> web.Response:
        """Shows a service instance of this host."""
        options = options_of(request)
        service_id = id_in_path(request, "service ID")
        known = query_of(request).get("hash", "")
        body, content_hash = self._hashed(request, service_id)
        caller = WaitingCaller(request)
        if known:
            until_s = self._local.now() + options.wait_s
            while content_hash == known:
                if not await self._hub.wait([LOCAL_CHANGE], until_s - self._local.now()):
                    break
                caller.check()
                body, content_hash = self._hashed(request, service_id)
        return json_response(request, body, headers={"X-Consul-ContentHash": content_hash})

    @route(
        "PUT /v1/agent/service/register",
        needs=BY_HANDLER,
        query=[Param("replace-existing-checks", "remove checks that the body does not name", Flag)],
        body=ServiceBody,
    )
    async def register(self, request: web.Request) -> Reply:
        """Registers a service instance; responds when the catalog has it."""
        body = await json_body(request)
        access = authorization_of(request)
        if access is not UNCHECKED and (name := service_name_in(body)):
            is_local = connection_kind(request.transport).is_local
            with self._local.host.denied.checking(name) if is_local else nullcontext():
                refuse_early(access, Resource.SERVICE, name)
        definition = service_definition(body, node=self._local.node.name)
        definition = with_own_checks(definition, self._local.state.services)
        if access is not UNCHECKED:
            require_registration(access, self._local, definition)
        replace = "replace-existing-checks" in request.query
        await self._local.requests.register_service(
            definition, replace_checks=replace, token=token_of(request).secret, by=cause_of(access)
        )
        return Reply(b"", kind=b"")

    @route(
        "PUT /v1/agent/service/deregister/{id:(?s:.*)}",
        needs=BY_HANDLER,
        also={404: "there is no such instance"},
    )
    async def deregister(self, request: web.Request) -> web.Response:
        """Removes a service instance."""
        service_id = id_in_path(request, "service ID")
        access = authorization_of(request)
        require_service_change(access, self._local.state, service_id)
        with naming_cause(access, self._local, "service", service_id):
            await self._local.requests.deregister_service(service_id, by=cause_of(access))
        return web.Response()

    @route(
        "PUT /v1/agent/service/maintenance/{id:(?s:.*)}",
        needs=BY_HANDLER,
        query=_MAINTENANCE,
        also={404: "there is no such instance"},
    )
    async def service_maintenance(self, request: web.Request) -> web.Response:
        """Starts or ends maintenance of a service instance; discovery leaves it out meanwhile."""
        service_id = id_in_path(request, "service ID")
        require_service_change(authorization_of(request), self._local.state, service_id)
        with naming_cause(authorization_of(request), self._local, "service", service_id):
            return await self._maintenance(request, service_id)

    @route("PUT /v1/agent/maintenance", needs=WRITE_NODE, query=_MAINTENANCE)
    async def node_maintenance(self, request: web.Request) -> web.Response:
        """Starts or ends maintenance of this host; discovery leaves its services out meanwhile."""
        return await self._maintenance(request, "")

    async def _maintenance(self, request: web.Request, service_id: str) -> web.Response:
        if "enable" not in request.query:
            raise InvalidRequest("Missing value for enable")
        enable = parse_bool(request.query["enable"], "enable")
        await self._local.requests.set_maintenance(
            service_id,
            enable,
            request.query.get("reason", ""),
            by=cause_of(authorization_of(request)),
        )
        return web.Response()

    def _hashed(self, request: web.Request, service_id: str) -> tuple[dict[str, Any], str]:
        """Return the JSON object of an instance with its content hash, and the hash.

        Raises:
            NotFound: The instance is missing or hidden.
        """
        row = readable_service(authorization_of(request), self._local.state, service_id)
        if row is None:
            raise NotFound(f"unknown service ID: {service_id}")
        body = catalog_json.agent_service_json(row, datacenter=self._local.settings.datacenter)
        content_hash = hashlib.sha256(json.dumps(body)).hexdigest()[:16]
        return body | {"ContentHash": content_hash}, content_hash
