"""Reader of the operations of a transaction. Pure."""

from base64 import b64decode
from binascii import Error as Base64Error
from typing import TypedDict

import msgspec

from raftreg.core.access.rights import EVERYTHING, Level, Resource, Rights
from raftreg.core.catalog.registration import MISSING_NODE
from raftreg.core.commands import CatalogVerb, CheckOp, KVOp, KVVerb, NodeOp, ServiceOp, Txn
from raftreg.core.kv.reserved_keys import check_not_reserved
from raftreg.core.results import TxnResult, quoted
from raftreg.core.txn import Operation
from raftreg.decoding import JsonDecoder
from raftreg.durations import parse_duration
from raftreg.errors import InvalidRequest, RaftregError, TooLarge
from raftreg.http.operation import Unsigned
from raftreg.model import KV_KEY_BYTES_MAX, KV_VALUE_BYTES_MAX, TXN_OPERATIONS_MAX, Node
from raftreg.schema.bodies import Rules, convert
from raftreg.schema.catalog.checks import check_service_id
from raftreg.schema.fields import key_ttl_ms_of
from raftreg.server.catalog.json import check_row, node_row, service_row
from raftreg.server.txn.json import (
    CheckOperationBody,
    KVOperationBody,
    NodeOperationBody,
    ServiceOperationBody,
    TxnOperationBody,
)

_READ_VERBS = frozenset(
    {
        KVVerb.GET,
        KVVerb.GET_OR_EMPTY,
        KVVerb.GET_TREE,
        KVVerb.CHECK_INDEX,
        KVVerb.CHECK_SESSION,
        KVVerb.CHECK_NOT_EXISTS,
        CatalogVerb.GET,
    }
)
_KEYLESS_VERBS = frozenset({KVVerb.GET_TREE, KVVerb.DELETE_TREE})
_SET, _CAS = KVVerb.SET, KVVerb.CAS
_STORING = frozenset({KVVerb.SET, KVVerb.CAS, KVVerb.LOCK, KVVerb.UNLOCK})
#: The verbs that use a field, with its attribute in `KVOp`.
_USED_BY = {
    ("Value", "value"): _STORING,
    ("Flags", "flags"): _STORING,
    ("TTL", "ttl_ms"): _STORING | {KVVerb.RENEW},
    ("Index", "index"): {KVVerb.CAS, KVVerb.DELETE_CAS, KVVerb.CHECK_INDEX, KVVerb.RENEW},
    ("Session", "session"): {KVVerb.LOCK, KVVerb.UNLOCK, KVVerb.CHECK_SESSION},
}


class _Unfit(Exception):
    """An operation that can't take effect in any state. The text gives the reason.

    The client gets it in the list of errors, with status 409, like an operation that failed.
    """


class _UsualKV(msgspec.Struct, rename="pascal", forbid_unknown_fields=True, gc=False):
    """An operation on a key, as client libraries spell it."""

    verb: KVVerb
    key: str
    value: bytes | None = None
    flags: Unsigned = 0
    index: Unsigned = 0
    session: str = ""
    ttl: str | None = msgspec.field(default=None, name="TTL")


class _UsualOperation(msgspec.Struct, rename="pascal", forbid_unknown_fields=True, gc=False):
    """The object around `_UsualKV`. Consul's Go client sends null for the other kinds."""

    kv: _UsualKV = msgspec.field(name="KV")
    node: None = None
    service: None = None
    check: None = None


class _InstanceNames(TypedDict):
    ID: str
    Service: str


class _ServiceNames(TypedDict):
    Verb: str
    Node: str
    Service: _InstanceNames


class _OperationNames(TypedDict, total=False):
    """The names in an operation on an instance, by which its permission is checked."""

    Service: _ServiceNames


_usual_decoder = JsonDecoder[list[_UsualOperation]](list[_UsualOperation])


def is_read_only(command: Txn) -> bool:
    """Return whether a transaction changes nothing."""
    return all(operation.verb in _READ_VERBS for operation in command.operations)


def key_operations(data: bytes, count_max: int) -> tuple[KVOp, ...] | None:
    """Parse a body with valid operations on keys in the usual spelling; None for any other body.

    The result is that of `operations_of`, which is much slower, but accepts all spellings and
    explains all errors.
    """
    try:
        items = _usual_decoder.decode(data)
        return tuple(map(_usual_operation, items)) if len(items) <= count_max else None
    except msgspec.DecodeError, RaftregError, _Unfit:
        return None


def _usual_operation(item: _UsualOperation) -> KVOp:
    """Check and convert an operation. Nobody reads the errors, so they lack its number."""
    sent = item.kv
    _check_key(sent.verb, sent.key, 0)
    operation = KVOp(
        verb=sent.verb,
        key=sent.key,
        value=_checked_value(sent.value, sent.key) if sent.value else b"",
        flags=sent.flags,
        index=sent.index,
        session=sent.session,
        ttl_ms=0 if sent.ttl is None else key_ttl_ms_of(parse_duration(sent.ttl), sent.ttl),
    )
    if sent.session or (sent.verb is not _CAS and (sent.verb is not _SET or sent.index)):
        _refuse_unused(operation, 0)
    return operation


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
    where = f"operation {number}"
    if rights is not EVERYTHING:
        names = convert(_OperationNames, item, Rules.PARTIAL, where)
        if "Service" in names and _is_refused_write(names["Service"], rights):
            item = names
    body = convert(TxnOperationBody, item, where=where)
    if len(body) != 1:
        raise InvalidRequest(
            f"Failed to parse body: operation {number} must hold exactly one of KV, Node, "
            "Service, Check"
        )
    if "KV" in body:
        return _kv_operation(body["KV"], number)
    if "Node" in body:
        return _node_operation(body["Node"], datacenter)
    if "Service" in body:
        return _service_operation(body["Service"])
    return _check_operation(body["Check"])


def _is_refused_write(names: _ServiceNames, rights: Rights) -> bool:
    """Return whether an operation would store an instance that the caller may not write."""
    is_write = names["Verb"] in (CatalogVerb.SET.value, CatalogVerb.CAS.value)
    return is_write and not rights.allows(
        Resource.SERVICE, names["Service"]["Service"], Level.WRITE
    )


def _kv_operation(body: KVOperationBody, number: int) -> KVOp:
    """Parse an operation on a key."""
    verb, key = _verb(KVVerb, body["Verb"], "KV"), body.get("Key", "")
    if verb in _KEYLESS_VERBS and "Key" not in body:
        raise InvalidRequest(f'operation {number}: {verb.value} needs a Key; "" means all keys')
    _check_key(verb, key, number)
    operation = KVOp(
        verb=verb,
        key=key,
        value=_value(body.get("Value", ""), key, number),
        flags=body.get("Flags", 0),
        index=body.get("Index", 0),
        session=body.get("Session", ""),
        ttl_ms=_ttl_ms(body["TTL"], number) if "TTL" in body else 0,
    )
    _refuse_unused(operation, number)
    return operation


def _refuse_unused(operation: KVOp, number: int) -> None:
    """Raise InvalidRequest for a field that the verb would ignore, such as a condition of `set`."""
    for (field, attribute), verbs in _USED_BY.items():
        if getattr(operation, attribute) and operation.verb not in verbs:
            raise InvalidRequest(f"operation {number}: {operation.verb.value} takes no {field}")


def _check_key(verb: KVVerb, key: str, number: int) -> None:
    """Refuse a key that is missing, reserved or too long."""
    if not key and verb not in _KEYLESS_VERBS:
        raise _Unfit("Must provide key")
    if verb not in _READ_VERBS:
        try:
            check_not_reserved(key)
        except InvalidRequest as error:
            raise _Unfit(error.message) from None
    if len(key.encode()) > KV_KEY_BYTES_MAX:
        raise TooLarge(f"operation {number}: Key name too long, max size: {KV_KEY_BYTES_MAX} bytes")


def _ttl_ms(ttl: object, number: int) -> int:
    """Return the `TTL` of a key in milliseconds. An error gives the operation's number."""
    try:
        return key_ttl_ms_of(parse_duration(ttl), str(ttl))
    except InvalidRequest as error:
        raise InvalidRequest(f"operation {number}: {error.message}") from None


def _value(text: str, key: str, number: int) -> bytes:
    """Decode the value of a key, which is base64."""
    try:
        value = b64decode(text, validate=True)
    except Base64Error, ValueError:
        raise InvalidRequest(f"operation {number}: Value must be base64") from None
    return _checked_value(value, key)


def _checked_value(value: bytes, key: str) -> bytes:
    """Return the value of a key. Raise TooLarge if it is over the limit."""
    if len(value) > KV_VALUE_BYTES_MAX:
        raise TooLarge(
            f'Value for key "{key[:64]}" is too large ({len(value)} > {KV_VALUE_BYTES_MAX} bytes)'
        )
    return value


def _node_operation(body: NodeOperationBody, datacenter: str) -> NodeOp:
    """Parse an operation on a node.

    With `ID` and without `Node` the id names it: the name stays "".
    """
    row, verb = body["Node"], _verb(CatalogVerb, body["Verb"], "Node")
    index = row.get("ModifyIndex", 0)
    if "ID" in row and "Node" not in row:
        return NodeOp(verb=verb, node=Node(name="", id=row["ID"], address=""), index=index)
    if not row.get("Node"):
        raise _Unfit("Must provide node")
    node = node_row(row, row["Node"], row.get("Address", ""), row.get("Meta", {}), datacenter)
    return NodeOp(verb=verb, node=node, index=index)


def _service_operation(body: ServiceOperationBody) -> ServiceOp:
    """Parse an operation on a service instance."""
    if not body["Node"]:
        raise _Unfit(MISSING_NODE.message)
    row, verb = body["Service"], _verb(CatalogVerb, body["Verb"], "Service")
    name, service_id, index = row.get("Service", ""), row.get("ID", ""), row.get("ModifyIndex", 0)
    if verb in {CatalogVerb.GET, CatalogVerb.DELETE, CatalogVerb.DELETE_CAS}:
        # These operations need only the id.
        row, name = {"ID": service_id}, name or service_id
    if not name:
        raise _Unfit("Must provide service name with ID")
    return ServiceOp(verb=verb, service=service_row(row, name, body["Node"]), index=index)


def _check_operation(body: CheckOperationBody) -> CheckOp:
    """Parse an operation on a check. Its node is named in the check, or else beside it."""
    row, verb = body["Check"], _verb(CatalogVerb, body["Verb"], "Check")
    if not (row.get("Node") or body.get("Node")):
        raise _Unfit(MISSING_NODE.message)
    if not (row.get("Name") or row.get("CheckID") or row.get("ID")):
        raise _Unfit("Must provide a name or a CheckID with a check")
    check = check_row(row, row.get("Name", ""), body.get("Node", ""))
    if verb in {CatalogVerb.SET, CatalogVerb.CAS}:
        check_service_id(check.service_name, check.service_id)
    return CheckOp(verb=verb, check=check, index=row.get("ModifyIndex", 0))


def _verb[Verb: (KVVerb, CatalogVerb)](kind: type[Verb], text: str, what: str) -> Verb:
    """Return the verb; an unknown one is `_Unfit`, not an InvalidRequest, as in Consul."""
    try:
        return kind(text)
    except ValueError:
        raise _Unfit(f"unknown {what} verb {quoted(text)}") from None
