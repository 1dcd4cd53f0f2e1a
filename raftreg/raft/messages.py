"""Required fields and types of each message between servers.

The decoder accepts any plain values. This check is needed because PySyncObj already acts on the
first fields of a message before it reads the others.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Mapping
from typing import Any

from raftreg.raft.errors import ProtocolViolation

Check = Callable[[Any], bool]

_U64_END = 1 << 64


def _number(value: Any) -> bool:
    return type(value) is int and 0 <= value < _U64_END


def _maybe_number(value: Any) -> bool:
    return value is None or _number(value)


def _flag(value: Any) -> bool:
    return type(value) is bool


def _bytes(value: Any) -> bool:
    return type(value) is bytes


def _text(value: Any) -> bool:
    return type(value) is str


def _message(value: Any) -> bool:
    return type(value) is dict and _text(value.get("type"))


def _entries(value: Any) -> bool:
    return type(value) is list and all(map(_entry, value))


def _entry(value: Any) -> bool:
    if type(value) not in (list, tuple) or len(value) != 3:
        return False
    command, index, term = value
    return type(command) is bytes and _number(index) and _number(term)


def _snapshot_part(value: Any) -> bool:
    """Return True for the next part of a snapshot, and for None: there is none to send now."""
    if value is None:
        return True
    if type(value) is not list or len(value) != 4:
        return False
    part, first, last, name = value
    return _bytes(part) and _flag(first) and _flag(last) and _text(name)


def _times(value: Any) -> bool:
    """Return True for the field that `contacts.py` describes."""
    try:
        theirs, ours, sync_s = value[:3]
        return bool(math.isfinite(theirs) and ours < math.inf and 0 <= sync_s < math.inf)
    except (TypeError, KeyError, ValueError):
        return False


_HEAD: Mapping[str, Check] = {"term": _number, "commit_index": _number}
_APPEND: Mapping[str, Check] = {
    **_HEAD,
    "prevLogIdx": _maybe_number,
    "prevLogTerm": _maybe_number,
    "entries": _entries,
}
_SNAPSHOT: Mapping[str, Check] = {**_HEAD, "serialized": _snapshot_part}
_LOG_END: Mapping[str, Check] = {
    "term": _number,
    "last_log_index": _number,
    "last_log_term": _number,
}
_FIELDS: Mapping[str, Mapping[str, Check]] = {
    "next_node_idx": {
        "term": _number,
        "next_node_idx": _number,
        "reset": _flag,
        "success": _flag,
    },
    "request_vote": _LOG_END,
    "response_vote": {"term": _number},
    "apply_command": {"command": _bytes},
    "timeout_now": {"term": _number},
    "stale_term": {"term": _number},
    "stalled": {"term": _number},
    "pre_vote": {**_LOG_END, "round": _number},
    "pre_vote_reply": {"term": _number, "round": _number, "granted": _flag},
    "read_ping": {"term": _number, "sequence": _number},
    "read_echo": {"term": _number, "sequence": _number},
    "read_request": {"id": _number},
    "read_reply": {"id": _number, "index": _maybe_number},
    "relayed": {"from": _text, "to": _text, "run": _text, "to_run": _text, "message": _message},
    "question": {"id": _number, "channel": _text, "payload": _bytes},
}
_ANSWER: Mapping[str, Check] = {"id": _number, "payload": _bytes}
_REFUSAL: Mapping[str, Check] = {"id": _number, "code": _text, "error": _text}
#: Fields that servers before version 0.4 do not send.
_OPTIONAL: Mapping[str, Check] = {"times": _times, "time_ms": _number}


def first_request_id(incarnation: str) -> int:
    """Return where the request ids of one run of a server begin.

    A late reply to an earlier run must match no request of this one.
    """
    return int.from_bytes(hashlib.sha256(incarnation.encode()).digest()[:7])


def _fields_of(message: Mapping[str, Any]) -> Mapping[str, Check]:
    """Return the checks for a message by its type; empty for an unknown type."""
    kind = message["type"]
    if kind == "append_entries":
        return _APPEND if "prevLogIdx" in message else _SNAPSHOT
    if kind == "answer":
        return _ANSWER if "payload" in message else _REFUSAL
    return _FIELDS.get(kind, {})


def check_fields(sender: str, message: Mapping[str, Any]) -> None:
    """Check the fields of a message. Unknown fields and unknown message types are accepted.

    Raises:
        ProtocolViolation: A field is missing or has a wrong type.
    """
    for field, is_good in _fields_of(message).items():
        if field not in message or not is_good(message[field]):
            raise ProtocolViolation(
                f"{message['type']} of {sender}: field {field!r} is missing or has a wrong type"
            )
    for field, is_good in _OPTIONAL.items():
        if field in message and not is_good(message[field]):
            raise ProtocolViolation(f"{message['type']} of {sender}: field {field!r} is invalid")
