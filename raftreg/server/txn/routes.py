"""/v1/txn: https://developer.hashicorp.com/consul/api-docs/txn."""

from __future__ import annotations

from base64 import b64decode
from binascii import Error as Base64Error
from typing import TypeVar

from aiohttp import web
from msgspec.structs import replace

from raftreg.core import txn
from raftreg.core.access.rights import EVERYTHING, Level, Resource, Rights
from raftreg.core.catalog.registration import MISSING_NODE
from raftreg.core.changes import Changes
from raftreg.core.commands import (
    CatalogVerb,
    CheckOp,
    KVOp,
    KVVerb,
    NodeOp,
    ServiceOp,
    Txn,
)
from raftreg.core.kv.key_ranges import prefix_range
from raftreg.core.results import Refused, Result, TxnItem, TxnResult, quoted
from raftreg.core.state import State
from raftreg.errors import InvalidRequest, TooLarge
from raftreg.http.access.permissions import (
    BY_HANDLER,
    UNCHECKED,
    Authorization,
    PermissionDenied,
    authorization_of,
)
from raftreg.http.operation import DATACENTER, Flag, Param, operation
from raftreg.http.params import Consistency, ReadOptions
from raftreg.http.reads.discovery import read_head_bytes
from raftreg.http.reply import Reply, value_reply
from raftreg.http.request_options import options_of
from raftreg.model import (
    KV_KEY_BYTES_MAX,
    KV_VALUE_BYTES_MAX,
    TXN_OPERATIONS_MAX,
    Node,
)
from raftreg.schema.catalog.json import Json, check_json, node_json, node_service_json
from raftreg.schema.fields import Fields, key_ttl_ms_of
from raftreg.server.access.catalog_permissions import (
    CatalogOp,
    CatalogPermissions,
    named_by,
    shows_item,
)
from raftreg.server.access.permissions import require_by_state
from raftreg.server.catalog.json import check_row, node_row, service_row
from raftreg.server.catalog.spelling import as_stored, respelled
from raftreg.server.handlers import Endpoints
from raftreg.server.kv.json import kv_json
from raftreg.server.kv.reserved_keys import check_not_reserved
from raftreg.server.migration.shared_keys import MixedOwners
from raftreg.server.txn.json import TxnBody, TxnJson
from raftreg.server.writes import RefusedByRules, write_head

Operation = KVOp | NodeOp | ServiceOp | CheckOp
_Verb = TypeVar("_Verb", KVVerb, CatalogVerb)

_READ_VERBS = frozenset(
    {
        KVVerb.GET,
        KVVerb.GET_TREE,
        KVVerb.CHECK_INDEX,
        KVVerb.CHECK_SESSION,
        KVVerb.CHECK_NOT_EXISTS,
        CatalogVerb.GET,
    }
)
#: Consul's extra fields in the response to a read-only transaction.
_READ_META = {"Index": 0, "LastContact": 0, "KnownLeader": True, "ConsistencyLevel": ""}
_KEYLESS_VERBS = frozenset({KVVerb.GET_TREE, KVVerb.DELETE_TREE})
#: A read that fails in every state. It stands in for a read of a missing or hidden row.
_NO_ROW = NodeOp(verb=CatalogVerb.GET, node=Node(name="", address=""))


class _Unfit(Exception):
    """An operation that can't take effect in any state. The text gives the reason.

    The client gets it in the list of errors, with status 409, like an operation that failed.
    """


class _Denied(Exception):
    """Operations lack permissions.

    Attributes:
        errors: Number and error text of each.
    """

    def __init__(self, errors: list[tuple[int, str]]) -> None:
        super().__init__()
        self.errors = tuple(errors)


class _Shown:
    """A transaction on a registry that lacks the rows which its caller may not see.

    As in Consul, a read of such a row has no result. It fails if the caller may read what the
    operation itself names.

    Args:
        command: The transaction, with the names of the request.
    """

    def __init__(self, command: Txn) -> None:
        self._operations = command.operations
        self._kept: dict[int, Operation] = {}

    def require(self, access: Authorization, state: State) -> None:
        """Check all operations, and choose those that run.

        Raises:
            _Denied: Permissions are missing.
        """
        permissions, errors = CatalogPermissions(access, state.catalog), []
        self._kept = {}
        for number, part in enumerate(self._operations):
            try:
                permissions.require_operation(part)
            except PermissionDenied as denied:
                errors.append((number, denied.message))
            if isinstance(part, KVOp):
                kept = _on_shown_keys(access, state, part)
            else:
                kept = _on_shown_rows(access, permissions, part)
            if kept is not None:
                self._kept[number] = kept
        if errors:
            raise _Denied(errors)

    def command(self) -> Txn:
        """Return the operations that run."""
        return Txn(operations=tuple(self._kept.values()))

    def result(self, access: Authorization, result: TxnResult) -> TxnResult:
        """Return the result of `command` as that of the whole transaction."""
        numbers = list(self._kept)
        return replace(
            result,
            results=tuple(item for item in result.results if shows_item(access, item)),
            errors=tuple(self._error(numbers[at], what) for at, what in result.errors),
        )

    def _error(self, number: int, what: str) -> tuple[int, str]:
        """Return the error of an operation. A stand-in gets that of an empty registry."""
        if self._kept[number] is _NO_ROW and what.endswith("doesn't exist"):
            alone = Txn(operations=(self._operations[number],))
            missing = txn.run(State(), alone, Changes(reversible=True))
            assert isinstance(missing, TxnResult)
            what = missing.errors[0][1]
        return number, what


def _on_shown_keys(access: Authorization, state: State, part: KVOp) -> Operation | None:
    """Return the operation that runs for one of the request; None if it is left out."""
    if part.verb is KVVerb.GET_TREE:
        whole = (prefix_range(part.key),)
        ranges = tuple(access.key_ranges(state.kv, whole))
        return part if ranges == whole else replace(part, ranges=ranges)
    return None if part.verb is KVVerb.GET and not access.shows(Resource.KEY, part.key) else part


def _on_shown_rows(
    access: Authorization, permissions: CatalogPermissions, part: CatalogOp
) -> Operation | None:
    """Do the same for an operation on the catalog."""
    if part.verb is not CatalogVerb.GET or permissions.finds(part):
        return part
    return _NO_ROW if access.shows(*named_by(part)) else None


class Transactions(Endpoints):
    """Endpoint of transactions."""

    def routes(self) -> list[web.RouteDef]:
        """Return the routes."""
        return [web.put("/v1/txn", self.run)]

    @operation(
        "Runs operations atomically: all take effect, or none",
        tag="txn",
        needs=BY_HANDLER,
        query=(
            DATACENTER,
            Param("stale", "only for a transaction that only reads", Flag),
            Param("pretty", "indent the JSON", Flag),
        ),
        body=TxnBody,
        answer=TxnJson,
        also={409: TxnJson},
    )
    async def run(self, request: web.Request) -> Reply:
        """Run a transaction. Status 200 with results, or 409 with errors."""
        options = options_of(request, self._datacenter)
        body = await self._json_body(request)
        count_max = txn.operations_max(self._context.machine.state)
        access = authorization_of(request)
        operations = operations_of(body, self._datacenter, count_max, access.rights)
        if isinstance(operations, TxnResult):
            return _answer(request, operations, b"", pretty=options.pretty)
        command = Txn(operations=operations)
        if access is not UNCHECKED:
            return await self._run_allowed(request, command, options)
        command = await as_stored(self._context.reads, command, options)
        result, head, reads = await self._result(request, command, options)
        return _answer(request, result, head, pretty=options.pretty, reads=reads)

    async def _run_allowed(self, request: web.Request, command: Txn, options: ReadOptions) -> Reply:
        """Run a transaction without the rows that the caller may not see.

        As in Consul, each operation without permission is an error in the response.
        """
        reads, shown = self._context.reads, _Shown(command)
        try:
            await require_by_state(
                reads, request, lambda access: shown.require(access, reads.state), options
            )
        except _Denied as denied:
            result = TxnResult(ok=False, errors=denied.errors)
            return _answer(request, result, b"", pretty=options.pretty, reads=_only_reads(command))
        kept = respelled(reads.catalog(), shown.command())
        result, head, only_reads = await self._result(request, kept, options)
        access = authorization_of(request)
        result = shown.result(access, result)
        head += access.head()
        return _answer(request, result, head, pretty=options.pretty, reads=only_reads)

    async def _result(
        self, request: web.Request, command: Txn, options: ReadOptions
    ) -> tuple[TxnResult, bytes, bool]:
        """Run a transaction.

        Returns:
            The result, the header lines, and whether the transaction only reads.
        """
        reads = _only_reads(command)
        if options.consistency is Consistency.STALE and not reads:
            raise InvalidRequest("?stale is only allowed for a read-only transaction")
        if reads:
            await self._context.reads.ready(options)
        result: Result
        try:
            if reads and not self._context.shared_keys.are_consuls(command):
                result = self._read(command)
                head = read_head_bytes(
                    self._context.machine.state.index, self._context.reads.head(options)
                )
            else:
                outcome = await self._context.shared_keys.run(request, command)
                result, head = outcome.result, write_head(outcome)
        except MixedOwners as error:
            result, head = TxnResult(ok=False, errors=((0, error.message),)), b""
        if not isinstance(result, TxnResult):
            raise TypeError(f"the result of a transaction is {type(result).__name__}")
        return result, head, reads

    def _read(self, command: Txn) -> Result:
        """Run a read-only transaction on this server's state, without the log."""
        result = txn.run(self._context.machine.state, command, Changes(reversible=True))
        if isinstance(result, Refused):
            raise RefusedByRules(result)
        return result


def _only_reads(command: Txn) -> bool:
    """Return whether a transaction changes nothing."""
    return all(operation.verb in _READ_VERBS for operation in command.operations)


def _answer(
    request: web.Request, result: TxnResult, head: bytes, *, pretty: bool, reads: bool = False
) -> Reply:
    """Return the response: status 200 with results, or 409 with errors.

    With `reads` it has the extra fields of a read-only transaction.
    """
    errors = [{"OpIndex": index, "What": what} for index, what in result.errors]
    rows = map(_item_json, result.results)
    body: Json = {"Results": rows if result.ok else None, "Errors": errors or None}
    if reads:
        body |= _READ_META
    return value_reply(request, body, head, 200 if result.ok else 409, pretty=pretty)


def _item_json(item: TxnItem) -> Json:
    """Return the result of one operation. A service without its node's name, as in Consul."""
    if item.kv is not None:
        return {"KV": kv_json(item.kv)}
    if item.node is not None:
        return {"Node": node_json(item.node)}
    if item.service is not None:
        return {"Service": node_service_json(item.service)}
    return {"Check": None if item.check is None else check_json(item.check)}


def operations_of(
    body: object, datacenter: str, count_max: int = TXN_OPERATIONS_MAX, rights: Rights = EVERYTHING
) -> tuple[Operation, ...] | TxnResult:
    """Parse the operations of a transaction. Returns a failed result if one can't take effect.

    Args:
        body: The JSON body.
        datacenter: This datacenter.
        count_max: Largest number of operations.
        rights: Rights of the caller. Of an instance that they refuse, only the names are read.

    Raises:
        InvalidRequest: An operation is malformed; the text gives its number.
        TooLarge: There are too many operations, or a value is over 512 KiB.
    """
    if not isinstance(body, list):
        raise InvalidRequest("Failed to parse body: a transaction is a list of operations")
    if len(body) > count_max:
        raise TooLarge(f"Transaction contains too many operations ({len(body)} > {count_max})")
    operations: list[Operation] = []
    errors: list[tuple[int, str]] = []
    for number, item in enumerate(body):
        try:
            operations.append(_operation(item, number, datacenter, rights))
        except _Unfit as unfit:
            errors.append((number, str(unfit)))
    return TxnResult(ok=False, errors=tuple(errors)) if errors else tuple(operations)


def _operation(item: object, number: int, datacenter: str, rights: Rights) -> Operation:
    """Parse one operation."""
    fields = Fields(item, f"operation {number}")
    kinds = [kind for kind in ("KV", "Node", "Service", "Check") if kind in fields]
    if len(kinds) != 1:
        raise InvalidRequest(
            f"Failed to parse body: operation {number} must hold exactly one of KV, Node, "
            "Service, Check"
        )
    inner = Fields(fields.get(kinds[0]), f"operation {number}.{kinds[0]}")
    match kinds[0]:
        case "KV":
            return _kv_operation(inner, number)
        case "Node":
            return _node_operation(inner, number, datacenter)
        case "Service":
            return _service_operation(inner, number, rights)
        case _:
            return _check_operation(inner, number)


def _kv_operation(fields: Fields, number: int) -> KVOp:
    """Parse an operation on a key."""
    verb = _verb(KVVerb, fields, "KV")
    key = fields.text("Key")
    if not key and verb not in _KEYLESS_VERBS:
        raise _Unfit("Must provide key")
    if verb not in _READ_VERBS:
        try:
            check_not_reserved(key)
        except InvalidRequest as error:
            raise _Unfit(error.message) from None
    if len(key.encode()) > KV_KEY_BYTES_MAX:
        raise TooLarge(f"operation {number}: Key name too long, max size: {KV_KEY_BYTES_MAX} bytes")
    return KVOp(
        verb=verb,
        key=key,
        value=_value(fields, key, number),
        flags=fields.integer("Flags", low=0),
        index=fields.integer("Index", low=0),
        session=fields.text("Session"),
        ttl_ms=_ttl_ms(fields, number),
    )


def _ttl_ms(fields: Fields, number: int) -> int:
    """Return the `TTL` of a key in milliseconds; 0 without it.

    An error gives the operation's number.
    """
    if "TTL" not in fields:
        return 0
    seconds = fields.duration_s("TTL")
    try:
        return key_ttl_ms_of(seconds, str(fields.get("TTL")))
    except InvalidRequest as error:
        raise InvalidRequest(f"operation {number}: {error.message}") from None


def _value(fields: Fields, key: str, number: int) -> bytes:
    """Decode the value of a key, which is base64; b"" without it."""
    try:
        value = b64decode(fields.text("Value"), validate=True)
    except (Base64Error, ValueError):
        raise InvalidRequest(f"operation {number}: Value must be base64") from None
    if len(value) > KV_VALUE_BYTES_MAX:
        raise TooLarge(
            f'Value for key "{key[:64]}" is too large ({len(value)} > {KV_VALUE_BYTES_MAX} bytes)'
        )
    return value


def _node_operation(fields: Fields, number: int, datacenter: str) -> NodeOp:
    """Parse an operation on a node.

    With `ID` and without `Node` the id names it: the name stays "".
    """
    row = fields.fields("Node")
    if row is None:
        raise InvalidRequest(f"operation {number}: Missing Node")
    verb = _verb(CatalogVerb, fields, "Node")
    index = row.integer("ModifyIndex", low=0)
    if "ID" in row and "Node" not in row:
        return NodeOp(verb=verb, node=Node(name="", id=row.text("ID"), address=""), index=index)
    if not row.text("Node"):
        raise _Unfit("Must provide node")
    return NodeOp(
        verb=verb, node=node_row(row, datacenter=datacenter, meta_field="Meta"), index=index
    )


def _service_operation(fields: Fields, number: int, rights: Rights) -> ServiceOp:
    """Parse an operation on a service instance."""
    row = fields.fields("Service")
    if row is None:
        raise InvalidRequest(f"operation {number}: Missing Service")
    node = fields.text("Node")
    if not node:
        raise _Unfit(MISSING_NODE.message)
    verb = _verb(CatalogVerb, fields, "Service")
    named = row
    if verb in {CatalogVerb.GET, CatalogVerb.DELETE, CatalogVerb.DELETE_CAS}:
        # These operations need only the id.
        service_id = row.text("ID", "Service")
        named = Fields({"ID": service_id, "Service": row.text("Service") or service_id})
    elif not rights.allows(Resource.SERVICE, row.text("Service"), Level.WRITE):
        named = Fields({"ID": row.text("ID"), "Service": row.text("Service")})
    if not named.text("Service"):
        raise _Unfit("Must provide service name with ID")
    index = row.integer("ModifyIndex", low=0)
    return ServiceOp(verb=verb, service=service_row(named, node), index=index)


def _check_operation(fields: Fields, number: int) -> CheckOp:
    """Parse an operation on a check. Its node is named in the check, or else beside it."""
    row = fields.fields("Check")
    if row is None:
        raise InvalidRequest(f"operation {number}: Missing Check")
    verb = _verb(CatalogVerb, fields, "Check")
    if not (row.text("Node") or fields.text("Node")):
        raise _Unfit(MISSING_NODE.message)
    if not row.text("Name", "CheckID", "ID"):
        raise _Unfit("Must provide a name or a CheckID with a check")
    check = check_row(row, fields.text("Node"))
    return CheckOp(verb=verb, check=check, index=row.integer("ModifyIndex", low=0))


def _verb(kind: type[_Verb], fields: Fields, what: str) -> _Verb:
    """Return the verb; an unknown one is `_Unfit`, not an InvalidRequest, as in Consul."""
    text = fields.text("Verb")
    try:
        return kind(text)
    except ValueError:
        raise _Unfit(f"unknown {what} verb {quoted(text)}") from None
