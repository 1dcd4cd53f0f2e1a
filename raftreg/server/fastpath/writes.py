"""Writes on the fast path of a server: keys, transactions on keys, and instances in the catalog.

A write runs to its end even if its client disconnects. aiohttp gets the requests that are invalid
or lack a permission: it explains the error, and counts the denial.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from operator import attrgetter
from typing import Final, NamedTuple

import msgspec
import structlog

from raftreg.core import txn
from raftreg.core.access.rights import Level, Resource
from raftreg.core.commands import KVOp, Register, Txn
from raftreg.core.results import Outcome, TxnResult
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
from raftreg.http.reply import FALSE, GZIP_HEAD, JSON, TRUE, gzip_bytes, is_worth_packing
from raftreg.schema import json
from raftreg.schema.bodies import Rules, convert
from raftreg.server.access.catalog_permissions import CatalogPermissions
from raftreg.server.access.key_permissions import KEY_LEVELS, has_keys, require_key
from raftreg.server.catalog.json import RegistrationNames, catalog_registration
from raftreg.server.catalog.routes import REGISTER_PATH
from raftreg.server.catalog.spelling import as_stored, respelled
from raftreg.server.context import Context
from raftreg.server.history.actors import caller_actor
from raftreg.server.kv.operations import pause_s, write_response
from raftreg.server.kv.routes import ROUTE as KEY_ROUTE
from raftreg.server.txn.operations import is_read_only, key_operations
from raftreg.server.txn.responses import result_of, txn_response
from raftreg.server.txn.routes import PATH as TXN_PATH
from raftreg.server.txn.visible import OperationsDenied, VisibleTxn, shown_result
from raftreg.server.writes import write_head

#: Time that a write takes in the next turn of the loop.
WRITE_S: Final = 0.00003

_VERB: Final = attrgetter("verb")

_log = structlog.get_logger(__name__)


class WriteContext(NamedTuple):
    """Objects that all fast writes of a server share.

    Attributes:
        shared: Parts that all requests of the fast path share.
        context: The parts of the server.
        spawn: Starts a task of the server.
        admission: Limits the time for requests.
    """

    shared: ReadContext
    context: Context
    spawn: Spawn
    admission: Admission


class _Write:
    """Base class of the routes."""

    __slots__ = ("_admission", "_context", "_shared", "_spawn")

    def __init__(self, writing: WriteContext) -> None:
        self._shared, self._context, self._spawn, self._admission = writing

    def _present_access(self, caller: Caller) -> Authorization:
        """Return the caller's rights after a wait.

        Raises:
            AclNotFound: The token was deleted meanwhile, and the mode is `ENFORCE`.
        """
        authorizer = self._shared.authorizer
        return authorizer.find(caller.token) or authorizer.stale(caller.token)

    async def _respond(
        self, method: str, label: str, caller: Caller, write: Awaitable[PreparedResponse]
    ) -> None:
        """Run a write, send its response and count the request under the route `label`."""
        try:
            response = await write
        except RaftregError as error:
            response = error_response(caller, error)
        except Exception:  # noqa: BLE001 - a bug must not end the connection's task
            _log.exception("request_failed", method=method, path=label)
            response = INTERNAL_ERROR
        if not self._admission.steps.has_time():
            await self._admission.steps.wait()  # a log entry ends a thousand writes at once
        send_written(self._shared, label, caller, response, method)


class _Admitted(msgspec.Struct, frozen=True):
    """A request that may write its keys, by the tables at its arrival.

    Attributes:
        id_text: Its request id; "" for none.
        checked_at: `FastAuthorizer.version` at the check; 0 while access control is off.
    """

    caller: Caller
    access: Authorization
    id_text: str
    checked_at: int


class _KeyWrite(_Write):
    """Base class of the routes that write keys. Their permissions depend on no row."""

    __slots__ = ()

    def _admit(self, caller: Caller, operations: Iterable[KVOp]) -> _Admitted | None:
        """Check the permissions and the request id; None leaves the request to aiohttp."""
        authorizer = self._shared.authorizer
        access = authorizer.find(caller.token)
        if access is None or not (access is UNCHECKED or has_keys(access, operations)):
            return None
        id_text = request_id_in(caller.block) if caller.fields.has_request_id else ""
        if id_text is None:
            return None
        self._admission.until_s -= WRITE_S
        return _Admitted(caller, access, id_text, 0 if access is UNCHECKED else authorizer.version)

    async def _newer_access(self, request: _Admitted) -> Authorization | None:
        """Return the caller's rights by confirmed tables; None if `_admit` has seen those."""
        authorizer = self._context.authorizer
        if request.checked_at == self._shared.authorizer.version and not authorizer.lags():
            return None
        await authorizer.catch_up()
        return self._present_access(request.caller)

    async def _propose(self, request: _Admitted, command: KVOp | Txn) -> Outcome:
        caller, access, writes = request.caller, request.access, self._context.writes
        request_id = writes.request_id(request.id_text, access) if request.id_text else None
        actor = caller_actor(access.principal, caller.client, caller.fields.forwarded_for)
        return await writes.propose(command, actor, request_id)


class WriteKey(_KeyWrite):
    """PUT or DELETE /v1/kv/KEY.

    Args:
        writing: Shared objects.
        method: HTTP method.
        operation_of: Returns the operation for a body, or raises RaftregError.
    """

    __slots__ = ("_method", "_operation_of")

    def __init__(
        self, writing: WriteContext, method: str, operation_of: Callable[[bytes], KVOp]
    ) -> None:
        super().__init__(writing)
        self._method = method
        self._operation_of = operation_of

    def serve(self, caller: Caller) -> bool:
        """See `FastRoute.serve`."""
        try:
            operation = self._operation_of(caller.body)
        except RaftregError:
            return False
        if caller.body and self._method == "DELETE":
            return False
        request = self._admit(caller, (operation,))
        if request is None:
            return False
        self._spawn(self._respond(self._method, KEY_ROUTE, caller, self._write(request, operation)))
        return True

    async def _write(self, request: _Admitted, operation: KVOp) -> PreparedResponse:
        if request.checked_at and (access := await self._newer_access(request)):
            require_key(access, operation.verb, operation.key)
        outcome = await self._propose(request, operation)
        if wait_s := pause_s(self._context.machine.state, operation, outcome):
            await asyncio.sleep(wait_s)
        body, head = write_response(operation, outcome)
        return PreparedResponse(body, 200, JSON, head)


class WriteKeys(_KeyWrite):
    """PUT /v1/txn that writes single keys, and may check others. Its response has no values."""

    __slots__ = ()

    def serve(self, caller: Caller) -> bool:
        """See `FastRoute.serve`."""
        context = self._context
        if len(caller.body) > context.settings.http.body_bytes_max:
            return False
        operations = key_operations(caller.body, txn.OPERATIONS_MAX)
        if not operations or not KEY_LEVELS.keys() >= set(map(_VERB, operations)):
            return False
        command = Txn(operations=operations)
        request = None if is_read_only(command) else self._admit(caller, operations)
        if request is None:
            return False
        self._spawn(self._respond("PUT", TXN_PATH, caller, self._write(request, command)))
        return True

    async def _write(self, request: _Admitted, command: Txn) -> PreparedResponse:
        newer = await self._newer_access(request) if request.checked_at else None
        if newer is not None:
            try:
                VisibleTxn(command).require(newer, self._context.machine.state)
            except OperationsDenied as denied:
                return _txn_response(request.caller, TxnResult(ok=False, errors=denied.errors), b"")
        outcome = await self._propose(request, command)
        result, head = result_of(outcome), write_head(outcome)
        if request.checked_at:
            # A request id that was used before returns the rows of another transaction.
            access = (newer or request.access).anew()
            result = shown_result(access, result)
            head += access.head()
            access.count_hidden()
        if not self._admission.steps.has_time():
            await self._admission.steps.wait()  # encoding takes longer than sending
        return _txn_response(request.caller, result, head)


def _txn_response(caller: Caller, result: TxnResult, head: bytes) -> PreparedResponse:
    status, value = txn_response(result, list)
    body = json.dumps(value)
    if caller.gzip and is_worth_packing(body):
        body, head = gzip_bytes(body), head + GZIP_HEAD
    return PreparedResponse(body, status, JSON, head)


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
        self._spawn(self._respond("PUT", REGISTER_PATH, caller, write))
        return True

    def _command(self, data: bytes, access: Authorization) -> Register | None:
        """Read a body; None leaves it to aiohttp."""
        settings = self._context.settings
        if len(data) > settings.http.body_bytes_max:
            return None
        body = json.loads(data)
        names = convert(RegistrationNames, body, Rules.PARTIAL)
        name = names["Service"]["Service"] if "Service" in names else ""
        if not name or label_fault(name) or not access.has(Resource.SERVICE, name, Level.WRITE):
            return None
        self._context.check_datacenter(names.get("Datacenter", ""))
        return catalog_registration(body, datacenter=settings.datacenter)

    async def _write(
        self, caller: Caller, command: Register, access: Authorization
    ) -> PreparedResponse:
        """Check the permissions by confirmed rows, and propose; as `Catalog.register` does."""
        reads, writes = self._context.reads, self._context.writes
        actor = caller_actor(access.principal, caller.client, caller.fields.forwarded_for)
        if access is not UNCHECKED:
            await reads.ready(DEFAULT_READ)
            permissions = CatalogPermissions(self._present_access(caller), reads.catalog())
            permissions.require_registration(command)
        if access is UNCHECKED and self._context.authorizer.lags():
            command = await as_stored(reads, command)
        else:
            command = respelled(reads.catalog(), command)
        outcome = await writes.propose(command, actor)
        body = FALSE if outcome.result is False else TRUE
        return PreparedResponse(body, 200, JSON, write_head(outcome))
