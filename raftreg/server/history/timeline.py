"""The timeline: the records that a filter selects and that a caller may see, in their order."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import reduce
from operator import attrgetter, or_
from typing import Final

from msgspec.structs import replace

from raftreg.core.access.rights import Level, Resource
from raftreg.core.changes import Cause, fold
from raftreg.core.config.common_rules import WILDCARD
from raftreg.core.history.records import PARTS, Part, Place, Record
from raftreg.core.kv.key_ranges import KeyRange, key_range, prefix_range
from raftreg.http.access.permissions import Authorization
from raftreg.server.access.permissions import shows_entry
from raftreg.server.history.actor_filter import ActorFilter
from raftreg.server.history.folder import Folder
from raftreg.server.history.table import Table, Where, between, of_keys, of_nodes, of_service

#: Records that a step returns from a file, and that it reads there in their order.
STEP_RECORDS: Final = 256
WINDOW_RECORDS: Final = 16_384
_RANGES_MAX: Final = 64


@dataclass(frozen=True, kw_only=True)
class Filter:
    """Conditions on records; "" is no condition. A restore concerns every service, node and key.

    Attributes:
        service, node: Names in lower case.
        hosts: Nodes whose own changes count for the service.
        prefix: Prefix of keys; None is no condition.
        readable: The keys that the caller may read. SQL skips the others much faster.
    """

    service: str = ""
    hosts: frozenset[str] = frozenset()
    node: str = ""
    key: str = ""
    prefix: str | None = None
    actors: ActorFilter
    readable: Sequence[KeyRange]

    @property
    def parts(self) -> tuple[Part, ...]:
        """The parts that may have such records."""
        if self.key or self.prefix is not None:
            return "keys", "other"
        return ("catalog", "other") if self.service or self.node else PARTS

    def conditions(self, part: Part) -> tuple[Where, list[Where]]:
        """Return a rough condition for SQL, and alternatives on the name, if there are any."""
        where = self.actors.condition()
        if part == "keys" and len(self.readable) <= _RANGES_MAX:
            where &= reduce(or_, map(of_keys, self.readable), Where("0"))
        if self.parts == PARTS:
            return where, []
        if part == "other":
            return where, [
                of_service(name) for name in {self.service, "", self.service and WILDCARD}
            ]
        if part == "keys":
            keys = key_range(self.key) if self.key else prefix_range(self.prefix or "")
            return where, [of_keys(keys)]
        names = [of_service(self.service), of_service("") & of_nodes(list(self.hosts))]
        return where & of_nodes([self.node]) if self.node else where, names * bool(self.service)

    def holds(self, record: Record) -> bool:
        """Return whether a record that SQL has selected meets the conditions."""
        if not self.actors.selected(record.actor):
            return False
        if record.kind == "erasure" and "catalog" not in self.parts:
            wanted = self.key or self.prefix or ""
            is_within = record.name == wanted if self.key else record.name.startswith(wanted)
            return is_within or bool(record.detail and wanted.startswith(record.name))
        if record.kind in ("key", "restore"):
            return True
        is_of_service = self.service in ("", fold(record.service)) or record.node in self.hosts
        is_of_service |= record.kind == "config" and record.service == WILDCARD
        return "catalog" in self.parts and is_of_service and self.node in ("", fold(record.node))


@dataclass
class Scan:
    """A pass over the records between two places, in short steps.

    Attributes:
        low, high: The records between these are not read yet.
        limit: The scan ends before a further record than this many.
        found: The result. A record with a `tree` stands for all of it, and has its prefix as name.
    """

    wanted: Filter
    low: Place
    high: Place
    oldest_first: bool
    limit: int
    found: list[Record] = field(default_factory=list)

    @property
    def is_done(self) -> bool:
        """True if all records were read."""
        return self.low >= self.high

    def read(self, folder: Folder) -> tuple[list[Record], Place]:
        """Return the next records, and the place up to which they are all. Runs in the thread."""
        results = [
            result
            for part in self.wanted.parts
            for result in self._read(folder.files[part].table, *self.wanted.conditions(part))
        ]
        shown = folder.files["catalog"].shown
        records = [shown(each) for found, _ in results for each in found]
        records.sort(key=attrgetter("place"))
        if self.oldest_first:
            reached = min(place for _, place in results)
            return [each for each in records if each.place <= reached], reached
        reached = max(place for _, place in results)
        return [each for each in reversed(records) if each.place >= reached], reached

    def _read(
        self, table: Table, where: Where, names: list[Where]
    ) -> Iterator[tuple[list[Record], Place]]:
        """Read a window in order. The index by name must sort, so it only serves rare names."""
        order = "idx, pos" if self.oldest_first else "idx DESC, pos DESC"
        near = rest = between(self.low, self.high)
        end = self.high if self.oldest_first else self.low
        if edge := table.place_after(rest, order, WINDOW_RECORDS):
            after, before = (edge[0], edge[1] + 1), (edge[0], edge[1] - 1)
            near = between(self.low, after) if self.oldest_first else between(before, self.high)
        for name in names or [Where()]:
            rows, is_cut = table.select(near & where & name, "by_place", order, STEP_RECORDS)
            reached = edge or end
            if names and edge and not is_cut:
                rows, is_cut = table.select(rest & where & name, "by_name", order, STEP_RECORDS)
                reached = end
            yield [record for record, _ in rows], rows[-1][0].place if is_cut else reached

    def take(self, records: list[Record], reached: Place, access: Authorization) -> bool:
        """Take the result of `read`; return whether the scan goes on."""
        trees: dict[tuple[int, object], Record | None] = {}
        for record in records:
            if not (self.low < record.place < self.high and self.wanted.holds(record)):
                continue
            if (key := (record.index, record.tree)) not in trees:
                trees[key] = self._whole_tree(record, access)
            if trees[key] or is_shown(record, access):
                if len(self.found) == self.limit:
                    return False
                self.found.append(trees[key] or _single(record, access))
                self._advance(self.found[-1].place)
        self._advance(reached)
        return not self.is_done

    def _whole_tree(self, record: Record, access: Authorization) -> Record | None:
        """Return one record for the tree of a key, at its far end; None to show each key."""
        if record.tree is None or self.wanted.key:
            return None
        length, first, count = record.tree
        prefix = record.name[:length]
        if not prefix.startswith(self.wanted.prefix or ""):
            return None
        if not access.rights.allows_below(Resource.KEY, prefix, Level.READ):
            return None
        return replace(record, name=prefix, position=first + (count - 1) * self.oldest_first)

    def _advance(self, place: Place) -> None:
        if self.oldest_first:
            self.low = max(self.low, place)
        else:
            self.high = min(self.high, place)


def _single(record: Record, access: Authorization) -> Record:
    """Return a record for itself, with its deleted tree as its cause.

    The number of keys is only for a caller who may read them all.
    """
    if record.tree is None:
        return record
    length, _, count = record.tree
    prefix = record.name[:length]
    is_counted = count > 1 and access.rights.allows_below(Resource.KEY, prefix, Level.READ)
    keys = f"{count:,} keys" if is_counted else "all keys"
    cause = Cause(f"deleted with {keys}{prefix and ' below '}{prefix}")
    return replace(record, tree=None, cause=cause)


def is_shown(record: Record, access: Authorization) -> bool:
    """Return whether the present rights of a caller allow reading the object of a record."""
    match record.kind:
        case "node" | "instance" | "check":
            return access.shows(Resource.NODE, record.node) and (
                not record.service or access.shows(Resource.SERVICE, record.service)
            )
        case "config":
            return shows_entry(access, *record.name.split("/", 1))
        case "restore" | "proxy":
            return record.kind == "restore"
        case "key" | "erasure":
            needed = Resource.KEY, record.name
        case "session":
            needed = Resource.SESSION, record.node
        case "catalog-erasure":
            needed = Resource(record.detail), record.name
        case "query" if record.name:
            needed = Resource.QUERY, record.name
        case _:  # most tokens may not read these, which is no reason to count a denial
            resource = Resource.OPERATOR if record.kind in ("ca", "history") else Resource.ACL
            return access.rights.allows(resource, "", Level.READ)
    return access.shows(*needed)
