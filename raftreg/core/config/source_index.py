"""Index of the sources in service-intentions entries, by name and by id.

An entry has up to `SOURCES_MAX` sources, and most writes change one. Versions of an entry therefore
share the objects of their unchanged sources. Only the others are checked, indexed and encoded.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain, count
from operator import indexOf, is_not
from typing import Any, Final, NamedTuple

from msgspec import Raw, msgpack
from msgspec.structs import replace

from raftreg.core.changes import fold
from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.core.config.entries.access import SOURCES_MAX, SourceIntention
from raftreg.model import ConfigEntry

#: Sources by the name of their entry, which is their destination.
Sources = Mapping[str, Sequence[SourceIntention]]
_Key = tuple[str, str]
_encode: Final = msgpack.Encoder().encode


class _Listed(NamedTuple):
    """The sources of one entry.

    Attributes:
        sources: The list in its body.
        encoded: Each source as msgpack.
        packed: The list as msgpack.
        with_permissions: Number of the sources that have `Permissions`.
    """

    sources: Sequence[SourceIntention] = ()
    encoded: Sequence[Raw] = ()
    packed: Raw = Raw()
    with_permissions: int = 0


_NO_SOURCES: Final = _Listed()


class SourceIndex:
    """The sources of all active service-intentions entries. `ConfigTable` updates it.

    Attributes:
        validated: Names of the entries that are known to be normalised and to keep all rules. Only
            a write finds that out. It saves work, and changes no result.
    """

    def __init__(self) -> None:
        self.validated: set[str] = set()
        self._listed: dict[str, _Listed] = {}
        self._sources: dict[_Key, dict[str, list[SourceIntention]]] = {}
        self._last_edit: tuple[object, object, tuple[slice, slice]] = (), (), _ranges((), ())

    def named(self, name: str) -> Sources:
        """Return the sources with a name in any letter case."""
        return self._sources.get(("name", fold(name)), {})

    def with_id(self, intention_id: str) -> Sources:
        """Return the sources with an id of the older API."""
        return self._sources.get(("id", intention_id), {})

    def has_permissions(self, destination: str) -> bool:
        """Return True if a source of an entry has conditions on requests."""
        return self._listed.get(destination, _NO_SOURCES).with_permissions > 0

    def packed(self, entry: ConfigEntry) -> ConfigEntry:
        """Return an entry that is only for encoding: its msgpack is the same, and made faster."""
        listed = self._listed.get(entry.name, _NO_SOURCES)
        is_listed = listed.sources and listed.sources is entry.body.get("Sources")
        return with_sources(entry, listed.packed) if is_listed else entry

    def shared(self, entry: ConfigEntry) -> ConfigEntry:
        """Return an equal entry that shares its unchanged sources with the indexed version."""
        if (listed := self._former(entry)) is not None:
            known = dict(zip(map(bytes, listed.encoded), listed.sources, strict=True))
            given = entry.body["Sources"]
            with suppress(RecursionError):  # validation refuses such an entry
                return with_sources(
                    entry, list(map(known.pop, map(_encode, given), given, strict=True))
                )
        return entry

    def changed_part(self, entry: ConfigEntry) -> ConfigEntry:
        """Return an entry without the sources that need no check, if the indexed version is valid.

        The result has the new sources, all others with their names, and at least one source.
        """
        listed = self._former(entry)
        if listed is None or len(new := entry.body["Sources"]) > SOURCES_MAX:
            return entry
        removed, added = self._edit(listed.sources, new)
        names = {fold(str(each.get("Name"))) for each in new[added] if isinstance(each, dict)}
        gone = set(map(id, listed.sources[removed]))
        named = (each for name in names for each in self.named(name).get(entry.name, ()))
        part = [*new[added], *(each for each in named if id(each) not in gone)]
        return with_sources(entry, part or new[:1])

    def put(self, name: str, new: Sequence[SourceIntention]) -> None:
        """Replace the sources of an entry by some that match their type; by () to remove them."""
        self.validated.discard(name)
        old = self._listed.pop(name, _NO_SOURCES)
        removed, added = self._edit(old.sources, new)
        self._index(name, old.sources[removed], new[added], new)
        if new:
            encoded = list(old.encoded)
            del encoded[removed]
            encoded[added.start : added.start] = map(Raw, map(_encode, new[added]))
            more = _with_permissions(new[added]) - _with_permissions(old.sources[removed])
            packed = Raw(_encode(encoded))
            self._listed[name] = _Listed(new, encoded, packed, old.with_permissions + more)

    def copy(self) -> SourceIndex:
        """Return a copy that can be changed by itself. No list is ever changed in place."""
        other = SourceIndex()
        other.validated, other._listed = set(self.validated), dict(self._listed)
        other._sources = {key: dict(found) for key, found in self._sources.items()}
        return other

    def _edit(self, old: Sequence[Any], new: Sequence[Any]) -> tuple[slice, slice]:
        """Return `_ranges`. A write asks several times for the same lists."""
        if self._last_edit[0] is not old or self._last_edit[1] is not new:
            self._last_edit = old, new, _ranges(old, new)
        return self._last_edit[2]

    def _former(self, entry: ConfigEntry) -> _Listed | None:
        """Return the indexed version of an entry; None without one, or without a new list."""
        has_list = entry.kind == SERVICE_INTENTIONS and isinstance(entry.body.get("Sources"), list)
        return self._listed.get(entry.name) if has_list else None

    def _index(
        self,
        name: str,
        removed: Sequence[SourceIntention],
        added: Sequence[SourceIntention],
        order: Sequence[SourceIntention],
    ) -> None:
        """Remove and add sources of an entry. Those with the same key stay in the entry's order."""
        gone = set(map(id, removed))
        changed: dict[_Key, list[SourceIntention]] = {}
        for key, _ in _keyed(chain(removed, added)):
            if key not in changed:
                before = self._sources.setdefault(key, {}).pop(name, ())
                changed[key] = [each for each in before if id(each) not in gone]
        for key, source in _keyed(added):
            changed[key].append(source)
        positions: dict[int, int] = {}
        for key, found in changed.items():
            if len(found) > 1:
                positions = positions or dict(zip(map(id, order), count()))
                found.sort(key=lambda source: positions[id(source)])
            if found:
                self._sources[key][name] = found
            elif not self._sources[key]:
                del self._sources[key]


def with_sources(entry: ConfigEntry, sources: object) -> ConfigEntry:
    """Return an entry with other `Sources`."""
    return replace(entry, body={**entry.body, "Sources": sources})


def _ranges(old: Sequence[Any], new: Sequence[Any]) -> tuple[slice, slice]:
    """Return the range to remove from `old`, and the range of `new` to insert then."""
    start = _alike(old, new)
    shared_end = min(_alike(reversed(old), reversed(new)), len(old) - start, len(new) - start)
    old_end, new_end = len(old) - shared_end, len(new) - shared_end
    # A source that is written again moves behind the others.
    if old_end == new_end > start and _alike(old[start + 1 :], new[start:]) == new_end - start - 1:
        return slice(start, start + 1), slice(new_end - 1, new_end)
    return slice(start, old_end), slice(start, new_end)


def _alike(first: Iterable[Any], second: Iterable[Any]) -> int:
    """Return the number of leading positions at which both have the same object."""
    return indexOf(chain(map(is_not, first, second, strict=False), (True,)), True)


def _with_permissions(sources: Iterable[SourceIntention]) -> int:
    return sum(bool(source.get("Permissions")) for source in sources)


def _keyed(sources: Iterable[SourceIntention]) -> Iterator[tuple[_Key, SourceIntention]]:
    for source in sources:
        yield ("name", fold(source.get("Name", ""))), source
        if own_id := source.get("LegacyID"):
            yield ("id", own_id), source
