"""Intentions of west that name datacenters, with the callers that every proxy must admit."""

from typing import Any

#: Services with their datacenter.
CALLERS = [(name, place) for name in ("admin", "web") for place in ("local", "east")]


def source(name: str, peer: str, action: str) -> dict[str, Any]:
    """Return a source of an entry."""
    return {"Name": name, "Action": action, **({"Peer": peer} if peer else {})}


_CLOSED = source("*", "", "deny")
#: Sources of the called service, and the allowed ones of `CALLERS`. Neighbours differ in these.
CASES: list[tuple[list[dict[str, Any]], set[str]]] = [
    ([_CLOSED, source("admin", "", "allow")], {"admin@local", "admin@east"}),
    ([_CLOSED, source("admin", "local", "allow")], {"admin@local"}),
    ([_CLOSED, source("ADMIN", "East", "allow")], {"admin@east"}),
    ([_CLOSED, source("web", "west", "allow"), source("admin", "north", "allow")], {"web@local"}),
    ([_CLOSED, source("Admin", "", "allow"), source("admin", "east", "deny")], {"admin@local"}),
    ([source("*", "east", "deny")], {"admin@local", "web@local"}),
    ([_CLOSED, source("*", "east", "allow"), source("web", "", "deny")], {"admin@east"}),
    ([_CLOSED, source("web", "local", "deny"), source("web", "west", "allow")], {"web@local"}),
    (
        [source("*", "east", "deny"), source("web", "", "allow")],
        {"admin@local", "web@local", "web@east"},
    ),
]
