"""Validation of intentions and JWT providers.

`raftreg.core.config.entry_rules` calls the `check_…` functions with the name and the body of an
entry that matches its type. They raise `BadEntry` for the first broken rule.
"""

import re
from typing import Final

from raftreg.core.changes import fold
from raftreg.core.config.common_rules import WILDCARD, http_conditions, require
from raftreg.core.config.entries.access import (
    JWTProvider,
    Permission,
    ServiceIntentions,
    SourceIntention,
)
from raftreg.core.results import quoted

_PEER: Final = re.compile(r"[A-Za-z0-9_.-]{0,128}")


def check_intentions(name: str, body: ServiceIntentions, *, peers: bool = True) -> None:
    """Check the body of a service-intentions entry. With `peers`, a source may have a `Peer`."""
    _no_partial_wildcard("Name", name)
    sources = body.get("Sources", [])
    require(sources, "Sources: At least one source is required")
    seen = set()
    for at, source in enumerate(sources):
        named = source.get("Name", "")
        require(named, f"Sources[{at}].Name is required")
        _no_partial_wildcard(f"Sources[{at}].Name", named)
        key = named, fold(source.get("Peer", "")) if peers else ""
        require(key not in seen, f"Sources[{at}] defines {quoted(named)} more than once")
        seen.add(key)
        _peer(f"Sources[{at}]", source, peers=peers)
        _source(f"Sources[{at}]", name, source)


def _no_partial_wildcard(field: str, name: str) -> None:
    """Refuse a name that contains "*" besides other characters."""
    require(
        WILDCARD not in name or name == WILDCARD,
        f"{field}: wildcard character '*' cannot be used with partial values",
    )


def _peer(where: str, source: SourceIntention, *, peers: bool) -> None:
    """Check the datacenter of a source. It need not be joined yet."""
    for field in ("SamenessGroup",) if peers else ("Peer", "SamenessGroup"):
        require(not source.get(field), f"{where}.{field} is not supported: there are no peers")
    require(
        _PEER.fullmatch(source.get("Peer", "")),
        f"{where}.Peer must be the name of a datacenter, or 'local'; leave it out for all of them",
    )


def _source(where: str, destination: str, source: SourceIntention) -> None:
    """Check a source: it has either an action or permissions.

    Args:
        where: Path of the source, for error texts.
        destination: Name of the entry; "*" excludes permissions.
        source: The source.
    """
    action, permissions = source.get("Action", ""), source.get("Permissions", [])
    require(
        action or permissions, f"{where}.Action must be set to 'allow' or 'deny'"
    )  # fmt: skip
    require(
        not (action and permissions),
        f"{where}.Action must be omitted if Permissions are specified",
    )
    require(
        not (permissions and destination == WILDCARD),
        f"{where}.Permissions cannot be specified on intentions with wildcarded destinations",
    )
    for at, permission in enumerate(permissions):
        _permission(f"{where}.Permissions[{at}]", permission)


def _permission(where: str, permission: Permission) -> None:
    """Check a permission: it has an action and at least one condition."""
    require(permission.get("Action"), f"{where}.Action must be set to 'allow' or 'deny'")
    http = permission.get("HTTP", {})
    require(any(http.values()), f"{where}.HTTP is required")
    http_conditions(f"{where}.HTTP: ", http)


def check_jwt_provider(name: str, body: JWTProvider) -> None:
    """Check the body of a jwt-provider entry."""
    del name
    keys = body.get("JSONWebKeySet", {})
    require("Local" in keys or "Remote" in keys, "JSONWebKeySet is required")
    require(
        not ("Local" in keys and "Remote" in keys),
        "JSONWebKeySet: must specify exactly one of Local or Remote JSON Web key set",
    )
    for at, location in enumerate(body.get("Locations", ())):
        require(
            len(location) == 1,
            f"Locations[{at}]: must set exactly one of: Header, QueryParam, Cookie",
        )
