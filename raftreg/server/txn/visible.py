"""Permissions of a transaction, which runs without the rows that its caller may not see."""

from msgspec.structs import replace

from raftreg.core import txn
from raftreg.core.access.rights import Resource
from raftreg.core.access.visible import without_headers
from raftreg.core.changes import Changes
from raftreg.core.commands import CatalogVerb, KVOp, KVVerb, NodeOp, Txn
from raftreg.core.kv.key_ranges import prefix_range
from raftreg.core.results import TxnItem, TxnResult
from raftreg.core.state import State
from raftreg.core.txn import Operation
from raftreg.http.access.permissions import Authorization, PermissionDenied
from raftreg.model import Node
from raftreg.server.access.catalog_permissions import (
    CatalogOp,
    CatalogPermissions,
    named_by,
    shows_item,
)

#: A read that fails in every state. It stands in for a read of a missing or hidden row.
_NO_ROW = NodeOp(verb=CatalogVerb.GET, node=Node(name="", address=""))


class OperationsDenied(Exception):
    """Operations lack permissions.

    Attributes:
        errors: Number and error text of each.
    """

    def __init__(self, errors: list[tuple[int, str]]) -> None:
        super().__init__()
        self.errors = tuple(errors)


class VisibleTxn:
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
            OperationsDenied: Permissions are missing.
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
            raise OperationsDenied(errors)

    def command(self) -> Txn:
        """Return the operations that run."""
        return Txn(operations=tuple(self._kept.values()))

    def result(self, access: Authorization, result: TxnResult) -> TxnResult:
        """Return the result of `command` as that of the whole transaction."""
        numbers = list(self._kept)
        errors = tuple(self._error(numbers[at], what) for at, what in result.errors)
        return replace(shown_result(access, result), errors=errors)

    def _error(self, number: int, what: str) -> tuple[int, str]:
        """Return the error of an operation. A stand-in gets that of an empty registry."""
        if self._kept[number] is _NO_ROW and what.endswith("doesn't exist"):
            alone = Txn(operations=(self._operations[number],))
            missing = txn.run(State(), alone, Changes(reversible=True))
            assert isinstance(missing, TxnResult)
            what = missing.errors[0][1]
        return number, what


def shown_result(access: Authorization, result: TxnResult) -> TxnResult:
    """Return a result without the rows that the caller may not see."""
    shown = (item for item in result.results if shows_item(access, item))
    return replace(result, results=tuple(map(_for_guest, shown) if access.is_guest else shown))


def _for_guest(item: TxnItem) -> TxnItem:
    return item if item.check is None else replace(item, check=without_headers(item.check))


def _on_shown_keys(access: Authorization, state: State, part: KVOp) -> Operation | None:
    """Return the operation that runs for one of the request; None if it is left out."""
    if part.verb is KVVerb.GET_TREE:
        whole = (prefix_range(part.key),)
        ranges = tuple(access.key_ranges(state.kv, whole))
        return part if ranges == whole else replace(part, ranges=ranges)
    is_get = part.verb in (KVVerb.GET, KVVerb.GET_OR_EMPTY)
    return None if is_get and not access.shows(Resource.KEY, part.key) else part


def _on_shown_rows(
    access: Authorization, permissions: CatalogPermissions, part: CatalogOp
) -> Operation | None:
    """Do the same for an operation on the catalog."""
    if part.verb is not CatalogVerb.GET or permissions.finds(part):
        return part
    return _NO_ROW if access.shows(*named_by(part)) else None
