"""Writes of keys: their operations, permissions and responses, for handlers and the fast path."""

from collections.abc import Iterable
from typing import Final

from raftreg.core.commands import KVOp, KVVerb
from raftreg.core.kv.reserved_keys import check_not_reserved
from raftreg.core.results import Outcome
from raftreg.core.sessions import permits
from raftreg.core.state import State
from raftreg.durations import parse_duration
from raftreg.errors import InvalidRequest, TooLarge
from raftreg.http.access.permissions import Authorization
from raftreg.http.params import Query, parse_uint
from raftreg.http.reply import FALSE, TRUE
from raftreg.model import KV_KEY_BYTES_MAX
from raftreg.schema.fields import key_ttl_ms_of
from raftreg.server.access.key_permissions import require_key
from raftreg.server.writes import write_head

#: Pause before the refusal of a delayed permit: Consul's Go client retries without one.
DELAYED_PERMIT_PAUSE_S: Final = 1.0

#: The parameters of a PUT that exclude each other, with their verbs.
_CONDITIONS: Final = {"cas": KVVerb.CAS, "acquire": KVVerb.LOCK, "release": KVVerb.UNLOCK}


def check_put(access: Authorization, key: str, params: Query) -> None:
    """Check a PUT as far as possible before its body is read.

    Raises:
        InvalidRequest, PermissionDenied, TooLarge: The request is refused.
    """
    check_key(key)
    require_key(access, KVVerb.SET, key)
    check_not_reserved(key)
    _check_conflicts(params, _CONDITIONS)


def put_operation(key: str, params: Query, value: bytes) -> KVOp:
    """Return the operation of a PUT that has passed `check_put`.

    Raises:
        InvalidRequest: A parameter is invalid, or a renewal has a body.
    """
    if not params:
        return KVOp(verb=KVVerb.SET, key=key, value=value)
    if "renew" in params:
        return _renewal(key, params, value)
    flags, ttl_ms = _number(params, "flags"), _ttl_ms(params)
    verb, session = KVVerb.SET, ""
    for name in params:
        if name in _CONDITIONS:
            verb, session = _CONDITIONS[name], "" if name == "cas" else params[name]
    index = _number(params, "cas")
    return KVOp(
        verb=verb, key=key, value=value, flags=flags, index=index, session=session, ttl_ms=ttl_ms
    )


def delete_operation(access: Authorization, key: str, params: Query) -> KVOp:
    """Check a DELETE, and return its operation. See `check_put` for the errors."""
    _check_conflicts(params, ("recurse", "cas"))
    verb = KVVerb.DELETE_CAS if "cas" in params else KVVerb.DELETE
    if "recurse" in params:
        verb = KVVerb.DELETE_TREE
    require_key(access, verb, key)
    check_not_reserved(key)
    if key or verb is not KVVerb.DELETE_TREE:
        check_key(key)
    return KVOp(verb=verb, key=key, index=_number(params, "cas"))


def pause_s(state: State, operation: KVOp, outcome: Outcome) -> float:
    """Return how long the response to a write has to wait; 0 for nearly all."""
    is_delayed = outcome.result is False and permits.takes_delayed(state, operation)
    return DELAYED_PERMIT_PAUSE_S if is_delayed else 0.0


def write_response(operation: KVOp, outcome: Outcome) -> tuple[bytes, bytes]:
    """Return the body and the header lines of the response to a write.

    A renewal has no index header, since it does not change the key's ModifyIndex.
    """
    body = TRUE if outcome.result is True else FALSE
    return body, b"" if operation.verb is KVVerb.RENEW else write_head(outcome)


def check_key(key: str) -> None:
    """Refuse an empty key (InvalidRequest) or one that is too long (TooLarge).

    A UTF-8 character has at most 4 bytes, so few keys are encoded.
    """
    if not key:
        raise InvalidRequest("Missing key name")
    if len(key) * 4 > KV_KEY_BYTES_MAX and len(key.encode()) > KV_KEY_BYTES_MAX:
        raise TooLarge(f"Key name too long, max size: {KV_KEY_BYTES_MAX} bytes.")


def _renewal(key: str, params: Query, value: bytes) -> KVOp:
    """Return the operation of a PUT with `?renew`.

    Raises:
        InvalidRequest: The request has a body or options that a renewal can't have.
    """
    _check_conflicts(params, ("renew", "acquire", "release", "flags"))
    if value:
        raise InvalidRequest("?renew keeps the value of the key: send no body")
    index = _number(params, "cas")
    if "cas" in params and not index:
        raise InvalidRequest("?renew with ?cas=0: a missing key can't be renewed")
    return KVOp(verb=KVVerb.RENEW, key=key, index=index, ttl_ms=_ttl_ms(params))


def _ttl_ms(params: Query) -> int:
    """Parse `?ttl` into milliseconds; 0 without it."""
    if "ttl" not in params:
        return 0
    return key_ttl_ms_of(parse_duration(params["ttl"]), params["ttl"])


def _number(params: Query, name: str) -> int:
    """Return an unsigned number in the query string; 0 without it."""
    if name not in params:
        return 0
    text = params[name]
    return parse_uint(text, f"Invalid {name} value {text[:32]!r}: it must be an unsigned number")


def _check_conflicts(params: Query, names: Iterable[str]) -> None:
    """Refuse a request that has more than one of these parameters."""
    if len(params) > 1 and len(given := [name for name in names if name in params]) > 1:
        raise InvalidRequest(f"Conflicting flags: {', '.join(given)}")
