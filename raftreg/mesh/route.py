"""Routing table of a service, compiled from its discovery chain. Pure.

`raftreg.core.config.chain` combines routers, splitters and resolvers to a graph. Here the graph
becomes a list of rules. Each rule has legs, among which its calls are split by weight, and each leg
has targets in the order of failover. All objects that a call needs are created in advance.
https://developer.hashicorp.com/consul/docs/manage-traffic/discovery-chain
"""

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from itertools import accumulate
from typing import Any, Final

import msgspec

from raftreg.core.config.chain_graph import Chain, ChainNode, ChainResolver, ChainRoute, ChainSplit
from raftreg.core.config.entries.routing import LoadBalancer, RouteDestination, RouteHTTPMatch
from raftreg.core.config.entries.settings import MeshConfigError
from raftreg.durations import parse_duration
from raftreg.errors import InvalidRequest
from raftreg.mesh.balance.hashing import HashPolicy, check_policies, hash_call
from raftreg.mesh.header_changes import HeaderChanges, Rewrite, header_changes
from raftreg.mesh.intention import CallerRules
from raftreg.mesh.match import Condition, all_of, always, from_sources, http_condition
from raftreg.mesh.outside import Outside
from raftreg.mesh.rollout.legs import STICKY_NUMBERS, Leg
from raftreg.mesh.types import Call, Instance, Randomness

#: Default time limit of a connection to an instance.
CONNECT_S: Final = 5.0
#: End of the subset of a remote target whose instances get no calls in their own datacenter.
STANDBY: Final = "_standby"
#: TCP and TLS take up to three round trips to another datacenter.
REMOTE_CONNECT_S_MIN: Final = 2.0
_GOLDEN: Final = 0x9E37_79B9_7F4A_7C15
_MASK: Final = (1 << 64) - 1


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """A set of instances that calls are sent to.

    Attributes:
        id: Id in the discovery chain.
        service: Name of the service.
        subset: Name of a subset of its instances; "": all.
        datacenter: Datacenter of the instances.
        filter: Filter expression over health entries for the instances; "": none. The agent applies
            it.
        only_passing: Whether instances with warning checks are excluded.
        connect_timeout_s: Time limit of a connection.
        sni: Server name in TLS.
        external: Whether it is outside the mesh.
        remote: Whether it is in another datacenter than the caller.
        down: Whether that datacenter is down, so that failover tries the target last.
        strict: Whether instances without a sidecar are left out.
        refusal: Reason why it takes no calls; "": none.
        outside: How it is called, if it is an outside service.
        rules: Intentions that the caller applies; None if it has none to apply.
    """

    id: str
    service: str
    subset: str = ""
    datacenter: str = ""
    filter: str = ""
    only_passing: bool = False
    connect_timeout_s: float = CONNECT_S
    sni: str = ""
    external: bool = False
    remote: bool = False
    down: bool = False
    strict: bool = False
    refusal: str = ""
    outside: Outside | None = None
    rules: CallerRules | None = None

    @property
    def name(self) -> str:
        """Name for messages: `api`, or `v2.api` for a subset."""
        return f"{self.subset}.{self.service}" if self.subset else self.service

    @property
    def peer(self) -> str:
        """Name of a remote datacenter; "" for the local one."""
        return self.datacenter if self.remote else ""

    def members(self, instances: Sequence[Instance]) -> Sequence[Instance]:
        """Return the instances of the target, out of those that meet its `filter`."""
        return [each for each in instances if each.passing] if self.only_passing else instances


class Destination(msgspec.Struct, frozen=True, kw_only=True):
    """Destination of a leg.

    Attributes:
        targets: The first is the destination itself. The others follow if it has no healthy
            instance.
        load_balancer: Load balancing policy; None: as in the settings of the service.
        request_timeout_s: Time limit of a call; 0: no limit; None: not set.
        standby: Ids of the targets to which a split gives no calls, as after a rollback.
    """

    targets: tuple[Target, ...]
    load_balancer: LoadBalancer | None = None
    request_timeout_s: float | None = None
    standby: frozenset[str] = frozenset()


class RouteRetry(msgspec.Struct, frozen=True, kw_only=True):
    """Retry settings of a route.

    Attributes:
        retries_max: Number of retries; None: not set.
        conditions: Conditions with the names of Envoy (`5xx`, `reset`, `connect-failure`).
        statuses: Further status codes.
    """

    retries_max: int | None = None
    conditions: tuple[str, ...] = ()
    statuses: tuple[int, ...] = ()


class Routed(msgspec.Struct, frozen=True, kw_only=True):
    """Destination of a call, and the changes on its way.

    Attributes:
        route: Name of the rule, for metrics.
        destination: Destination of the call.
        request: Changes of the request headers.
        response: Changes of the response headers.
        rewrite: Change of the path; None: no change.
        timeout_s: Time limit of the whole call; 0: no limit; None: not set.
        idle_timeout_s: Time limit without any data; 0: no limit; None: not set.
        retry: Retry settings of the route; None: none.
        version: Version that a rollout compares by these calls; None: there is no rollout.
        unchanged: Whether there are no changes. Computed from the fields above.
    """

    route: str
    destination: Destination
    request: HeaderChanges = HeaderChanges()
    response: HeaderChanges = HeaderChanges()
    rewrite: Rewrite | None = None
    timeout_s: float | None = None
    idle_timeout_s: float | None = None
    retry: RouteRetry | None = None
    version: Leg | None = None
    unchanged: bool = True

    def __post_init__(self) -> None:
        unchanged = not (self.request or self.response or self.rewrite is not None)
        msgspec.structs.force_setattr(self, "unchanged", unchanged)


class _Rule:
    """A condition, and the legs among which its calls are split.

    Args:
        condition: The condition.
        legs: Destinations.
        weights: Weight of each leg.
    """

    __slots__ = ("_ends", "condition", "legs")

    def __init__(
        self, condition: Condition, legs: Sequence[Routed], weights: Sequence[float]
    ) -> None:
        self.condition = condition
        self.legs = tuple(legs)
        total = sum(weights)
        self._ends = [end / total for end in accumulate(weights)]

    def leg(self, at: float) -> Routed:
        """Return the leg at a position in [0, 1). A leg of weight 0 is never returned."""
        return self.legs[min(bisect_right(self._ends, at), len(self.legs) - 1)]

    def shares(self) -> list[tuple[Routed, float]]:
        """Return each leg with its share of the calls."""
        starts = [0.0, *self._ends]
        widths = [end - start for start, end in zip(starts, self._ends, strict=False)]
        return list(zip(self.legs, widths, strict=True))


class RoutingTable:
    """Routes of the calls to one service. Created by `compile_routes`.

    Attributes:
        service: Name of the service.
        protocol: Its protocol.
        targets: All targets of its routes, by id.
        only: Result for all calls if there is no choice; otherwise None.
    """

    def __init__(
        self,
        service: str,
        protocol: str,
        rules: Sequence[_Rule],
        targets: Mapping[str, Target],
        sticky: tuple[HashPolicy, ...],
    ) -> None:
        self.service = service
        self.protocol = protocol
        self.targets = targets
        self._rules = tuple(rules)
        first = self._rules[0] if self._rules else None
        alike = first is not None and first.condition is always and len(first.legs) == 1
        self.only = first.legs[0] if first is not None and alike else None
        self._sticky = sticky

    def route(self, call: Call, rng: Randomness) -> Routed | None:
        """Find the route of a call: the first rule that it meets, and a leg by weight.

        Takes a random number only if there is a choice. Returns None if no rule is met.
        """
        for rule in self._rules:
            if rule.condition(call):
                return rule.legs[0] if len(rule.legs) == 1 else rule.leg(self._position(call, rng))
        return None

    def legs(self) -> list[Routed]:
        """Return all possible results of `route`."""
        return [leg for rule in self._rules for leg in rule.legs]

    def shares(self) -> list[list[tuple[Routed, float]]]:
        """Return the legs of each rule with their shares of its calls, which add up to 1.

        For Envoy, which routes by itself. Rules are in the order in which they are checked.
        """
        return [rule.shares() for rule in self._rules]

    def sticky_number(self, call: Call, rng: Randomness) -> int | None:
        """Return a number for the part of a call by which its leg is chosen.

        A rollout must know which calls depend on each other. A call without this part gets a random
        number. None: the split is not sticky.
        """
        if not self._sticky:
            return None
        hashed = hash_call(call, self._sticky)
        # `_position` depends on the highest bits of a product, so this number tells nothing of it.
        return int(rng.random() * STICKY_NUMBERS) if hashed is None else hashed % STICKY_NUMBERS

    def _position(self, call: Call, rng: Randomness) -> float:
        """Return the position of a call among the legs, in [0, 1).

        It is random, or the same for calls with the same hash if the split is sticky.
        """
        hashed = hash_call(call, self._sticky) if self._sticky else None
        if hashed is None:
            return rng.random()
        # Mixed again (Fibonacci hashing), so that legs do not coincide with parts of a hash ring.
        return (hashed * _GOLDEN & _MASK) / 2.0**64


def compile_routes(
    chain: object,
    *,
    sticky: Sequence[HashPolicy] = (),
    datacenter: str = "",
    down: Sequence[str] = (),
    strict: Sequence[str] = (),
    refusals: Mapping[str, str] | None = None,
    outside: Mapping[str, Outside] | None = None,
    plaintext: Mapping[str, CallerRules] | None = None,
) -> RoutingTable:
    """Compile the routing table of a service.

    Args:
        chain: Its discovery chain, as in the response of `/v1/discovery-chain`.
        sticky: Parts of a call by which a split always chooses the same leg; empty: random legs.
        datacenter: Datacenter of the caller; "": unknown.
        down: Datacenters that are down.
        strict: See `ProxyConfig`.
        refusals: Likewise.
        outside: Likewise.
        plaintext: Likewise.

    Raises:
        MeshConfigError: The chain is invalid; the text names the place.
    """
    try:
        found = msgspec.convert(chain, Chain)
    except (msgspec.ValidationError, RecursionError) as error:
        raise MeshConfigError(f"the discovery chain can't be read: {error}") from error
    check_policies(sticky)
    targets = {key: _target(found, key, datacenter, down, strict) for key in found["Targets"]}
    for key, target in targets.items():
        listed = (outside or {}).get(key)
        rules = listed or (plaintext or {}).get(key)
        targets[key] = msgspec.structs.replace(
            target,
            refusal=(refusals or {}).get(key, ""),
            outside=listed,
            rules=rules if rules and rules.restricts else None,
        )
    return _Compiler(found, tuple(sticky), targets).compile()


def direct_routes(
    service: str, *, protocol: str = "http", connect_timeout_s: float = CONNECT_S
) -> RoutingTable:
    """Return the routing table of a service without configuration entries: all calls go to it."""
    target = Target(id=service, service=service, connect_timeout_s=connect_timeout_s)
    leg = Routed(route="/", destination=Destination(targets=(target,)))
    return RoutingTable(service, protocol, [_Rule(always, [leg], [1.0])], {target.id: target}, ())


def exposed_routes(name: str, paths: Mapping[str, str]) -> RoutingTable:
    """Return a routing table with single paths. Other paths have no route.

    Args:
        name: Name of the upstream.
        paths: Target id of each path.
    """
    targets = {id_: Target(id=id_, service=name) for id_ in paths.values()}
    rules = [
        _Rule(
            http_condition({"PathExact": path}, name),
            [Routed(route=path, destination=Destination(targets=(targets[id_],)))],
            [1.0],
        )
        for path, id_ in paths.items()
    ]
    return RoutingTable(name, "http", rules, targets, ())


class _Compiler:
    """Compilation of one routing table."""

    def __init__(
        self, chain: Chain, sticky: tuple[HashPolicy, ...], targets: dict[str, Target]
    ) -> None:
        self._chain = chain
        self._sticky = sticky
        self._destinations: dict[str, Destination] = {}
        self._targets = targets

    def compile(self) -> RoutingTable:
        start = self._chain["StartNode"]
        node = self._node(start)
        if node["Type"] == "router":
            rules = [self._rule(each, at) for at, each in enumerate(node.get("Routes", ()))]
        else:
            rules = [
                self._split_rule(always, Routed(route="/", destination=_NO_DESTINATION), start)
            ]
        chain = self._chain
        return RoutingTable(
            chain["ServiceName"], chain["Protocol"], rules, self._targets, self._sticky
        )

    def _node(self, key: str) -> ChainNode:
        node = self._chain["Nodes"].get(key)
        if node is None:
            raise MeshConfigError(f"Nodes: there is no {key[:256]!r}, though the chain leads there")
        return node

    def _rule(self, route: ChainRoute, at: int) -> _Rule:
        definition = route["Definition"]
        where = f"Routes[{at}]"
        match = definition.get("Match", {})
        http = match.get("HTTP", {})
        conditions = [http_condition(http, f"{where}.Match.HTTP")]
        if sources := match.get("Raftreg", {}).get("Sources"):
            conditions.insert(0, from_sources(sources))
        base = _routed(definition.get("Destination", {}), http, where)
        return self._split_rule(all_of(conditions), base, route["NextNode"])

    def _split_rule(self, condition: Condition, base: Routed, key: str) -> _Rule:
        """Return a rule with the legs of a splitter, or with one leg for a resolver."""
        node = self._node(key)
        if node["Type"] != "splitter":
            return _Rule(condition, [self._leg(base, None, key)], [1.0])
        splits = [split for split in node.get("Splits", ()) if split["Weight"] > 0]
        if not splits:
            raise MeshConfigError(f"Nodes[{key[:256]!r}].Splits: no leg has a weight")
        legs = [self._leg(base, split, split["NextNode"]) for split in splits]
        return _Rule(condition, legs, [split["Weight"] for split in splits])

    def _leg(self, base: Routed, split: ChainSplit | None, key: str) -> Routed:
        """Return the result for calls that go to one destination.

        Header changes of the split are made first and those of the route last, as Envoy does with
        those of a weighted cluster and of its route.
        """
        destination = self._destination(key)
        given = split["Definition"] if split else {}
        timeout_s = base.timeout_s
        version = given.get("Raftreg", {}).get("Leg")
        return msgspec.structs.replace(
            base,
            destination=destination,
            request=header_changes(given.get("RequestHeaders")).then(base.request),
            response=header_changes(given.get("ResponseHeaders")).then(base.response),
            timeout_s=destination.request_timeout_s if timeout_s is None else timeout_s,
            version=Leg(version) if version and not destination.targets[0].remote else None,
        )

    def _destination(self, key: str) -> Destination:
        found = self._destinations.get(key)
        if found is None:
            node = self._node(key)
            resolver = node.get("Resolver")
            if resolver is None:
                raise MeshConfigError(f"Nodes[{key[:256]!r}]: must be a resolver")
            targets = tuple(self._target(each, key) for each in _target_ids(resolver))
            found = self._destinations[key] = Destination(
                targets=targets,
                standby=frozenset(each.id for each in targets[1:] if self._is_standby(each)),
                load_balancer=node.get("LoadBalancer"),
                request_timeout_s=_limit_s(
                    resolver.get("RequestTimeout"), f"Nodes[{key}].Resolver.RequestTimeout"
                ),
            )
        return found

    def _is_standby(self, target: Target) -> bool:
        """Return whether splits give a target only the weight 0. In a rollout, none is standby."""
        nodes = self._chain["Nodes"]
        splits = [
            split
            for node in nodes.values()
            for split in node.get("Splits", ())
            if nodes.get(split["NextNode"], node).get("Resolver", {}).get("Target") == target.id
        ]
        if not splits:
            return target.remote and target.subset.endswith(STANDBY)
        return not any(
            it["Weight"] or "Leg" in it["Definition"].get("Raftreg", {}) for it in splits
        )

    def _target(self, key: str, node: str) -> Target:
        found = self._targets.get(key)
        if found is None:
            raise MeshConfigError(
                f"Targets: there is no {key[:256]!r}, though {node!r} leads there"
            )
        return found


_NO_DESTINATION: Final = Destination(targets=())


def _target_ids(resolver: ChainResolver) -> list[str]:
    others = resolver.get("Failover", {}).get("Targets", ())
    return list(dict.fromkeys([resolver["Target"], *others]))


def _target(
    chain: Chain, key: str, datacenter: str, down: Sequence[str], strict: Sequence[str]
) -> Target:
    """Read a target. `datacenter` is that of the caller; "": no target counts as remote."""
    given = chain["Targets"][key]
    remote = bool(datacenter) and given["Datacenter"].lower() != datacenter.lower()
    connect_s = seconds(given.get("ConnectTimeout"), f"Targets[{key}].ConnectTimeout") or CONNECT_S
    return Target(
        id=key,
        service=given["Service"],
        subset=given.get("ServiceSubset", ""),
        datacenter=given["Datacenter"],
        filter=given["Subset"].get("Filter", ""),
        only_passing=given["Subset"].get("OnlyPassing", False),
        connect_timeout_s=max(connect_s, REMOTE_CONNECT_S_MIN) if remote else connect_s,
        sni=given["SNI"],
        external=given.get("External", False),
        remote=remote,
        down=given["Datacenter"] in down,
        strict=key in strict,
    )


def _routed(destination: RouteDestination, match: RouteHTTPMatch, where: str) -> Routed:
    """Return the settings of a route, still without a destination."""
    place = f"{where}.Destination"
    return Routed(
        route=_name(match),
        destination=_NO_DESTINATION,
        request=header_changes(destination.get("RequestHeaders")),
        response=header_changes(destination.get("ResponseHeaders")),
        rewrite=_rewrite(destination, match, where),
        timeout_s=_limit_s(destination.get("RequestTimeout"), f"{place}.RequestTimeout"),
        idle_timeout_s=_limit_s(destination.get("IdleTimeout"), f"{place}.IdleTimeout"),
        retry=_retry(destination),
    )


def _name(match: Mapping[str, Any]) -> str:
    path = match.get("PathExact") or match.get("PathPrefix") or match.get("PathRegex") or "/"
    return str(path)


def _rewrite(destination: RouteDestination, match: RouteHTTPMatch, where: str) -> Rewrite | None:
    """Return the change of the path; None if the route has no `PrefixRewrite`."""
    beginning = destination.get("PrefixRewrite")
    if not beginning:
        return None
    matched = match.get("PathExact") or match.get("PathPrefix")
    if not matched:
        raise MeshConfigError(f"{where}.Destination.PrefixRewrite: needs PathExact or PathPrefix")
    joins = beginning.endswith("/") and not matched.endswith("/")
    return Rewrite(len(matched), beginning, joins)


def _retry(destination: RouteDestination) -> RouteRetry | None:
    """Return the retries that a route sets; None if the service's settings apply."""
    conditions = list(destination.get("RetryOn", ()))
    if destination.get("RetryOnConnectFailure"):
        conditions.append("connect-failure")
    statuses = tuple(destination.get("RetryOnStatusCodes", ()))
    retries_max = destination.get("NumRetries") or None
    if not conditions and not statuses and retries_max is None:
        return None
    return RouteRetry(
        retries_max=retries_max, conditions=tuple(dict.fromkeys(conditions)), statuses=statuses
    )


def seconds(text: str | None, where: str) -> float | None:
    """Parse a duration. Return None for an empty text and for 0.

    Raises:
        MeshConfigError: It is invalid or negative.
    """
    found = _duration(text, where)
    if found is not None and found < 0:
        raise MeshConfigError(f"{where}: must be >= 0, not {text}")
    return found


def _limit_s(text: str | None, where: str) -> float | None:
    """Parse a time limit of Consul, where a negative one means no limit, and 0 the default.

    Returns:
        Seconds; 0: no limit; None: the default.

    Raises:
        MeshConfigError: It is not a duration.
    """
    found = _duration(text, where)
    return None if found is None else max(found, 0.0)


def _duration(text: str | None, where: str) -> float | None:
    try:
        return (parse_duration(text) or None) if text else None
    except InvalidRequest as error:
        raise MeshConfigError(f"{where}: {error.message}") from error
