"""Writes of nodes without an agent: /v1/catalog, and heartbeats of their TTL checks.

The reads of /v1/catalog are in `raftreg.http.reads.discovery`.
"""

from __future__ import annotations

from aiohttp import web

from raftreg.dns.labels import NameWarnings
from raftreg.errors import NotFound
from raftreg.http.access import BY_HANDLER
from raftreg.http.operation import DATACENTER, Param, operation
from raftreg.http.params import DEFAULT_READ, Consistency, ReadOptions
from raftreg.http.problems import check_datacenter
from raftreg.http.reply import TRUE, Reply
from raftreg.model import Check, Status
from raftreg.schema.checks import OUTPUT_BYTES_MAX
from raftreg.server.api.base import Context, Endpoints
from raftreg.server.expiry.external_ttl import ExternalTtls, Heartbeat
from raftreg.server.json.catalog import (
    CatalogDeregistrationBody,
    CatalogRegistrationBody,
    catalog_deregistration,
    catalog_registration,
    datacenter_of,
)
from raftreg.server.permissions import (
    require_check,
    require_deregistration,
    require_registration,
)
from raftreg.server.spelling import as_stored
from raftreg.server.writes import write_head

_OWN_STATE = ReadOptions(consistency=Consistency.STALE)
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

    def routes(self) -> list[web.RouteDef]:
        """Return the routes."""
        return [
            web.put("/v1/catalog/register", self.register),
            web.put("/v1/catalog/deregister", self.deregister),
            web.put("/v1/health/external/{verb}/{node}/{check:(?s:.+)}", self.heartbeat),
        ]

    @operation(
        "Registers a node, optionally with a service instance and checks",
        tag="catalog",
        needs=BY_HANDLER,
        query=(DATACENTER,),
        body=CatalogRegistrationBody,
        answer=bool,
    )
    async def register(self, request: web.Request) -> Reply:
        """Write a node, and the instance and checks in the body."""
        command = catalog_registration(await self._body(request), datacenter=self._datacenter)
        # New nodes are common, and a certain leader knows all nodes without a confirmation.
        options = DEFAULT_READ if self._context.authorizer.lags() else _OWN_STATE
        command = await as_stored(self._context.reads, command, options)
        require_registration(await self._access(request), self._context.reads.catalog(), command)
        outcome = await self._context.writes.run(request, command)
        if command.service is not None:
            self._name_warnings.look_at(command.service.name)
        return Reply(TRUE, head=write_head(outcome))

    @operation(
        "Deregisters an instance, a check, or a node with everything on it",
        tag="catalog",
        needs=BY_HANDLER,
        query=(DATACENTER,),
        body=CatalogDeregistrationBody,
        answer=bool,
    )
    async def deregister(self, request: web.Request) -> Reply:
        """Delete an instance, a check, or a node with everything on it. It need not exist."""
        command = catalog_deregistration(await self._body(request))
        command = await as_stored(self._context.reads, command)
        require_deregistration(await self._access(request), self._context.reads.catalog(), command)
        outcome = await self._context.writes.run(request, command)
        return Reply(TRUE, head=write_head(outcome))

    async def _body(self, request: web.Request) -> object:
        """Return the parsed body of a write.

        Its datacenter and that of the query string must be this one.
        """
        body = await self._json_body(request)
        check_datacenter(datacenter_of(body), self._datacenter)
        self._check_datacenter(request)
        return body

    @operation(
        "Reports the status of a TTL check of a node without an agent",
        tag="health",
        needs=BY_HANDLER,
        about=(
            "Not in Consul. The check is registered through the catalog with a `Definition` that "
            "has a `TTL`, on a node with `external-node: true` in its metadata. Without a report "
            "for that long it becomes critical. Only a change of the status is written."
        ),
        query=(
            DATACENTER,
            Param("verb", "`pass`, `warn` or `fail`", where="path"),
            Param("note", "output of the check, written when the status changes"),
        ),
        answer=bool,
        also={404: "no such check"},
    )
    async def heartbeat(self, request: web.Request) -> Reply:
        """Set the status of a TTL check and restart its TTL; 404 for an unknown check or verb."""
        note = self._params(request).get("note", "")[:OUTPUT_BYTES_MAX]
        status = _STATUSES.get(request.match_info["verb"])
        if status is None:
            raise NotFound("404 page not found")
        node, check_id = request.match_info["node"], request.match_info["check"]
        access, catalog = await self._access(request), self._context.reads.catalog()
        require_check(access, catalog, catalog.check(node, check_id) or _missing(node, check_id))
        await self._ttls.beat(Heartbeat(node, check_id, status, note))
        return Reply(TRUE)


def _missing(node: str, check_id: str) -> Check:
    """Return a check that stands for a missing one, which needs the same permission."""
    return Check(node=node, check_id=check_id, status=Status.CRITICAL)
