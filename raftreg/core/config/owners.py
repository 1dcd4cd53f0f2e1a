"""The owner of a configuration entry: the set of files that `raftreg config write` keeps it in.

The owner is a pair in the entry's `Meta`. It prevents accidents, and is no access control.
"""

from collections.abc import Mapping
from typing import Any, Final

OWNER: Final = "raftreg-owner"


def owner_of(body: Mapping[str, Any] | None) -> str:
    """Return the owner in the body of an entry; "" if it has none, or there is no entry."""
    meta = (body or {}).get("Meta")
    return str(meta.get(OWNER, "")) if isinstance(meta, Mapping) else ""


def with_owner(body: Mapping[str, Any], owner: str) -> dict[str, Any]:
    """Return a body that has this owner; "" removes the owner."""
    if owner == owner_of(body):
        return dict(body)
    rest = {field: value for field, value in body.items() if field != "Meta"}
    meta = {key: value for key, value in body.get("Meta", {}).items() if key != OWNER}
    meta |= {OWNER: owner} if owner else {}
    return rest | {"Meta": meta} if meta else rest
