"""JSON objects of sessions."""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict

from msgspec import Meta as Limit

from raftreg.model import Session
from raftreg.schema.fields import Duration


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
