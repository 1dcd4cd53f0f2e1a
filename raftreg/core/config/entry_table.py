"""The table of configuration entries, with the references between them.

`raftreg.core.config.entry_writes` validates writes. A restored snapshot may contain entries that
were never validated. The table therefore checks the type of each entry once, when it is added.
Invalid entries are inactive: they are listed, but have no effect.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

import msgspec

from raftreg.core.changes import Topic, fold
from raftreg.core.config.entries import (
    KINDS,
    PROXY_DEFAULTS,
    SERVICE_DEFAULTS,
    SERVICE_INTENTIONS,
    SERVICE_RESOLVER,
    SERVICE_ROUTER,
    SERVICE_SPLITTER,
)
from raftreg.core.config.entries.routing import (
    ProxyDefaults,
    ServiceDefaults,
    ServiceResolver,
    ServiceRouter,
    ServiceSplitter,
)
from raftreg.core.config.peer_sources import from_view
from raftreg.core.config.source_index import SourceIndex
from raftreg.core.limits.sizes import size_of
from raftreg.core.view.delta import ConfigDelta
from raftreg.model import ConfigEntry

GLOBAL = "global"
#: Kinds that form discovery chains, besides the defaults.
CHAIN_KINDS = (SERVICE_ROUTER, SERVICE_SPLITTER, SERVICE_RESOLVER)
Key = tuple[str, str]


class ConfigTable(dict[Key, ConfigEntry]):
    """Entries by (kind, name), in the order of their first write.

    Args:
        entries: Initial content.
        folds: See the attribute.

    Attributes:
        folds: Find the entries of a service in any letter case of its name. False only in the
            replay of an old log (`FormerRules.exact_entry_names`).
        writes: Number of changes so far. Readers compare it to see if results that they derived are
            still valid.
        size_bytes: Size of all entries (`raftreg.core.limits.sizes`).
        sources: The sources of active service-intentions entries.
    """

    def __init__(self, entries: Iterable[ConfigEntry] = (), *, folds: bool = True) -> None:
        super().__init__()
        self.folds = folds
        self.writes = 0
        self.size_bytes = 0
        self.sources = SourceIndex()
        #: The ModifyIndex of the entries of each kind, by their names.
        self._names: dict[str, dict[str, int]] = {}
        #: Results of `derived`, by kind and by function and `folds`.
        self._derived: dict[str, dict[object, Any]] = {}
        #: Names as written, by kind and lower-case name.
        self._spellings: dict[Key, tuple[str, ...]] = {}
        #: Entries that match the type of their kind.
        self._active: set[Key] = set()
        #: Active entries that refer to a service, by its lower-case name.
        self._referrers: dict[str, dict[Key, None]] = {}
        for entry in entries:
            self[entry.kind, entry.name] = entry

    def __setitem__(self, key: Key, entry: ConfigEntry) -> None:
        """Write an entry. It is inactive if it does not match the type of its kind."""
        self.writes += 1
        self.size_bytes -= self._size_of(key)
        is_valid = schema_error(self.sources.changed_part(entry)) is None
        self._unlink(key)
        super().__setitem__(key, entry)
        self._names.setdefault(entry.kind, {})[entry.name] = entry.modify_index
        folded = (entry.kind, fold(entry.name))
        if entry.name not in (spellings := self._spellings.get(folded, ())):
            self._spellings[folded] = (*spellings, entry.name)
        if entry.kind == SERVICE_INTENTIONS:
            self.sources.put(entry.name, entry.body.get("Sources", ()) if is_valid else ())
        self.size_bytes += self._size_of(key)
        if is_valid:
            self._active.add(key)
            for service in referenced_services(entry):
                self._referrers.setdefault(fold(service), {})[key] = None

    def __delitem__(self, key: Key) -> None:
        self.writes += 1
        self.size_bytes -= self._size_of(key)
        self.deactivate(key)
        super().__delitem__(key)
        kind, name = key
        del self._names[kind][name]
        if not self._names[kind]:
            del self._names[kind]
        folded = (kind, fold(name))
        if others := tuple(each for each in self._spellings.pop(folded) if each != name):
            self._spellings[folded] = others

    def _size_of(self, key: Key) -> int:
        return size_of(self.packed(key))

    def packed(self, key: Key) -> ConfigEntry | None:
        """Return an entry only to encode it (`SourceIndex.packed`); None if there is none."""
        entry = self.get(key)
        return entry and self.sources.packed(entry)

    def fork(self) -> ConfigTable:
        """Return a copy for trying changes, without checking the entries again."""
        other = ConfigTable(folds=self.folds)
        dict.update(other, self)  # around `__setitem__`
        other.size_bytes = self.size_bytes
        other.sources = self.sources.copy()
        other._names = {kind: dict(names) for kind, names in self._names.items()}
        other._spellings = dict(self._spellings)
        other._active = set(self._active)
        other._referrers = {name: dict(keys) for name, keys in self._referrers.items()}
        return other

    def apply_delta(self, delta: ConfigDelta) -> Topic:
        """Apply a changed entry in the form of views, and return the changed topic."""
        entry, key = delta.entry, (delta.kind, delta.name)
        if entry is not None:
            self[entry.kind, entry.name] = self.sources.shared(from_view(entry))
        elif key in self:
            del self[key]
        return ("config", delta.kind)

    def names(self, kind: str) -> list[str]:
        """Return the names of the entries of a kind, sorted."""
        return sorted(self._names.get(kind, ()))

    def spellings(self, kind: str, name: str) -> list[str]:
        """Return the names of entries of a kind that equal a name in any letter case.

        The given name comes first, even if there is no such entry.
        """
        return list(dict.fromkeys([name, *self._spellings.get((kind, fold(name)), ())]))

    def spelling(self, kind: str, name: str) -> str:
        """Return the name of the entry that equals a name in any letter case.

        If there is none, the result is the given name.
        """
        found = self.spellings(kind, name)
        return next((each for each in found if (kind, each) in self), name)

    def of_kind(self, kind: str) -> Iterator[ConfigEntry]:
        """Iterate over the entries of a kind, by name."""
        for name in self.names(kind):
            yield self[kind, name]

    def body(self, kind: str, name: str) -> Any:
        """Return the body of an active entry; None if there is none."""
        return self[kind, name].body if (kind, name) in self._active else None

    def of_service(self, kind: str, service: str) -> Any:
        """Return the body of a service's entry of a kind; None if there is none.

        If several entries only differ in letter case, the one spelled like the service is
        preferred.
        """
        if (kind, service) in self._active:
            return self[kind, service].body
        for name in self._spellings.get((kind, fold(service)), ()) if self.folds else ():
            if (kind, name) in self._active:
                return self[kind, name].body
        return None

    def defaults(self, service: str) -> ServiceDefaults:
        """Return the service-defaults of a service; empty if there are none."""
        found: ServiceDefaults | None = self.of_service(SERVICE_DEFAULTS, service)
        return found or ServiceDefaults(Kind="service-defaults")

    def proxy_defaults(self) -> ProxyDefaults:
        """Return the defaults of all proxies; empty if there are none."""
        found: ProxyDefaults | None = self.body(PROXY_DEFAULTS, GLOBAL)
        return found or ProxyDefaults(Kind="proxy-defaults")

    def router(self, service: str) -> ServiceRouter | None:
        """Return the router of a service; None if it has none."""
        found: ServiceRouter | None = self.of_service(SERVICE_ROUTER, service)
        return found

    def splitter(self, service: str) -> ServiceSplitter | None:
        """Return the splitter of a service; None if it has none."""
        found: ServiceSplitter | None = self.of_service(SERVICE_SPLITTER, service)
        return found

    def resolver(self, service: str) -> ServiceResolver | None:
        """Return the resolver of a service; None if it has none."""
        found: ServiceResolver | None = self.of_service(SERVICE_RESOLVER, service)
        return found

    def protocol(self, service: str) -> str:
        """Return the protocol of a service: its own, else the default of all proxies.

        "tcp" if neither is set.
        """
        return self.own_protocol(service) or self.default_protocol()

    def own_protocol(self, service: str) -> str:
        """Return the protocol in the service-defaults of a service; "" if they have none."""
        defaults: ServiceDefaults | None = self.of_service(SERVICE_DEFAULTS, service)
        return defaults.get("Protocol", "").lower() if defaults else ""

    def default_protocol(self) -> str:
        """Return the protocol of services without one of their own."""
        found = self.proxy_defaults().get("Config", {}).get("protocol")
        return found.lower() if isinstance(found, str) and found else "tcp"

    def mutual_tls(self, service: str) -> str:
        """Return the `MutualTLSMode` of a service: its own, else the default of all proxies.

        "" means that neither is set.
        """
        own, shared = self.defaults(service), self.proxy_defaults()
        return own.get("MutualTLSMode") or shared.get("MutualTLSMode") or ""

    def dependents(self, services: Iterable[str]) -> list[str]:
        """Return these services and all services whose chains lead to one of them."""
        found = dict.fromkeys(services)
        todo = list(found)
        while todo:
            for name in self._dependents_of(todo.pop()):
                if name not in found:
                    found[name] = None
                    todo.append(name)
        return list(found)

    def dependencies(self, service: str, others: Iterable[str]) -> set[str]:
        """Return a set with those of the other services whose `dependents` include this one."""
        leads_to: dict[str, list[str]] = {}
        for name in self.dependents(others):
            for dependent in self._dependents_of(name):
                leads_to.setdefault(dependent, []).append(name)
        found, todo = {service}, [service]
        while todo:
            new = set(leads_to.get(todo.pop(), ())) - found
            found |= new
            todo += new
        return found

    def _dependents_of(self, service: str) -> Iterator[str]:
        """Iterate over services whose chains refer to this one, and over its other spellings."""
        folded = fold(service)
        for key in self._referrers.get(folded, ()):
            if self.folds or service in referenced_services(self[key]):
                yield key[1]
        for kind in (*CHAIN_KINDS, SERVICE_INTENTIONS) if self.folds else ():
            yield from self._spellings.get((kind, folded), ())

    def chained(self) -> list[str]:
        """Return the services that have a router, splitter or resolver."""
        return list(dict.fromkeys(name for kind in CHAIN_KINDS for name in self.names(kind)))

    def last_change(self, kind: str) -> int:
        """Return the index of the last write of an existing entry of this kind; 0 for none."""
        return self.derived(kind, ConfigTable._last_change)

    def _last_change(self, kind: str) -> int:
        return max(self._names.get(kind, {}).values(), default=0)

    def derived[T](self, kind: str, derive: Callable[[ConfigTable, str], T]) -> T:
        """Return `derive(self, kind)`, which is kept until an entry of this kind changes."""
        known, key = self._derived.setdefault(kind, {}), (derive, self.folds)
        if key not in known:
            known[key] = derive(self, kind)
        found: T = known[key]
        return found

    def deactivate(self, key: Key) -> None:
        """Ignore an entry in all decisions until it is written again. It keeps its position."""
        self._unlink(key)
        if key[0] == SERVICE_INTENTIONS:
            self.sources.put(key[1], ())

    def _unlink(self, key: Key) -> None:
        """Make an entry inactive, except for its sources."""
        self._derived.pop(key[0], None)
        if key not in self._active:
            return
        self._active.discard(key)
        for service in referenced_services(self[key]):
            referrers = self._referrers.get(fold(service), {})
            referrers.pop(key, None)
            if not referrers:
                self._referrers.pop(fold(service), None)


def schema_error(entry: ConfigEntry) -> str | None:
    """Return the reason why a body does not match the type of its kind; None if it does.

    An unknown kind is an error too.
    """
    expected = KINDS.get(entry.kind)
    if expected is None:
        return f"unknown kind {entry.kind[:64]!r}"
    try:
        msgspec.convert({**entry.body, "Kind": entry.kind, "Name": entry.name}, expected)
    except msgspec.ValidationError as error:
        return str(error)
    return None


def reference_fields(entry: ConfigEntry) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Return the objects that refer to services, each with its path in the entry.

    They have the fields `Service` and `ServiceSubset`.

    Args:
        entry: An entry that matches the type of its kind.
    """
    body: Any = entry.body
    match entry.kind:
        case "service-router":
            for at, route in enumerate(body.get("Routes", ())):
                yield f"Routes[{at}].Destination", route.get("Destination", {})
        case "service-splitter":
            for at, split in enumerate(body.get("Splits", ())):
                yield f"Splits[{at}]", split
        case "service-resolver":
            yield "Redirect", body.get("Redirect", {})
            for subset, failover in body.get("Failover", {}).items():
                where = f"Failover[{subset!r}]"
                yield where, failover
                for at, target in enumerate(failover.get("Targets", ())):
                    yield f"{where}.Targets[{at}]", target
        case _:
            pass  # other kinds refer to no service


def referenced_services(entry: ConfigEntry) -> list[str]:
    """Return the other services that an entry's chain may lead to, without duplicates."""
    names = dict.fromkeys(reference.get("Service", "") for _, reference in reference_fields(entry))
    return [name for name in names if name and name != entry.name]
