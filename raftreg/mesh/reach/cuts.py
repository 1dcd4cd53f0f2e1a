"""Finds the calls that the state cuts off: by entries, instances, intentions and grants. Pure.

The callers of a service are the running sidecars that have it as an upstream, the running edges
that list it, and the services with recent calls. The list of problems and the trials of writes
both use `Reach.cuts`.
"""

from collections.abc import Container, Iterable, Mapping
from contextlib import suppress
from itertools import product
from typing import Any, Final, NamedTuple

import msgspec

from raftreg.core.catalog.sidecars import is_sidecar
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import fold
from raftreg.core.config import intentions
from raftreg.core.config.entries import INGRESS_GATEWAY
from raftreg.core.config.entries.settings import MeshConfigError
from raftreg.core.config.outside_services import diversions
from raftreg.core.datacenters.directory import is_granted
from raftreg.core.mesh.reads import topics_health_connected
from raftreg.core.state import State
from raftreg.mesh import outside
from raftreg.mesh.edge import EdgeListener, listeners_of
from raftreg.mesh.reach.endpoints import Instances, topics_endpoints
from raftreg.mesh.reach.paths import PATHS_MAX, Path, Place, Routing
from raftreg.mesh.reach.route_changes import needs_sidecar, rules_of
from raftreg.mesh.reach.supply import Cause, Supply, supply_of
from raftreg.mesh.reach.upstreams import Upstream, registered_upstreams
from raftreg.mesh.stats.callers import Called
from raftreg.model import SERF_HEALTH, Check, ServiceInstance, Status
from raftreg.runtime.steps import Steps

#: Results that are kept, of entries and of catalogs each. Then all are computed anew.
KEPT_MAX: Final = 50_000
DENIALS: Final = (Cause.INTENTION, Cause.JWT)
#: Causes in the settings for other datacenters, rather than in their instances.
OF_DATACENTERS: Final = (Cause.NOT_JOINED, Cause.NOT_GRANTED, Cause.NO_EFFECT, Cause.OWN_NAME)
#: Keys of `of_entries`.
_DIVERTED: Final = object()
_ROUTED: Final = object()


class Other(NamedTuple):
    """Another datacenter: its catalog, and the services that it grants; None while unknown."""

    catalog: Catalog | None = None
    granted: tuple[str, ...] | None = None


class Caller(msgspec.Struct, frozen=True):
    """A calling service. `is_declared`: a sidecar or edge has the upstream. See also `Called`."""

    name: str
    is_declared: bool = False
    is_failing: bool = False
    was_allowed: bool = True


#: The callers of each upstream, by their names.
type Callers = dict[Upstream, dict[str, Caller]]


class Gap(NamedTuple):
    """A target that calls can't use; see `Supply`."""

    place: Place
    cause: Cause
    check: Check | None = None


class Cut(NamedTuple):
    """A path whose calls fail. `is_latent`: only its failover would fail."""

    upstream: Upstream
    path: Path
    gaps: tuple[Gap, ...]
    callers: tuple[Caller, ...]
    is_latent: bool = False

    @property
    def is_denial(self) -> bool:
        """True if an instance is there, and refuses the callers."""
        return self.gaps[0].cause in DENIALS

    @property
    def remote_gaps(self) -> tuple[Gap, ...]:
        """The gaps in other datacenters, unless calls can use another target there."""
        empty = {gap.place for gap in self.gaps}
        usable = {"", *(place.datacenter for place in self.path.places if place not in empty)}
        return tuple(
            gap
            for gap in self.gaps
            if gap.cause in OF_DATACENTERS or gap.place.datacenter not in usable
        )


class Kept:
    """Results that hold from one `Reach` to the next, while their indexes are unchanged."""

    def __init__(self) -> None:
        self.of_entries: dict[object, Any] = {}
        self.of_catalogs: dict[object, tuple[object, Any]] = {}
        self._version: object = None
        self._leaking: tuple[str, ...] = ()

    def use(self, state: State) -> None:
        """Drop the results of other entries."""
        indexes = [entry.modify_index for entry in state.config.values()]
        version = state.index_floor, state.level, len(indexes), sum(indexes), max([0, *indexes])
        if version != self._version or len(self.of_entries) > KEPT_MAX:
            self._version, self.of_entries = version, {}
        if len(self.of_catalogs) > KEPT_MAX:
            self.of_catalogs = {}

    def without(self, leaking: tuple[str, ...]) -> dict[object, Any]:
        """Return `of_entries`, emptied if the routing entries of other services were ignored."""
        if leaking != self._leaking:
            self._leaking, self.of_entries = leaking, {}
        return self.of_entries


class Reach:
    """The calls of one frozen state.

    Attributes:
        of_entries: Results that depend only on the entries.
        leaking: Services that need TLS, and whose routing entries agents therefore ignore.
        counts_failing: A proxy on a live host is a caller even if its checks fail. It makes calls
            while it starts, and while its program is not ready.
    """

    def __init__(
        self,
        state: State,
        datacenter: str,
        others: Mapping[str, Other],
        kept: Kept,
        *,
        counts_failing: bool = False,
    ) -> None:
        kept.use(state)
        self.counts_failing = counts_failing
        self.state, self.datacenter, self.others = state, datacenter, others
        self.routing = Routing(state.config, datacenter)
        self.leaking = self._leaking(kept.of_entries)
        # Paths also depend on the marks of instances, through `leaking`.
        self.of_entries: dict[object, Any] = kept.without(self.leaking)
        self._of_catalogs = kept.of_catalogs
        if self.leaking:
            if _ROUTED not in self.of_entries:
                self.of_entries[_ROUTED] = outside.without_routing(state.config, self.leaking)
            self.routing = Routing(self.of_entries[_ROUTED], datacenter)

    def needs_tls(self, service: str) -> bool:
        """Return whether a service may only be called with the TLS of an outside service."""
        return outside.needs_tls(self.routing.listed, self.state.catalog, service)

    def edges(self, name: str) -> list[ServiceInstance]:
        """Return the registered instances of an edge."""
        return [row for row in self.state.catalog.instances(name) if row.kind == INGRESS_GATEWAY]

    def runs(self, row: ServiceInstance) -> bool:
        """Return whether a proxy makes calls. Its service may fail because an upstream does."""
        failing = (c for c in self.state.catalog.health_checks(row) if c.status is Status.CRITICAL)
        if self.counts_failing:
            return all(each.check_id != SERF_HEALTH for each in failing)
        return all(each.type == "alias" for each in failing)

    def listeners(self, name: str) -> tuple[EdgeListener, ...]:
        """Return the open listeners in the entry of an edge."""
        found: tuple[EdgeListener, ...] | None = self.of_entries.get((name,))
        if found is None:
            entry = self.state.config.body(INGRESS_GATEWAY, name)
            found = self.of_entries[name,] = listeners_of(entry) if entry else ()
        return found

    def _leaking(self, of_entries: dict[object, Any]) -> tuple[str, ...]:
        entries = self.state.config
        if _DIVERTED not in of_entries:
            if not any(map(self.needs_tls, entries.chained())):
                return ()
            of_entries[_DIVERTED] = diversions(entries)
        return tuple(outside.leaking(of_entries[_DIVERTED], self.needs_tls))

    def cuts(self, called: Callers, also: Iterable[str]) -> Steps[list[Cut]]:
        """Return the cuts of all called services, and `also` of some without callers."""
        callers = dict(called)
        resolved = [Upstream(key="", service=service) for service in also]
        for upstream in resolved:
            callers.setdefault(upstream, {})
            yield
        found: list[Cut] = []
        reached: set[tuple[str, str]] = set()
        for upstream, by_name in callers.items():
            if (paths := self.of_entries.get(upstream)) is None:
                paths = self.of_entries[upstream] = self.routing.paths(upstream)
            for path in paths:
                own = tuple(by_name.values())
                if path.sources:
                    own = tuple(each for each in own if fold(each.name) in path.sources)
                found += yield from self.cuts_of(upstream, path, own)
                names = fold(upstream.service), fold(path.places[0].service)
                reached.update(product(names, {place.datacenter for place in path.places}))
                yield
        for upstream in resolved:
            found += self._without_effect(upstream, reached)
            yield
        return found

    def served(self, called: Callers, cuts: Iterable[Cut]) -> Steps[set[tuple[str, str]]]:
        """Return the pairs of service and caller with a path that works, given their `cuts`."""
        failing: dict[tuple[Upstream, Path], set[str]] = {}
        for cut in cuts:
            names = () if cut.is_latent else (each.name for each in cut.callers)
            failing.setdefault((cut.upstream, cut.path), set()).update(names)
            yield
        found: set[tuple[str, str]] = set()
        for upstream, by_name in called.items():
            # Without its subset, `v2.api` would be the name of another service.
            services = upstream.service, f"{upstream.subset}.{upstream.service}"
            for path in self.of_entries[upstream]:
                own = by_name.keys() - failing.get((upstream, path), ())
                taken = [name for name in own if not path.sources or fold(name) in path.sources]
                found.update(product(services, taken))
                yield
        return found

    def _without_effect(self, upstream: Upstream, reached: Container[tuple[str, str]]) -> list[Cut]:
        """Return a cut if the resolver of a service names datacenters that no call gets to.

        `reached` has the pairs of service and datacenter of all paths.
        """
        service, is_own = upstream.service, self.routing.directory.is_own
        gaps = tuple(
            Gap(
                Place(service, "", name, Instances(service)),
                Cause.OWN_NAME if is_own(name, self.datacenter) else Cause.NO_EFFECT,
            )
            for name in self.routing.named_datacenters(service)
            if (fold(service), name) not in reached
        )
        if not gaps or not 0 < len(self.of_entries[upstream]) < PATHS_MAX:
            return []
        path = Path(tuple(gap.place for gap in gaps), 100.0)
        return [Cut(upstream, path, gaps, (), is_latent=True)]

    def cuts_of(
        self, upstream: Upstream, path: Path, callers: tuple[Caller, ...]
    ) -> Steps[list[Cut]]:
        """Return the cuts of one path."""
        changed = [place for place in path.places if place.changed]
        groups: dict[tuple[Place, ...], list[Caller]] = {}
        for each in callers if changed else ():
            guarded = tuple(place for place in changed if self._needs_sidecar(place, each.name))
            groups.setdefault(guarded, []).append(each)
            yield
        found: list[Cut] = []
        for guarded, own in groups.items() or [((), callers)]:
            found += yield from self._cuts_of(upstream, path, tuple(own), guarded)
        return found

    def _needs_sidecar(self, place: Place, caller: str) -> bool:
        key = caller, place.service, place.changed
        if key not in self.of_entries:
            rules = rules_of(place.service, caller, self.state.config)
            self.of_entries[key] = False
            with suppress(MeshConfigError):  # agents report invalid intentions
                self.of_entries[key] = needs_sidecar(rules, caller, place.changed)
        return bool(self.of_entries[key])

    def _cuts_of(
        self, upstream: Upstream, path: Path, callers: tuple[Caller, ...], guarded: Container[Place]
    ) -> Steps[list[Cut]]:
        """Calls go to the first target that has an instance; in `guarded`, one with a sidecar."""
        gaps: list[Gap] = []
        found: list[Cut] = []
        is_served = False
        for place in path.places:
            supply = yield from self._supply(place)
            if not self._is_granted(place):
                gaps.append(Gap(place, Cause.NOT_GRANTED))
            elif supply.cause is not None or (supply.is_plaintext and place in guarded):
                gaps.append(Gap(place, supply.cause or Cause.CHANGED, supply.check))
            elif not is_served:
                is_served = True
                if not place.datacenter:
                    cause, denied = yield from self._denied(place.service, callers)
                    found += [Cut(upstream, path, (Gap(place, cause),), denied)] if denied else []
        cut = Cut(upstream, path, tuple(gaps), callers)
        if not is_served:
            return [cut]
        if gaps and (latent := cut.remote_gaps):
            found.append(cut._replace(gaps=latent, is_latent=True))
        return found

    def callers(self, calls: Iterable[Called]) -> Steps[Callers]:
        """Return the callers of all called services, given the recent calls."""
        found: Callers = {}
        declared: dict[str, list[tuple[str, Upstream]]] = {}
        for name in self.state.catalog.connected_names():
            index = self.state.catalog.last_change(topics_health_connected(name))
            known = self.of_entries.get(name)
            if known is None or known[0] != index:
                given = yield from self._declared(name, index)
                resolved = [(each.key, self.routing.resolved(name, each)) for each in given]
                known = self.of_entries[name] = index, resolved
            caller, declared[name] = Caller(name, is_declared=True), [*known[1]]
            for _, upstream in known[1]:
                found.setdefault(upstream, {})[name] = caller
            yield
        for name in self.state.config.names(INGRESS_GATEWAY):
            listeners = self.listeners(name) if any(map(self.runs, self.edges(name))) else ()
            caller = Caller(name, is_declared=True)
            for service in dict.fromkeys(it for each in listeners for it in each.hosts.values()):
                upstream = self.routing.resolved(name, Upstream(key="", service=service))
                declared.setdefault(name, []).append((service, upstream))
                found.setdefault(upstream, {})[name] = caller
                yield
            yield
        for call in calls:
            name = call.caller
            own = [each for key, each in declared.get(name, ()) if key == call.upstream]
            named = Upstream(key="", service=call.upstream.partition(":")[0])
            is_failing = call.is_failing or (call.has_failed and bool(own))
            caller = Caller(name, bool(own), is_failing, call.was_allowed)
            for upstream in own or (self.routing.resolved(name, named),):
                found.setdefault(upstream, {})[name] = caller
            yield
        return found

    def _declared(self, service: str, index: int) -> Steps[tuple[Upstream, ...]]:
        """Return the upstreams of a service's running sidecars, whose rows have this index."""
        known = self._of_catalogs.get((service, self.counts_failing))
        if known is not None and known[0] == index:
            return tuple(known[1])
        catalog, read = self.state.catalog, None
        found: dict[Upstream, None] = {}
        for row in catalog.connected(service):
            given = row.proxy.get("Upstreams")
            if given and given != read and is_sidecar(row) and self.runs(row):
                read = given
                found |= dict.fromkeys(registered_upstreams(row))
            yield
        self._of_catalogs[service, self.counts_failing] = index, tuple(found)
        return tuple(found)

    def _is_granted(self, place: Place) -> bool:
        other = self.others.get(place.datacenter)
        return other is None or other.granted is None or is_granted(other.granted, place.service)

    def _supply(self, place: Place) -> Steps[Supply]:
        catalog: Catalog | None = self.state.catalog
        peer = self.routing.directory.peers.get(place.datacenter)
        if place.datacenter:
            if peer is None:
                return Supply(Cause.NOT_JOINED)
            catalog = self.others.get(place.datacenter, Other()).catalog
        elif outside.unverifiable(self.routing.listed, self.state.catalog, place.service):
            return Supply(Cause.NO_SNI)
        if catalog is None:
            return Supply()
        version = peer and peer.id, catalog.last_change(topics_endpoints(place.service))
        known = self._of_catalogs.get(place)
        if known is None or known[0] != version:
            steps = supply_of(catalog, place.wanted, is_remote=peer is not None)
            known = self._of_catalogs[place] = version, (yield from steps)
        supply: Supply = known[1]
        return supply

    def _denied(
        self, service: str, callers: tuple[Caller, ...]
    ) -> Steps[tuple[Cause, tuple[Caller, ...]]]:
        """Return the callers whose calls to a service are all denied, and the cause."""
        entries = self.state.config
        if intentions.needs_token(entries, service):
            return Cause.JWT, callers
        denied = []
        for each in callers:
            if (action := self.of_entries.get((each.name, service))) is None:
                found = intentions.deciding(entries, each.name, service)
                action = self.of_entries[each.name, service] = found.action if found else ""
                yield
            if action == "deny":
                denied.append(each)
        return Cause.INTENTION, tuple(denied)
