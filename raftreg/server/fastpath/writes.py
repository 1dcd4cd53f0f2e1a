"""Writes on the fast path of a server: a key, and an instance in the catalog.

A write runs to its end even if its client disconnects.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Final

import structlog

from raftreg.core.access.rights import Level, Resource
from raftreg.core.commands import KVOp, KVVerb, Register
from raftreg.core.results import Outcome
from raftreg.dns.labels import label_fault
from raftreg.errors import RaftregError
from raftreg.http.access.permissions import UNCHECKED, Authorization
from raftreg.http.fastpath.gate import Spawn
from raftreg.http.fastpath.head import request_id_in
from raftreg.http.fastpath.reads import ReadContext, error_response, send_written
from raftreg.http.fastpath.responses import INTERNAL_ERROR, PreparedResponse
from raftreg.http.fastpath.router import Caller
from raftreg.http.overload.admission import Admission
from raftreg.http.params import DEFAULT_READ
from raftreg.http.reply import FALSE, JSON, TRUE
from raftreg.schema import json
from raftreg.schema.fields import Fields
from raftreg.server.access.catalog_permissions import CatalogPermissions
from raftreg.server.catalog.json import catalog_registration
from raftreg.server.catalog.routes import REGISTER_PATH
from raftreg.server.catalog.spelling import as_stored, respelled
from raftreg.server.handlers import Context
from raftreg.server.history.actors import caller_actor
from raftreg.server.kv.routes import ROUTE as KEY_ROUTE
from raftreg.server.writes import write_head

#: Time that a write takes in the next turn of the loop.
WRITE_S: Final = 0.00003

# Attributes of an enum are slow in Python 3.11.
_KEYS: Final = Resource.KEY
_WRITE: Final = Level.WRITE

_log = structlog.get_logger("raftreg.server.fastpath_writes")


class _Write:
    """Base class of the routes.

    Args:
        shared: Parts that all requests of the fast path share.
        context: The parts of the server.
        spawn: Starts a task of the server.
        admission: Limits the time for requests.
    """

    __slots__ = ("_admission", "_context", "_shared", "_spawn")

    def __init__(
        self, shared: ReadContext, context: Context, spawn: Spawn, admission: Admission
    ) -> None:
        self._admission = admission
        self._shared = shared
        self._context = context
        self._spawn = spawn

    def _present_access(self, caller: Caller) -> Authorization:
        """Return the caller's rights after a wait.

        Raises:
            AclNotFound: The token was deleted meanwhile, and the mode is `ENFORCE`.
        """
        authorizer = self._shared.authorizer
        return authorizer.find(caller.token) or authorizer.stale(caller.token)

    async def _respond(self, label: str, caller: Caller, write: Awaitable[Outcome]) -> None:
        """Run a write, send its response and count the request under the route `label`."""
        try:
            outcome = await write
        except RaftregError as error:
            response = error_response(caller, error)
        except Exception:  # noqa: BLE001 - a bug must not end the connection's task
            _log.exception("request_failed", method="PUT", path=label)
            response = INTERNAL_ERROR
        else:
            body = FALSE if outcome.result is False else TRUE
            response = PreparedResponse(body, 200, JSON, write_head(outcome))
        if not self._admission.steps.has_time():
            await self._admission.steps.wait()  # a log entry ends a thousand writes at once
        send_written(self._shared, label, caller, response)


class WriteKey(_Write):
    """PUT /v1/kv/KEY without conditions; see `_Write` for the other arguments."""

    __slots__ = ("_key",)

    def __init__(
        self, shared: ReadContext, context: Context, key: str, spawn: Spawn, admission: Admission
    ) -> None:
        super().__init__(shared, context, spawn, admission)
        self._key = key

    def serve(self, caller: Caller) -> bool:
        """See `FastRoute.serve`."""
        authorizer = self._shared.authorizer
        access = authorizer.find(caller.token)
        if access is None or not access.has(_KEYS, self._key, _WRITE):
            return False
        id_text = request_id_in(caller.block) if caller.fields.has_request_id else ""
        if id_text is None:
            return False
        checked_at = 0 if access is UNCHECKED else authorizer.version
        self._admission.until_s -= WRITE_S
        write = self._write(caller, access, id_text, checked_at)
        self._spawn(self._respond(KEY_ROUTE, caller, write))
        return True

    async def _write(
        self, caller: Caller, access: Authorization, id_text: str, checked_at: int
    ) -> Outcome:
        """Propose the write. If the tables may have changed, check the permission again first.

        Args:
            caller: The request.
            access: Its authorization.
            id_text: Its request id; "" for none.
            checked_at: `FastAuthorizer.version` when the permission was checked; 0 while access
                control is off.
        """
        authorizer, writes = self._context.authorizer, self._context.writes
        if checked_at and (checked_at != self._shared.authorizer.version or authorizer.lags()):
            await authorizer.catch_up()
            self._present_access(caller).require(_KEYS, self._key, _WRITE)
        command = KVOp(verb=KVVerb.SET, key=self._key, value=caller.body)
        request_id = await writes.request_id(id_text, access) if id_text else None
        actor = caller_actor(access.principal, caller.client, caller.fields.forwarded_for)
        return await writes.propose(command, actor, request_id)


class RegisterInstance(_Write):
    """PUT /v1/catalog/register with an instance.

    aiohttp gets requests that are invalid, deserve a warning, have a request id, or lack the
    service's permission.
    """

    __slots__ = ()

    def serve(self, caller: Caller) -> bool:
        """See `FastRoute.serve`."""
        access = self._shared.authorizer.find_for_change(caller.token)
        if access is None or caller.fields.has_request_id:
            return False
        try:
            command = self._command(caller.body, access)
        except RaftregError:
            return False
        if command is None:
            return False
        self._admission.until_s -= WRITE_S
        write = self._admission.steps.paced(self._write(caller, command, access))
        self._spawn(self._respond(REGISTER_PATH, caller, write))
        return True

    def _command(self, data: bytes, access: Authorization) -> Register | None:
        """Read a body; None leaves it to aiohttp."""
        settings = self._context.settings
        if len(data) > settings.http.body_bytes_max:
            return None
        fields = Fields(json.loads(data))
        service = fields.fields("Service")
        name = "" if service is None else service.text("Service")
        if not name or label_fault(name) or not access.has(Resource.SERVICE, name, _WRITE):
            return None
        self._context.check_datacenter(fields.text("Datacenter"))
        return catalog_registration(fields, datacenter=settings.datacenter)

    async def _write(self, caller: Caller, command: Register, access: Authorization) -> Outcome:
        """Check the permissions by confirmed rows, and propose; as `Catalog.register` does."""
        reads, writes = self._context.reads, self._context.writes
        actor = caller_actor(access.principal, caller.client, caller.fields.forwarded_for)
        if access is not UNCHECKED:
            await reads.ready(DEFAULT_READ)
            permissions = CatalogPermissions(self._present_access(caller), reads.catalog())
            permissions.require_registration(command)
        elif self._context.authorizer.lags():
            return await writes.propose(await as_stored(reads, command), actor)
        return await writes.propose(respelled(reads.catalog(), command), actor)
