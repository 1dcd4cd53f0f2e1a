"""The targets that the entries send the calls of an upstream to. Pure."""

from collections.abc import Iterator
from functools import cached_property
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from raftreg.core.changes import fold
from raftreg.core.config.chain import failover_places
from raftreg.core.config.chain_graph import Chain, ChainError, ChainTarget
from raftreg.core.config.entries.gateways import LinkedService
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.config.outside_services import listed_services
from raftreg.core.datacenters.directory import directory_of
from raftreg.mesh.reach import upstreams
from raftreg.mesh.reach.endpoints import Instances, instances_of
from raftreg.mesh.reach.route_changes import changed_parts
from raftreg.mesh.reach.upstreams import Upstream

#: Paths of one upstream that are examined. Routes times splits may be millions.
PATHS_MAX: Final = 256


class Place(NamedTuple):
    """A target. Its `datacenter` is "" for this one. See `changed_parts` for `changed`."""

    service: str
    subset: str
    datacenter: str
    wanted: Instances
    changed: frozenset[str] = frozenset()


class Path(NamedTuple):
    """A split of a route.

    Attributes:
        places: Its target, then those of the failover.
        percent: Its share of the route's calls.
        is_routed: The route takes only some requests, so callers may never use it.
        is_rest: The route is the implicit last one of a router.
        sources: The only callers that the route takes, in lower case; empty for all.
    """

    places: tuple[Place, ...]
    percent: float
    is_routed: bool = False
    is_rest: bool = False
    sources: frozenset[str] = frozenset()


class Routing:
    """Reads entries as the agents of a datacenter do."""

    def __init__(self, entries: ConfigTable, datacenter: str) -> None:
        self.entries, self.directory = entries, directory_of(entries)
        self._datacenter = datacenter

    @cached_property
    def listed(self) -> dict[str, LinkedService]:
        """The outside services, by their folded names."""
        return listed_services(self.entries)

    def resolved(self, caller: str, given: Upstream) -> Upstream:
        """Return an upstream with the subset and datacenter in its name, and with its protocol."""
        name, there = upstreams.without_datacenter(given.service, self.directory, self._datacenter)
        named = upstreams.upstream_named(name, self.entries, protocol=given.protocol)
        found = named.with_overrides(upstreams.overrides_of(self.entries, caller, named.service))
        return replace(found, key="", datacenter=given.datacenter or there, connect_timeout="")

    def paths(self, upstream: Upstream) -> tuple[Path, ...]:
        """Return the paths that get calls; none for invalid entries, which agents report."""
        try:
            chain = upstreams.chain_of(
                upstream,
                self.entries,
                datacenter=self._datacenter,
                trust_domain="",
                directory=self.directory,
            )
        except ChainError:
            return ()
        return tuple(dict.fromkeys(islice(self._paths(chain), PATHS_MAX)))

    def named_datacenters(self, service: str) -> list[str]:
        """Return the other datacenters in the redirect and the failovers of a service.

        If there is none although datacenters are joined, a place that only names this one counts:
        the writer has probably meant another.
        """
        resolver = self.entries.resolver(service)
        if resolver is None:
            return []
        failovers = resolver.get("Failover", {}).values()
        places = (
            resolver.get("Redirect", {}),
            *(to for each in failovers for to in failover_places(each)),
        )
        names = (fold(place.get("Datacenter") or "") for place in places)
        others = {name for name in names if not self.directory.is_own(name, self._datacenter)}
        if not others and self.directory.peers:
            bare = (it for it in places if not (it.get("Service") or it.get("ServiceSubset")))
            others = {fold(place.get("Datacenter") or "") for place in bare} - {""}
        return sorted(others)

    def _paths(self, chain: Chain) -> Iterator[Path]:
        changed = changed_parts(chain)
        places = {id_: self._place(it, changed[id_]) for id_, it in chain["Targets"].items()}
        for key, route in dict.fromkeys(_routes(chain)):
            splits = chain["Nodes"][key].get("Splits", ())
            for end, percent in [(s["NextNode"], s["Weight"]) for s in splits] or [(key, 100.0)]:
                resolver = chain["Nodes"][end]["Resolver"]
                ids = (resolver["Target"], *resolver.get("Failover", {}).get("Targets", ()))
                if percent:
                    yield route._replace(places=tuple(places[id_] for id_ in ids), percent=percent)

    def _place(self, target: ChainTarget, changed: frozenset[str]) -> Place:
        service, datacenter = target["Service"], target["Datacenter"]
        is_local = datacenter == self._datacenter
        blocks = upstreams.settings_blocks(self.entries, service)
        linked = self.listed.get(fold(service)) if is_local else None
        return Place(
            service,
            target.get("ServiceSubset", ""),
            "" if is_local else datacenter,
            instances_of(target, self.entries, blocks, linked),
            changed if is_local and linked is None else frozenset(),
        )


def _routes(chain: Chain) -> Iterator[tuple[str, Path]]:
    """Yield the next node of each route, up to the first that takes all requests."""
    routes = chain["Nodes"][chain["StartNode"]].get("Routes", ())
    if not routes:
        yield chain["StartNode"], Path((), 0.0)
    for at, route in enumerate(routes):
        match = route["Definition"].get("Match", {})
        http = {name: value for name, value in match.get("HTTP", {}).items() if value}
        sources = frozenset(map(fold, match.get("Raftreg", {}).get("Sources", ())))
        is_routed = bool(sources) or http not in ({}, {"PathPrefix": "/"})
        yield route["NextNode"], Path((), 0.0, is_routed, 0 < at == len(routes) - 1, sources)
        if not is_routed:
            return
