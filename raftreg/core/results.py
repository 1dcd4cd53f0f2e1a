"""Results of `apply`, and their encoding.

Servers store results with request ids, so that a repeated request gets its first result.
"""

import msgspec

from raftreg.decoding import MsgpackDecoder
from raftreg.model import Check, KVEntry, Node, ServiceInstance


class Refused(msgspec.Struct, frozen=True, tag="refused"):
    """The rules forbid the command; it changed nothing.

    Attributes:
        code: Short name of the rule, for programs.
        message: Error text, worded like Consul's.
        http_status: Status of the HTTP response.
    """

    code: str
    message: str
    http_status: int = 500


class TxnItem(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A row in the response to a transaction. Exactly one field is set."""

    kv: KVEntry | None = None
    node: Node | None = None
    service: ServiceInstance | None = None
    check: Check | None = None


class TxnResult(msgspec.Struct, frozen=True, tag="txn"):
    """Result of a transaction.

    Attributes:
        ok: The transaction took effect.
        results: Rows in the order of the operations; only reads include values. Empty if not `ok`.
        errors: (position of the operation, error text) of each failed operation; empty if `ok`.
    """

    ok: bool
    results: tuple[TxnItem, ...] = ()
    errors: tuple[tuple[int, str], ...] = ()


Result = bool | str | TxnResult | Refused


class Outcome(msgspec.Struct, frozen=True, tag="outcome"):
    """A command's result with its registry index.

    Both are remembered together: a client that repeats a request gets the index of its only effect.
    """

    index: int
    result: Result


_encoder = msgspec.msgpack.Encoder()
_decoder: MsgpackDecoder[Outcome] = MsgpackDecoder(Outcome)
_QUOTED_CHARS_MAX = 256


def encode_outcome(outcome: Outcome) -> bytes:
    """Encode an outcome as msgpack."""
    return _encoder.encode(outcome)


def decode_outcome(data: bytes) -> Outcome:
    """Decode the result of `encode_outcome`.

    Raises:
        msgspec.DecodeError: The bytes are no outcome.
    """
    return _decoder.decode(data)


def quoted(text: str) -> str:
    """Quote a name for messages: in double quotes, escaped, and cut if it is very long."""
    if len(text) > _QUOTED_CHARS_MAX:
        text = text[:_QUOTED_CHARS_MAX] + "…"
    return msgspec.json.encode(text).decode()
