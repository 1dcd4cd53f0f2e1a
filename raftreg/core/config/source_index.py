"""Index of the sources in service-intentions entries, by name and by id."""

from collections.abc import Iterator, Mapping, Sequence

from raftreg.core.changes import fold
from raftreg.core.config.entries.access import SourceIntention
from raftreg.model import ConfigEntry

#: Sources by the name of their entry, which is their destination.
Sources = Mapping[str, Sequence[SourceIntention]]


class SourceIndex:
    """The sources of all active service-intentions entries. `ConfigTable` updates it."""

    def __init__(self) -> None:
        self._sources: dict[tuple[str, str], dict[str, list[SourceIntention]]] = {}

    def named(self, name: str) -> Sources:
        """Return the sources with a name in any letter case."""
        return self._sources.get(("name", fold(name)), {})

    def with_id(self, intention_id: str) -> Sources:
        """Return the sources with an id of the older API."""
        return self._sources.get(("id", intention_id), {})

    def add(self, entry: ConfigEntry) -> None:
        """Add the sources of an entry that matches its type."""
        for key, source in _keyed(entry):
            self._sources.setdefault(key, {}).setdefault(entry.name, []).append(source)

    def remove(self, entry: ConfigEntry) -> None:
        """Remove the sources of an entry that was added."""
        for key in dict(_keyed(entry)):
            found = self._sources[key]
            del found[entry.name]
            if not found:
                del self._sources[key]

    def copy(self) -> SourceIndex:
        """Return a copy that can be changed by itself. A list only changes while it is added."""
        other = SourceIndex()
        other._sources = {key: dict(found) for key, found in self._sources.items()}
        return other


def _keyed(entry: ConfigEntry) -> Iterator[tuple[tuple[str, str], SourceIntention]]:
    for source in entry.body.get("Sources", ()):
        yield ("name", fold(source.get("Name", ""))), source
        if own_id := source.get("LegacyID"):
            yield ("id", own_id), source
