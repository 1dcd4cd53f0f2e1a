"""Required fields and types of each message between servers.

The decoder accepts any plain values. This check is needed because PySyncObj already acts on the
first fields of a message before it reads the others.
"""

import hashlib
import sys
from collections.abc import Mapping
from typing import Annotated, Any, Final

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType

from raftreg.raft.errors import ProtocolViolation

#: msgpack has no integers above 64 bits.
_Number = Annotated[int, Meta(ge=0)]
_FLOAT_MAX: Final = sys.float_info.max


class _Times(Struct, array_like=True):
    """The field that `contacts.py` describes. Later versions may add items."""

    theirs: Annotated[float, Meta(ge=-_FLOAT_MAX, le=_FLOAT_MAX)]
    ours: Annotated[float, Meta(le=_FLOAT_MAX)]
    sync_s: Annotated[float, Meta(ge=0, le=_FLOAT_MAX)]


class _Message(Struct, kw_only=True):
    """Any message. Those of the Raft node have `times`."""

    times: _Times | UnsetType = UNSET


class _Typed(Struct):
    type: str


def _shape(fields: Mapping[str, Any]) -> type[Struct]:
    """Return the type of a message with these required fields."""
    names = {f"field_{at}": name for at, name in enumerate(fields)}  # "from" is a keyword
    return msgspec.defstruct(
        "Message", zip(names, fields.values(), strict=True), bases=(_Message,), rename=names
    )


_TERM: Final = {"term": _Number}
_HEAD: Final = {**_TERM, "commit_index": _Number, "time_ms": _Number}
_LOG_END: Final = {**_TERM, "last_log_index": _Number, "last_log_term": _Number}
_APPEND: Final = _shape(
    {
        **_HEAD,
        "prevLogIdx": _Number | None,
        "prevLogTerm": _Number | None,
        "entries": list[tuple[bytes, _Number, _Number]],
    }
)
#: The next part of a snapshot: data, first, last, name. None: there is none to send now.
_SNAPSHOT: Final = _shape({**_HEAD, "serialized": tuple[bytes, bool, bool, str] | None})
_ANSWER: Final = _shape({"id": _Number, "payload": bytes})
_REFUSAL: Final = _shape({"id": _Number, "code": str, "error": str})
_SHAPES: Final = {
    "next_node_idx": _shape({**_TERM, "next_node_idx": _Number, "reset": bool, "success": bool}),
    "request_vote": _shape(_LOG_END),
    "response_vote": _shape(_TERM),
    "apply_command": _shape({"command": bytes}),
    "timeout_now": _shape(_TERM),
    "stale_term": _shape(_TERM),
    "stalled": _shape(_TERM),
    "pre_vote": _shape({**_LOG_END, "round": _Number}),
    "pre_vote_reply": _shape({**_TERM, "round": _Number, "granted": bool}),
    "read_ping": _shape({**_TERM, "sequence": _Number}),
    "read_echo": _shape({**_TERM, "sequence": _Number}),
    "read_request": _shape({"id": _Number}),
    "read_reply": _shape({"id": _Number, "index": _Number | None}),
    "relayed": _shape({"from": str, "to": str, "run": str, "to_run": str, "message": _Typed}),
    "question": _shape({"id": _Number, "channel": str, "payload": bytes}),
}


def first_request_id(incarnation: str) -> int:
    """Return where the request ids of one run of a server begin.

    A late reply to an earlier run must match no request of this one.
    """
    return int.from_bytes(hashlib.sha256(incarnation.encode()).digest()[:7])


def _shape_of(message: Mapping[str, Any]) -> type[Struct]:
    kind = message["type"]
    if kind == "append_entries":
        return _APPEND if "prevLogIdx" in message else _SNAPSHOT
    if kind == "answer":
        return _ANSWER if "payload" in message else _REFUSAL
    return _SHAPES.get(kind, _Message)


def check_fields(sender: str, message: Mapping[str, Any]) -> None:
    """Check the fields of a message. Unknown fields and unknown message types are accepted.

    Raises:
        ProtocolViolation: A field is missing or has a wrong type.
    """
    try:
        # Without `builtin_types`, text in base64 would pass for bytes.
        msgspec.convert(message, _shape_of(message), builtin_types=(bytes,))
    except msgspec.ValidationError as error:
        raise ProtocolViolation(f"{message['type']} of {sender}: {error}") from None
