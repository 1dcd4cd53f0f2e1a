"""The response to a transaction, for the handler and the fast path. Pure."""

from collections.abc import Callable, Iterable

from raftreg.core.results import Outcome, TxnItem, TxnResult
from raftreg.schema.catalog.json import Json, check_json, node_json, node_service_json
from raftreg.server.kv.json import kv_json


def result_of(outcome: Outcome) -> TxnResult:
    """Return the result of a transaction. Raise TypeError for that of another command."""
    result = outcome.result
    if not isinstance(result, TxnResult):
        raise TypeError(f"the result of a transaction is {type(result).__name__}")
    return result


def txn_response(
    result: TxnResult, collect: Callable[[Iterable[Json]], Iterable[Json]]
) -> tuple[int, Json]:
    """Return status and body: 200 with results, or 409 with errors.

    Args:
        result: The result.
        collect: `list` for a body that is encoded at once, `iter` for rows on demand.
    """
    errors = [{"OpIndex": index, "What": what} for index, what in result.errors] or None
    rows = collect(map(_item_json, result.results)) if result.ok else None
    return 200 if result.ok else 409, {"Results": rows, "Errors": errors}


def _item_json(item: TxnItem) -> Json:
    """Return the result of one operation. A service without its node's name, as in Consul."""
    if item.kv is not None:
        return {"KV": kv_json(item.kv)}
    if item.node is not None:
        return {"Node": node_json(item.node)}
    if item.service is not None:
        return {"Service": node_service_json(item.service)}
    return {"Check": None if item.check is None else check_json(item.check)}
