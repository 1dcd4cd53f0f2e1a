"""Results of commands as the table of applied requests keeps them (`raftreg.raft.dedup`). Pure."""

from typing import Final

import msgspec

from raftreg.core.results import Outcome, Refused, TxnItem, TxnResult, encode_outcome
from raftreg.errors import UnknownOutcome
from raftreg.raft.dedup import Forgotten

#: Field names, indexes and the session of an encoded key.
_KEY_ROW_BYTES: Final = 192
#: An encoded outcome without rows and texts.
_PLAIN_BYTES: Final = 96


def result_bytes(outcome: Outcome) -> int:
    """Return an upper bound for the size of an encoded outcome, without copying values of keys."""
    result = outcome.result
    if isinstance(result, bool):
        return _PLAIN_BYTES
    if isinstance(result, TxnResult) and result.results:
        return _PLAIN_BYTES + sum(map(_item_bytes, result.results))
    return len(encode_outcome(outcome))


def _item_bytes(item: TxnItem) -> int:
    if item.kv is None:
        return len(msgspec.msgpack.encode(item))
    return _KEY_ROW_BYTES + len(item.kv.key.encode()) + len(item.kv.value)


def encode_result(result: Outcome | Forgotten) -> bytes:
    """Encode a result for a snapshot.

    A forgotten one becomes a refusal with the code of `UnknownOutcome`.
    """
    if isinstance(result, Forgotten):
        result = Outcome(0, Refused(UnknownOutcome.code, result.reason))
    return encode_outcome(result)
