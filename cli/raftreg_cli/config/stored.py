"""Reads the entries of a cluster in the form in which files declare them."""

from collections.abc import Collection, Mapping
from typing import Any, Final

import msgspec

from raftreg.client.http import FILTERED_HEADER
from raftreg.client.options import flag, segment
from raftreg.core.config.entry_table import Key
from raftreg.core.config.owners import owner_of, with_owner
from raftreg.errors import Forbidden
from raftreg_cli.call import Call

type Json = dict[str, Any]

#: Fields that the server adds: to each entry, to defaults while they are empty, and to sources.
_ADDED: Final = frozenset({"Kind", "Name", "CreateIndex", "ModifyIndex", "Rollout"})
_ADDED_EMPTY: Final = ("TransparentProxy", "MeshGateway", "Expose")
_ADDED_TO_SOURCES: Final = ("Type", "Precedence", "Legacy")


class Stored(msgspec.Struct, frozen=True):
    """An entry of the cluster.

    Attributes:
        body: See `plain`.
        index: Its ModifyIndex.
        rollout: A sentence about the rollout that holds it; "" if none does.
    """

    body: Json
    owner: str
    index: int
    rollout: str


class Present(msgspec.Struct, frozen=True):
    """Entries of the cluster.

    Attributes:
        hidden: Kinds of which the token may not read all entries.
        index: Index of the newest change that the reads have seen.
    """

    entries: dict[Key, Stored]
    hidden: set[str]
    index: int


def plain(entry: Mapping[str, Any]) -> Json:
    """Return the fields of an entry without its owner, and without those that the server adds."""
    body = {
        field: value
        for field, value in entry.items()
        if field not in _ADDED and (value or field not in _ADDED_EMPTY)
    }
    if isinstance(sources := body.get("Sources"), list):
        body["Sources"] = [
            {
                field: value
                for field, value in each.items()
                if not field.startswith(_ADDED_TO_SOURCES)
            }
            for each in sources
        ]
    return with_owner(body, "")


async def read_present(call: Call, wanted: Collection[Key], *, declared: bool = True) -> Present:
    """Read entries; the name "" stands for all entries of a kind.

    If `declared`, they lack the fields that rollouts have written.

    Raises:
        Forbidden: The token is not valid, or may read none of them.
    """
    entries: dict[Key, Stored] = {}
    hidden: set[str] = set()
    refusals: list[Forbidden] = []

    async def read(kind: str, name: str) -> int:
        path = f"/v1/config/{kind}/{segment(name)}".removesuffix("/")
        try:
            response = await call.client.request(
                "GET", path, params={"declared": flag(declared)}, accept=(200, 404)
            )
        except Forbidden as error:
            refusals.append(error)
            hidden.add(kind)
            return 0
        if FILTERED_HEADER in response.headers:
            hidden.add(kind)
        rows = [] if response.status == 404 else [response.json()] if name else response.json()
        for row in rows:
            held = row.get("Rollout", "")
            entries[kind, row["Name"]] = Stored(plain(row), owner_of(row), row["ModifyIndex"], held)
        return response.index

    indexes = [await read(*key) for key in wanted]
    if len(refusals) == len(wanted) > 1:
        raise refusals[0]
    return Present(entries, hidden, max(indexes, default=0))


async def cluster_id(call: Call) -> str:
    """Return the id of the cluster; "" if its servers are too old to say."""
    response = await call.client.request("GET", "/v1/status/cluster", accept=(200, 404))
    return str(response.json()) if response.status == 200 else ""
