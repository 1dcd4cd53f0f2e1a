"""Order in which an Envoy receives changes, so that no call goes to a missing cluster. Pure.

    new clusters -> their endpoints -> routes and listeners that use them -> old clusters removed

Envoy's documentation requires this order ("make before break"):
https://www.envoyproxy.io/docs/envoy/latest/api-docs/xds_protocol#eventual-consistency-considerations

Envoy sends a request for each kind of resources (for endpoints, routes and secrets: for each
resource) with the version that it has. So the agent knows which clusters are ready, and which
version was refused: one that was sent twice and that Envoy still does not have.
"""

import hashlib
import math
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from raftreg.runtime.steps import Steps
from raftreg_agent.mesh.xds.resources.build import Kind, Resources
from raftreg_agent.mesh.xds.resources.messages import Json, digest

#: Unused clusters stay for this time, as they may have calls in flight.
KEEP_S: Final = 15.0
#: Longest time that routes wait for their clusters.
CLUSTER_WAIT_S: Final = 5.0
#: A refused version is sent again after this time, as the response may have been lost.
REPEAT_S: Final = 60.0
#: Envoy requests all resources of these kinds at once.
WHOLE: Final = frozenset({Kind.CLUSTER, Kind.LISTENER})

_MISSES_MAX: Final = 2


class DiscoveryRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A request of Envoy for resources.

    Attributes:
        kind: Kind of the resources.
        names: Names of the resources; empty for all.
        version: Version that Envoy has; "" for none.
    """

    kind: Kind
    names: tuple[str, ...] = ()
    version: str = ""


class DiscoveryResponse(msgspec.Struct, frozen=True):
    """Resources for Envoy, with their version."""

    version: str
    resources: tuple[Json, ...]


class _Item(msgspec.Struct, frozen=True):
    """A resource with its version, and the clusters that it needs."""

    resource: Json
    version: str
    needs: frozenset[str] = frozenset()


class _Sent(msgspec.Struct):
    """The last response to one subscription of Envoy.

    Attributes:
        version: Version of the response.
        names: Names of its resources.
        misses: Number of later requests in a row without this version, less the expected ones.
        repeat_s: Time to send a refused version again.
    """

    version: str
    names: frozenset[str]
    misses: int = 0
    repeat_s: float = math.inf

    @property
    def refused(self) -> bool:
        """True if Envoy refuses the version.

        A single miss may be a lost response or a restarted Envoy.
        """
        return self.misses >= _MISSES_MAX


_Items = Mapping[str, _Item]
_Topic = tuple[Kind, tuple[str, ...]]


class UpdateOrder:
    """The resources that one Envoy has, and the next ones to send."""

    def __init__(self) -> None:
        #: Resources that Envoy should have in the end; None before the first `update`.
        self._wanted: dict[Kind, _Items] | None = None
        #: Resources that Envoy may have now.
        self._visible: dict[Kind, dict[str, _Item]] = {kind: {} for kind in Kind}
        #: Unused clusters, with the time at which each is removed from `_visible`.
        self._removed: dict[str, float] = {}
        self._changed_s = -math.inf
        #: True while routes or listeners wait for their clusters.
        self._is_waiting = False
        self._sent: dict[_Topic, _Sent] = {}
        #: Clusters that Envoy has, and those whose endpoints it has.
        self._clusters: frozenset[str] = frozenset()
        self._with_endpoints: set[str] = set()
        self._pending: frozenset[str] = frozenset()

    # -- input ---------------------------------------------------------------------------------

    def update(self, resources: Resources, now_s: float) -> Steps[None]:
        """Set the resources that Envoy should have. Only the last step changes something."""
        wanted: dict[Kind, _Items] = {}
        for kind, found in resources.by_kind.items():
            items = wanted[kind] = {}
            for name, each in found.items():
                items[name] = _item(kind, name, each, resources)
                yield
        for name in self._visible[Kind.CLUSTER]:
            if name in wanted[Kind.CLUSTER]:
                self._removed.pop(name, None)
            else:
                self._removed.setdefault(name, now_s + KEEP_S)
        self._wanted, self._pending = wanted, resources.pending
        self._changed_s = now_s
        self._release(now_s)

    def observe(self, request: DiscoveryRequest, now_s: float) -> bool:
        """Record the version that Envoy has, and detect refused versions.

        Return True if routes or listeners were waiting for clusters: they may be ready to send now.
        """
        topic = (request.kind, request.names)
        sent = self._sent.get(topic)
        if sent is not None:
            sent.misses = sent.misses + 1 if request.version != sent.version else 0
            sent.repeat_s = min(sent.repeat_s, now_s + REPEAT_S) if sent.refused else math.inf
        if request.kind is Kind.CLUSTER:
            self._clusters = self._names_of(request, sent)
        elif request.kind is Kind.ENDPOINTS:
            if request.version:
                self._with_endpoints.update(request.names)
            else:
                self._with_endpoints.difference_update(request.names)
        if not self._is_waiting:
            return False
        self._release(now_s)
        return True

    def _names_of(self, request: DiscoveryRequest, sent: _Sent | None) -> frozenset[str]:
        """Return the names of the clusters that Envoy has."""
        if sent is not None and sent.version == request.version:
            return sent.names
        visible = self._visible[Kind.CLUSTER]
        return frozenset(visible) if request.version == _version(visible.values()) else frozenset()

    # -- output --------------------------------------------------------------------------------

    def answer(self, request: DiscoveryRequest, now_s: float) -> DiscoveryResponse | None:
        """Return the resources to send now, and record that they were sent.

        The caller must have passed the request to `observe` before.

        Returns:
            None if there are no resources yet, or if Envoy has them already, has to wait for
            clusters first, or refuses them. A refused version is sent again every `REPEAT_S`.
        """
        if self._wanted is None:
            return None
        if now_s >= self._next_s():
            self._release(now_s)
        found = self._found(request)
        if not found and request.kind not in WHOLE:
            return None
        version = _version(found.values())
        if version == request.version or self._knows_more(request):
            return None
        topic = (request.kind, request.names)
        sent = self._sent.get(topic)
        if sent is None or sent.version != version:
            self._sent[topic] = _Sent(version, frozenset(found))
            self._expect_new_subscriptions(request.kind)
        elif sent.refused:
            if now_s < sent.repeat_s:
                return None
            sent.repeat_s = now_s + REPEAT_S
        return DiscoveryResponse(version, tuple(each.resource for each in found.values()))

    def _expect_new_subscriptions(self, changed: Kind) -> None:
        """Allow one more miss for endpoints: a changed cluster requests them without a version."""
        for (kind, _), sent in self._sent.items() if changed is Kind.CLUSTER else ():
            if kind is Kind.ENDPOINTS and not sent.refused:
                sent.misses -= 1

    def _knows_more(self, request: DiscoveryRequest) -> bool:
        """Return whether a response would take away what Envoy has from an earlier agent process.

        Envoy keeps the endpoints of a pending cluster, and listeners that wait for their clusters.
        """
        is_inherited = bool(request.version) and (request.kind, request.names) not in self._sent
        if is_inherited and request.kind is Kind.LISTENER and self._wanted is not None:
            return self._visible[Kind.LISTENER].keys() != self._wanted[Kind.LISTENER].keys()
        return is_inherited and not self._pending.isdisjoint(request.names)

    def due_s(self) -> float:
        """Return the monotonic time of the next change without a request; infinite for never."""
        return min(self._next_s(), *(each.repeat_s for each in self._sent.values()), math.inf)

    def refused(self) -> list[str]:
        """Return kinds and names of the resources that Envoy refuses."""
        return sorted(
            " ".join((kind.name.lower(), *names))
            for (kind, names), sent in self._sent.items()
            if sent.refused
        )

    def _next_s(self) -> float:
        """Return the time at which the visible resources change, whatever Envoy sends."""
        late_s = self._changed_s + CLUSTER_WAIT_S if self._is_waiting else math.inf
        return min(late_s, *self._removed.values(), math.inf)

    def _found(self, request: DiscoveryRequest) -> dict[str, _Item]:
        """Return the visible resources that a request names; all for the kinds in `WHOLE`."""
        visible = self._visible[request.kind]
        if request.kind in WHOLE:
            return visible
        return {name: visible[name] for name in request.names if name in visible}

    # -- the order -----------------------------------------------------------------------------

    def _release(self, now_s: float) -> None:
        """Update the visible resources.

        New clusters become visible at once, and routes and listeners when their clusters are ready.
        Unused clusters are removed after `KEEP_S`.
        """
        wanted = self._wanted
        if wanted is None:
            return
        for name in [name for name, until_s in self._removed.items() if until_s <= now_s]:
            del self._removed[name]
            self._with_endpoints.discard(name)
        for name in self._visible[Kind.SECRET].keys() - wanted[Kind.SECRET].keys():
            self._sent.pop((Kind.SECRET, (name,)), None)
        self._visible[Kind.SECRET] = dict(wanted[Kind.SECRET])
        for kind in (Kind.CLUSTER, Kind.ENDPOINTS):
            before = self._visible[kind]
            kept = {name: before[name] for name in self._removed if name in before}
            self._visible[kind] = {**kept, **wanted[kind]}
        late = now_s >= self._changed_s + CLUSTER_WAIT_S
        for kind in (Kind.ROUTES, Kind.LISTENER):
            self._visible[kind] = self._routes_or_listeners(
                wanted[kind], self._visible[kind], late=late
            )
        self._is_waiting = any(
            self._visible[kind] != wanted[kind] for kind in (Kind.ROUTES, Kind.LISTENER)
        )

    def _routes_or_listeners(
        self, wanted: _Items, before: _Items, *, late: bool
    ) -> dict[str, _Item]:
        """Return the routes or listeners to send.

        Args:
            wanted: The new ones, used if their clusters are ready.
            before: Those that Envoy has, used otherwise.
            late: Do not wait for clusters any longer.
        """
        found = {}
        for name, item in wanted.items():
            if late or all(map(self._is_ready, item.needs)):
                found[name] = item
            elif name in before:
                found[name] = before[name]
        return found

    def _is_ready(self, cluster: str) -> bool:
        has_no_endpoints = cluster not in self._visible[Kind.ENDPOINTS]
        return cluster in self._clusters and (has_no_endpoints or cluster in self._with_endpoints)


def _item(kind: Kind, name: str, resource: Json, resources: Resources) -> _Item:
    return _Item(resource, digest(resource), resources.needs.get((kind, name), frozenset()))


def _version(items: Iterable[_Item]) -> str:
    """Return a common version of several resources."""
    joined = " ".join(sorted(each.version for each in items))
    return hashlib.sha256(joined.encode()).hexdigest()[:16]
