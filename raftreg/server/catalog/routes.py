"""Writes of nodes without an agent: /v1/catalog, and heartbeats of their TTL checks.

The reads of /v1/catalog are in `raftreg.http.reads.discovery`.
"""

from collections.abc import Callable

from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.dns.name_warnings import NameWarnings
from raftreg.errors import NotFound
from raftreg.http.access.early_refusal import refuse_early, writes_on_node
from raftreg.http.access.permissions import BY_HANDLER, UNCHECKED, Authorization, authorization_of
from raftreg.http.operation import Param, route
from raftreg.http.reply import TRUE, Reply
from raftreg.http.request_body import json_body
from raftreg.http.request_options import query_of
from raftreg.model import Status
from raftreg.schema.bodies import Rules, convert, text_in
from raftreg.schema.catalog.checks import OUTPUT_BYTES_MAX
from raftreg.server.access.catalog_permissions import CatalogPermissions
from raftreg.server.access.permissions import require_by_state, unwritten_head
from raftreg.server.catalog.causes import naming_cause
from raftreg.server.catalog.json import (
    CatalogDeregistrationBody,
    CatalogRegistrationBody,
    RegistrationNames,
    catalog_deregistration,
    catalog_registration,
)
from raftreg.server.catalog.spelling import as_stored, respelled
from raftreg.server.context import Context
from raftreg.server.expiry.external_ttl import ExternalTtls, Heartbeat
from raftreg.server.handlers import Endpoints
from raftreg.server.writes import write_head

REGISTER_PATH = "/v1/catalog/register"
_STATUSES = {"pass": Status.PASSING, "warn": Status.WARNING, "fail": Status.CRITICAL}


class Catalog(Endpoints):
    """Endpoints for nodes without an agent: they are registered by other programs.

    Args:
        context: The parts of the server.
        ttls: Sends heartbeats to the leader.
    """

    def __init__(self, context: Context, ttls: ExternalTtls) -> None:
        super().__init__(context)
        self._ttls = ttls
        self._name_warnings = NameWarnings()

    @route(
        f"PUT {REGISTER_PATH}",
        needs=BY_HANDLER,
        query=[
            Param(
                "node-meta",
                "sent by py-consul, and ignored as in Consul: use `NodeMeta`",
                repeats=True,
            )
        ],
        body=CatalogRegistrationBody,
        answer=bool,
    )
    async def register(self, request: web.Request) -> Reply:
        """Registers a node, optionally with a service instance and checks."""
        body, access = await json_body(request), authorization_of(request)
        names = convert(RegistrationNames, body, Rules.PARTIAL)
        self._context.check_datacenter(names.get("Datacenter", ""))
        if access is not UNCHECKED:
            _refuse_early(access, names)
        command = catalog_registration(body, datacenter=self._datacenter)
        await self._require(
            request,
            lambda rows: rows.require_registration(command),
            is_likely=command.service is not None,
        )
        is_bare = command.service is None and not command.checks
        if is_bare and not access.rights.allows(Resource.NODE, command.node.name, Level.WRITE):
            # It only repeats the data of the node.
            return Reply(TRUE, head=unwritten_head(self._context.reads))
        reads = self._context.reads
        # New nodes are common, and a certain leader knows all nodes without a confirmation.
        if access is UNCHECKED and self._context.authorizer.lags():
            stored = await as_stored(reads, command)
        else:
            stored = respelled(reads.catalog(), command)
        with naming_cause(reads, access.rights, stored):
            outcome = await self._context.writes.run(request, stored)
        if command.service is not None:
            self._name_warnings.look_at(command.service.name)
        return Reply(TRUE, head=write_head(outcome))

    @route(
        "PUT /v1/catalog/deregister", needs=BY_HANDLER, body=CatalogDeregistrationBody, answer=bool
    )
    async def deregister(self, request: web.Request) -> Reply:
        """Deregisters an instance, a check, or a node with everything on it."""
        body = await json_body(request)
        command = catalog_deregistration(body)
        self._context.check_datacenter(text_in(body, "Datacenter"))
        await self._require(request, lambda rows: rows.require_deregistration(command))
        reads = self._context.reads
        if authorization_of(request) is UNCHECKED:
            stored = await as_stored(reads, command)
        else:
            stored = respelled(reads.catalog(), command)
        outcome = await self._context.writes.run(request, stored)
        return Reply(TRUE, head=write_head(outcome))

    async def _require(
        self,
        request: web.Request,
        require: Callable[[CatalogPermissions], None],
        *,
        is_likely: bool = False,
    ) -> None:
        """Check permissions by the present catalog; see `require_by_state`."""
        reads = self._context.reads
        await require_by_state(
            reads,
            request,
            lambda access: require(CatalogPermissions(access, reads.catalog())),
            is_likely=is_likely,
        )

    @route(
        "PUT /v1/health/external/{verb}/{node}/{check:(?s:.+)}",
        needs=BY_HANDLER,
        query=[
            Param("verb", "`pass`, `warn` or `fail`", where="path"),
            Param("note", "output of the check, written when the status changes"),
        ],
        answer=bool,
        also={404: "no such check"},
    )
    async def heartbeat(self, request: web.Request) -> Reply:
        """Reports the status of a TTL check of a node without an agent.

        Not in Consul. The check is registered through the catalog with a `Definition` that has a
        `TTL`, on a node with `external-node: true` in its metadata. Without a report for that long
        it becomes critical. Only a change of the status is written.
        """
        note = query_of(request).get("note", "")[:OUTPUT_BYTES_MAX]
        status = _STATUSES.get(request.match_info["verb"])
        if status is None:
            raise NotFound("404 page not found")
        node, check_id = request.match_info["node"], request.match_info["check"]
        await self._require(request, lambda rows: rows.require_check_change(node, check_id))
        await self._ttls.beat(Heartbeat(node, check_id, status, note))
        return Reply(TRUE)


def _refuse_early(access: Authorization, names: RegistrationNames) -> None:
    """Refuse a registration by the names in its body; see `refuse_early`."""
    if "Service" in names and (name := names["Service"]["Service"]):
        refuse_early(access, Resource.SERVICE, name)
        return
    node, checks = names.get("Node"), [names["Check"]] if "Check" in names else names.get("Checks")
    if node and checks and not writes_on_node(access, node):
        service_id = checks[0]["ServiceID"]
        refuse_early(access, Resource.SERVICE if service_id else Resource.NODE, service_id or node)
