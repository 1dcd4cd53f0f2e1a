"""Intentions: rules that allow or deny calls between services.

They are stored as sources of service-intentions entries, one for each source, `Peer` and
destination. The matching intention with the highest precedence decides. Without one, calls are
allowed, as in Consul without ACLs (https://developer.hashicorp.com/consul/docs/connect/intentions).

=============  =======  ==========
destination    source   precedence
=============  =======  ==========
exact          exact    9
exact          `*`      8
`*`            exact    6
`*`            `*`      5
=============  =======  ==========

`Peer` limits an intention to the callers of one datacenter. At the same precedence, the name of a
datacenter comes first, then `local`, then the intention without `Peer`.
"""

import re
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Sequence
from operator import itemgetter
from typing import Any

import msgspec
from msgspec.structs import replace

from raftreg.core.changes import fold
from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.core.config.entries.access import Permission, ServiceIntentions, SourceIntention
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.config.source_index import Sources, with_sources
from raftreg.core.datacenters.directory import ENTRY, LOCAL
from raftreg.model import ConfigEntry

WILDCARD = "*"
_WITH_PEER = re.compile(r"peer:([^/]*)/(.*)", re.DOTALL)
_LEGACY = ("LegacyID", "LegacyMeta", "LegacyCreateTime", "LegacyUpdateTime")


class Intention(msgspec.Struct, frozen=True, kw_only=True):
    """An intention.

    Attributes:
        peer: Datacenter of the source in lower case, or `LOCAL`; "" for all datacenters.
        id: Id from the older API; "" if the intention was written as an entry.
        action: "allow" or "deny"; "" if `permissions` decide for each request.
        precedence: See the table above.
        created, updated: ISO 8601; "" if the intention was written as an entry.
    """

    source: str
    destination: str
    peer: str = ""
    action: str = ""
    permissions: tuple[Permission, ...] = ()
    id: str = ""
    description: str = ""
    meta: dict[str, str] = {}
    precedence: int = 0
    created: str = ""
    updated: str = ""
    create_index: int = 0
    modify_index: int = 0

    @property
    def caller(self) -> str:
        """The source with its datacenter, as commands and routes take it."""
        return caller_text(self.source, self.peer)


def caller_text(source: str, peer: str) -> str:
    """Return `peer:PEER/SOURCE`, as Consul spells it, or only the source if `peer` is empty."""
    return f"peer:{peer}/{source}" if peer else source


def split_caller(text: str) -> tuple[str, str]:
    """Return the source and the peer of `caller_text`; the peer in lower case."""
    found = _WITH_PEER.match(text)
    return (text, "") if found is None else (found[2], fold(found[1]))


def peer_of(source: SourceIntention) -> str:
    """Return the `Peer` of a source in lower case; "" if it covers all datacenters."""
    return fold(source.get("Peer", ""))


def localised(table: ConfigTable, peer: str) -> str:
    """Return `LOCAL` for the public name of this datacenter, and any other `peer` unchanged."""
    directory = table.get(ENTRY)
    return LOCAL if peer and directory and directory.body.get("name") == peer else peer


def without_peers(found: Iterable[Intention]) -> list[Intention]:
    """Return intentions that are safe for a reader that ignores `peer`, in the same order.

    An intention with a peer is left out if it allows all calls, and denies all calls otherwise.
    """
    return [
        replace(each, action="deny", permissions=()) if each.peer else each
        for each in found
        if not (each.peer and each.action == "allow")
    ]


def precedence(source: str, destination: str) -> int:
    """Return the precedence of an intention. The highest one decides."""
    if destination != WILDCARD:
        return 8 if source == WILDCARD else 9
    return 5 if source == WILDCARD else 6


def normalised(
    entry: ConfigEntry, *, keeps_ids: bool = False, behind: Sequence[Any] = ()
) -> ConfigEntry:
    """Return an intentions entry as it is stored: sources sorted, with type and precedence.

    Args:
        entry: The entry. If its sources are malformed, it is returned unchanged.
        keeps_ids: Keep the `Legacy…` fields (id, times). Only the API by id and a restored version
            set them; they are dropped from entries of clients.
        behind: Normalised sources, to which those of the entry are added.
    """
    given = entry.body.get("Sources")
    if not isinstance(given, list) or not all(isinstance(source, dict) for source in given):
        return entry
    dropped = {"Precedence", "Type"} | (set() if keeps_ids else set(_LEGACY))
    sources = list(behind)
    wildcards = bisect_left(sources, True, key=lambda source: source["Name"] == WILDCARD)
    for raw in given:
        source = {name: value for name, value in raw.items() if name not in dropped}
        source["Type"] = "consul"
        source["Precedence"] = precedence(str(source.get("Name")), entry.name)
        sources.append(source)
    sources[wildcards:] = sorted(sources[wildcards:], key=itemgetter("Precedence"), reverse=True)
    return with_sources(entry, sources)


def needs_http(table: ConfigTable, service: str) -> bool:
    """Return True if an intention of this destination has conditions on requests."""
    names = table.spellings(SERVICE_INTENTIONS, service) if table.folds else [service]
    active = (name for name in names if table.body(SERVICE_INTENTIONS, name) is not None)
    return table.sources.has_permissions(next(active, service))


def needs_token(table: ConfigTable, service: str) -> bool:
    """Return True if the intentions of a service, in any letter case, require a JWT."""
    names = table.spellings(SERVICE_INTENTIONS, service)
    return any((table.body(SERVICE_INTENTIONS, name) or {}).get("JWT") for name in names)


def of_destination(table: ConfigTable, destination: str) -> list[Intention]:
    """Return the intentions with exactly this destination, by precedence."""
    body: ServiceIntentions | None = table.body(SERVICE_INTENTIONS, destination)
    if body is None:
        return []
    entry = table[SERVICE_INTENTIONS, destination]
    return [_intention(entry, body, source) for source in body.get("Sources", ())]


def all_intentions(table: ConfigTable) -> list[Intention]:
    """Return all intentions, by precedence, destination and source."""
    found = [
        intention
        for name in table.names(SERVICE_INTENTIONS)
        for intention in of_destination(table, name)
    ]
    return _sorted(found)


def by_id(table: ConfigTable, intention_id: str) -> Intention | None:
    """Return the intention with this id; None if there is none."""
    return next(iter(_sorted(_built(table, table.sources.with_id(intention_id)))), None)


def exact(table: ConfigTable, source: str, destination: str, peer: str = "") -> Intention | None:
    """Return the intention with exactly these three names; None if there is none."""
    found = _built(table, table.sources.named(source), (destination,))
    return next((each for each in found if (each.source, each.peer) == (source, peer)), None)


def spelled(table: ConfigTable, source: str, destination: str, peer: str = "") -> tuple[str, str]:
    """Return source and destination as their intention spells them; unchanged if there is none.

    A pair of services has one intention for each peer, whatever the letter case of their names.
    """
    known = table.spelling(SERVICE_INTENTIONS, destination)
    found = _sorted(_built(table, table.sources.named(source), (known,)))
    return next((each.source for each in found if each.peer == peer), source), known


def matching_destination(table: ConfigTable, service: str) -> list[Intention]:
    """Return the intentions for calls to a service in any letter case, by precedence."""
    names = _destinations(table, service)
    return _sorted(intention for name in names for intention in of_destination(table, name))


def matching_source(table: ConfigTable, service: str) -> list[Intention]:
    """Return the intentions for calls from a service in any letter case, by precedence."""
    return _covering(table, service, None)


def for_datacenter(table: ConfigTable, found: Iterable[Intention], peer: str) -> list[Intention]:
    """Return the intentions that cover the callers of a datacenter, in the same order."""
    covering = ("", localised(table, peer))
    return [each for each in found if localised(table, each.peer) in covering]


def deciding(
    table: ConfigTable, source: str, destination: str, peer: str = LOCAL
) -> Intention | None:
    """Return the intention that decides calls from a source in a datacenter; None if none does."""
    found = _covering(table, source, _destinations(table, destination))
    return next(iter(for_datacenter(table, found, peer)), None)


def _destinations(table: ConfigTable, service: str) -> Collection[str]:
    """Return the names of the entries that may apply to calls to a service."""
    return dict.fromkeys([*table.spellings(SERVICE_INTENTIONS, service), WILDCARD])


def _covering(
    table: ConfigTable, source: str, destinations: Collection[str] | None
) -> list[Intention]:
    """Return the intentions for calls from a service, by precedence; see `_built`."""
    found = (table.sources.named(name) for name in dict.fromkeys((source, WILDCARD)))
    return _sorted(each for sources in found for each in _built(table, sources, destinations))


def _built(
    table: ConfigTable, sources: Sources, destinations: Iterable[str] | None = None
) -> Iterator[Intention]:
    """Iterate over the intentions of sources with these destinations; None: with any."""
    for name in sources if destinations is None else destinations:
        for source in sources.get(name, ()):
            yield _intention(
                table[SERVICE_INTENTIONS, name], table.body(SERVICE_INTENTIONS, name), source
            )


def is_allowed(intention: Intention | None) -> bool:
    """Return True if a connection may be opened, regardless of its requests.

    If permissions decide for each request, the result is False, as in Consul: names alone do not
    tell.
    """
    return intention is None or intention.action == "allow"


def rank(intention: Intention) -> tuple[int, bool, bool]:
    """Return the sort key that puts the deciding intention first."""
    return -intention.precedence, not intention.peer, intention.peer == LOCAL


def _sorted(found: Iterable[Intention]) -> list[Intention]:
    return sorted(found, key=lambda each: (*rank(each), each.destination, each.source, each.peer))


def _intention(entry: ConfigEntry, body: ServiceIntentions, source: SourceIntention) -> Intention:
    """Return the intention that a source of an entry stands for.

    An intention that was written by id has metadata of its own; others have those of the entry.
    """
    own_id = source.get("LegacyID", "")
    meta: Any = source.get("LegacyMeta") if own_id else body.get("Meta")
    return Intention(
        id=own_id,
        source=source.get("Name", ""),
        destination=entry.name,
        peer=peer_of(source),
        action=source.get("Action", ""),
        permissions=tuple(source.get("Permissions", ())),
        description=source.get("Description", ""),
        meta=meta or {},
        precedence=precedence(source.get("Name", ""), entry.name),
        created=source.get("LegacyCreateTime", ""),
        updated=source.get("LegacyUpdateTime", ""),
        create_index=entry.create_index,
        modify_index=entry.modify_index,
    )
