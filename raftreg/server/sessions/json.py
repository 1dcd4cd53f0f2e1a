"""JSON objects of sessions."""

from typing import Annotated, Literal, TypedDict

from msgspec import Meta as Limit

from raftreg.durations import format_duration, parse_duration
from raftreg.errors import InvalidRequest, Rejected
from raftreg.model import SERF_HEALTH, Session, SessionBehavior
from raftreg.schema.bodies import also_accepts
from raftreg.schema.fields import Duration, Fields, name_of

TTL_MAX_S = 86_400.0
LOCK_DELAY_DEFAULT_S = 15.0
LOCK_DELAY_MAX_S = 60.0
#: A smaller number in `LockDelay` is in seconds, not nanoseconds, as in Consul.
LOCK_DELAY_SECONDS_BELOW = 1000


class ServiceCheckJson(TypedDict):
    """A service check that a session depends on."""

    ID: str
    Namespace: str


class SessionJson(TypedDict):
    """A session; `LockDelay` is in nanoseconds."""

    ID: str
    Name: str
    Node: str
    LockDelay: int
    Behavior: Literal["release", "delete"]
    TTL: str
    NodeChecks: list[str] | None
    ServiceChecks: list[ServiceCheckJson] | None
    CreateIndex: int
    ModifyIndex: int


@also_accepts("Datacenter")
class SessionBody(TypedDict, total=False):
    """A new session.

    By default it belongs to the server's node, needs its liveness, releases its locks, and has no
    TTL.
    """

    Name: str
    Node: str
    LockDelay: Duration
    Behavior: Literal["release", "delete"]
    TTL: Annotated[str, Limit(pattern=r"^[1-9][0-9]s$")]
    Checks: list[str]
    NodeChecks: list[str]
    ServiceChecks: list[ServiceCheckJson]


def session_json(session: Session) -> SessionJson:
    """Return a session."""
    return {
        "ID": session.id,
        "Name": session.name,
        "Node": session.node,
        "LockDelay": round(session.lock_delay_s * 1e9),
        "Behavior": session.behavior.value,
        "TTL": session.ttl,
        "NodeChecks": list(session.node_checks),
        "ServiceChecks": [{"ID": check, "Namespace": ""} for check in session.service_checks]
        or None,
        "CreateIndex": session.create_index,
        "ModifyIndex": session.modify_index,
    }


def session_of(fields: Fields, *, session_id: str, node: str, ttl_min_s: float = 10.0) -> Session:
    """Parse the body of a session's creation.

    Args:
        fields: The body.
        session_id: Id of the session.
        node: Node of the session if the body names none.
        ttl_min_s: Smallest TTL in seconds.

    Raises:
        InvalidRequest: A field is invalid.
        Rejected: The TTL is out of range.
    """
    ttl = fields.get("TTL")
    return Session(
        id=session_id,
        node=fields.text("Node") or node,
        name=name_of(fields.text("Name"), "session name"),
        behavior=_behavior(fields.text("Behavior")),
        ttl_s=_ttl_s(ttl, ttl_min_s),
        ttl=ttl if isinstance(ttl, str) else "",
        lock_delay_s=_lock_delay_s(fields),
        node_checks=_node_checks(fields),
        service_checks=_service_checks(fields),
    )


def _behavior(text: str) -> SessionBehavior:
    """Return what happens to the session's locks at its end. By default they are released."""
    if not text:
        return SessionBehavior.RELEASE
    try:
        return SessionBehavior(text)
    except ValueError:
        raise InvalidRequest(
            f"Invalid Behavior setting {text[:32]!r}: it must be release or delete"
        ) from None


def _ttl_s(ttl: object, min_s: float) -> float:
    """Parse the TTL into seconds; 0 without one."""
    if ttl is None or ttl == "":
        return 0.0
    try:
        seconds = parse_duration(ttl)
    except InvalidRequest as error:
        raise InvalidRequest(f"Session TTL {ttl!r} invalid: {error.message}") from error
    if seconds and not min_s <= seconds <= TTL_MAX_S:
        bounds = f"[{format_duration(min_s)}={format_duration(TTL_MAX_S)}]"
        raise Rejected(f"Invalid Session TTL '{round(seconds * 1e9)}', must be between {bounds}")
    return seconds


def _lock_delay_s(fields: Fields) -> float:
    """Parse `LockDelay`: a duration as text, nanoseconds, or seconds if the number is small."""
    value = fields.get("LockDelay")
    if isinstance(value, int) and not isinstance(value, bool) and value < LOCK_DELAY_SECONDS_BELOW:
        seconds = float(value)
    else:
        seconds = fields.duration_s("LockDelay", default=LOCK_DELAY_DEFAULT_S)
    if seconds < 0:
        raise InvalidRequest("Invalid LockDelay: it must not be negative")
    return min(seconds, LOCK_DELAY_MAX_S)


def _node_checks(fields: Fields) -> tuple[str, ...]:
    """Return `NodeChecks` or the older `Checks`, even if empty; `serfHealth` without both."""
    if "NodeChecks" in fields:
        return fields.texts("NodeChecks")
    if "Checks" in fields:
        return fields.texts("Checks")
    return (SERF_HEALTH,)


def _service_checks(fields: Fields) -> tuple[str, ...]:
    """Return the ids in `ServiceChecks`, which holds objects with an `ID`, or strings."""
    return tuple(
        item if isinstance(item, str) else Fields(item, "ServiceChecks").text("ID")
        for item in fields.items("ServiceChecks")
    )
