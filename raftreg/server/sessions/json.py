"""JSON objects of sessions."""

from typing import Annotated, Any, Literal, TypedDict

from raftreg.durations import format_duration, parse_duration
from raftreg.errors import InvalidRequest, Rejected
from raftreg.model import SERF_HEALTH, Session, SessionBehavior
from raftreg.schema.fields import DURATION_SCHEMA, Unlisted, documented, name_of, prepared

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


def _as_check(item: object) -> object:
    """Take a string for the `ID` of a check."""
    return {"ID": item} if isinstance(item, str) else item


class SessionBody(TypedDict, total=False):
    """A new session.

    By default it belongs to the server's node, needs its liveness, releases its locks, and has no
    TTL.
    """

    Name: str
    Node: str
    LockDelay: Annotated[Any, documented(**DURATION_SCHEMA)]
    Behavior: Literal["release", "delete"]
    TTL: Annotated[Any, documented(type="string", pattern=r"^[1-9][0-9]s$")]
    Checks: list[str]
    NodeChecks: list[str]
    ServiceChecks: list[Annotated[ServiceCheckJson, prepared(_as_check)]]
    Datacenter: Unlisted[str]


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


def session_of(
    body: SessionBody, *, session_id: str, node: str, ttl_min_s: float = 10.0
) -> Session:
    """Parse the body of a session's creation.

    Args:
        body: The body.
        session_id: Id of the session.
        node: Node of the session if the body names none.
        ttl_min_s: Smallest TTL in seconds.

    Raises:
        InvalidRequest: A field is invalid.
        Rejected: The TTL is out of range.
    """
    ttl = body.get("TTL")
    return Session(
        id=session_id,
        node=body.get("Node", "") or node,
        name=name_of(body.get("Name", ""), "session name"),
        behavior=SessionBehavior(body.get("Behavior", "release")),
        ttl_s=_ttl_s(ttl, ttl_min_s),
        ttl=ttl if isinstance(ttl, str) else "",
        lock_delay_s=_lock_delay_s(body.get("LockDelay")),
        # `Checks` is the older name. An empty list means that there are none.
        node_checks=tuple(body.get("NodeChecks", body.get("Checks", [SERF_HEALTH]))),
        service_checks=tuple(check["ID"] for check in body.get("ServiceChecks", ())),
    )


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


def _lock_delay_s(value: object) -> float:
    """Parse `LockDelay`: a duration as text, nanoseconds, or seconds if the number is small."""
    if type(value) is int and value < LOCK_DELAY_SECONDS_BELOW:
        seconds = float(value)
    else:
        try:
            is_set = value or type(value) is float
            seconds = parse_duration(value) if is_set else LOCK_DELAY_DEFAULT_S
        except InvalidRequest as error:
            raise InvalidRequest(f"Invalid LockDelay: {error.message}") from error
    if seconds < 0:
        raise InvalidRequest("Invalid LockDelay: it must not be negative")
    return min(seconds, LOCK_DELAY_MAX_S)
