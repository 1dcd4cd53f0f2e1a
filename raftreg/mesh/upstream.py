"""Upstream: the routes to a service with their settings, and its measurements."""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from raftreg.core.config.common_rules import is_http
from raftreg.core.config.entries.mesh_settings import (
    OtherService,
    RateLimitSettings,
    TimeoutSettings,
)
from raftreg.mesh.events import Event
from raftreg.mesh.intention import Intentions
from raftreg.mesh.resilience.budget import RetryBudget
from raftreg.mesh.resilience.customer_shares import CustomerShares
from raftreg.mesh.resilience.fallback import Fallback, upstream_name
from raftreg.mesh.resilience.fault import Faults
from raftreg.mesh.resilience.rate_limit import RateLimit
from raftreg.mesh.resilience.retry import RetryPolicy
from raftreg.mesh.resilience.retry_planner import RetryPlanner
from raftreg.mesh.route import Destination, Routed, RoutingTable, Target
from raftreg.mesh.settings import (
    DEFAULTS,
    ServiceSettings,
    balanced,
    retries_of_route,
    timeouts_of_route,
)
from raftreg.mesh.target import TargetState
from raftreg.mesh.types import Call, Randomness


class UpstreamConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Configuration of a service that can be called.

    Attributes:
        routes: Routes to it.
        intentions: Access rules; None if the called side checks them.
        peer_timeouts: Time limits for callers with a verified identity; None: the same as for all.
        target_intentions: `Target.rules` in compiled form, by target id.
    """

    routes: RoutingTable
    intentions: Intentions | None = None
    peer_timeouts: TimeoutSettings | None = None
    target_intentions: Mapping[str, Intentions] = {}

    def tcp_idle_s(self, settings: ServiceSettings, *, is_peer: bool) -> float:
        """Return the idle timeout of a TCP connection; 0: no limit."""
        return self.peer_timeouts.idle_s if is_peer and self.peer_timeouts else settings.tcp_idle_s


class MeshTable(msgspec.Struct, frozen=True, kw_only=True):
    """Configuration of a proxy.

    Attributes:
        upstreams: Upstreams by the name that callers use.
        settings: Settings by service; defaults for missing ones.
        zone: Zone of the caller; "": unknown.
        revision: Revision, for display.
        at_edge: Whether all calls come from customers (`edge_call`).
        customer_limits: At an edge, the rate limits by address, by service.
        edges: Folded names of the local callers whose calls come from customers.
    """

    upstreams: Mapping[str, UpstreamConfig] = {}
    settings: Mapping[str, ServiceSettings] = {}
    zone: str = ""
    revision: str = ""
    at_edge: bool = False
    customer_limits: Mapping[str, RateLimitSettings] = {}
    edges: frozenset[str] = frozenset()


class Moment(msgspec.Struct, frozen=True):
    """A point in time on both clocks.

    Attributes:
        now_s: Monotonic seconds.
        unix_s: Seconds since the Unix epoch.
    """

    now_s: float
    unix_s: float


class Environment(msgspec.Struct, frozen=True):
    """Dependencies of all upstreams.

    Attributes:
        rng: Source of random numbers.
        sink: Called with each event.
        customer_limits: Buckets for `MeshTable.customer_limits`; changed with the configuration.
        customers: At an edge, the open calls of its customers.
    """

    rng: Randomness
    sink: Callable[[Event], None]
    customer_limits: dict[str, RateLimit] = {}
    customers: CustomerShares = msgspec.field(default_factory=CustomerShares)


class Generation:
    """An upstream of one configuration. Calls keep the generation under which they began.

    A call may last for days, so this refers to no other part of its configuration.

    Args:
        environment: Dependencies of the upstreams.
        upstream: The upstream.
        others: All upstreams of the configuration, by name.

    Attributes:
        upstreams: The upstream and all to which its fallbacks may lead, by name.
        calls: Number of open calls that began under it.
    """

    __slots__ = ("calls", "environment", "upstream", "upstreams")

    def __init__(
        self, environment: Environment, upstream: Upstream, others: Mapping[str, Upstream]
    ) -> None:
        self.environment = environment
        self.upstream = upstream
        self.upstreams = {upstream.name: upstream}
        self.calls = 0
        reached = [upstream]
        for each in reached:
            for step in each.fallback.settings.steps if each.fallback else ():
                other = others.get(upstream_name(step)) if isinstance(step, OtherService) else None
                if other is not None and other.name not in self.upstreams:
                    self.upstreams[other.name] = other
                    reached.append(other)


class Leg(msgspec.Struct, frozen=True):
    """A weighted destination of a route, with the settings that apply to its calls.

    Attributes:
        routed: Destination, and changes to headers and path.
        states: Targets in the order of failover.
        retry: Retry policy.
        timeouts: Time limits.
    """

    routed: Routed
    states: tuple[TargetState, ...]
    retry: RetryPolicy
    timeouts: TimeoutSettings


class Upstream:
    """An upstream in use.

    Measurements are taken over from the previous object where the settings are the same.

    Args:
        name: Name that callers use.
        config: Its configuration.
        table: Configuration of the proxy.
        environment: Random numbers and events.
        moment: Present time.
        before: The previous upstream with this name; None if there was none.

    Attributes:
        targets: Targets by id.
        only: The leg of all calls; None if there are several, or if `allowed_part` is needed.

    Raises:
        MeshConfigError: Its settings are invalid.
    """

    def __init__(
        self,
        name: str,
        config: UpstreamConfig,
        table: MeshTable,
        environment: Environment,
        moment: Moment,
        before: Upstream | None,
    ) -> None:
        self.name = name
        self.config = config
        self.settings = table.settings.get(config.routes.service, DEFAULTS)
        self._environment = environment
        self.targets: dict[str, TargetState] = {}
        self.budget: RetryBudget = self._part(before, "budget", "budget", RetryBudget)
        self.learner: RetryPlanner | None = self._part(before, "learn", "learner", RetryPlanner)
        self.rate_limit: RateLimit | None = self._part(
            before, "rate_limit", "rate_limit", RateLimit
        )
        self.fallback: Fallback | None = self._part(before, "fallback", "fallback", Fallback)
        self.faults: Faults = self._part(
            before,
            "faults",
            "faults",
            lambda rules: Faults(
                rules,
                environment.rng,
                moment.now_s,
                moment.unix_s,
                before.faults if before is not None else None,
            ),
        )
        known = before.targets if before is not None else {}
        self._legs = {
            id(routed): self._make_leg(routed, table, known, moment.now_s)
            for routed in config.routes.legs()
        }
        only = None if config.target_intentions else config.routes.only
        self.only: Leg | None = self._legs[id(only)] if only is not None else None

    def _part(
        self, before: Upstream | None, group: str, name: str, make: Callable[[Any], Any]
    ) -> Any:
        """Return the component that a group of settings configures, such as the rate limit.

        If the group is unchanged, the component of the previous upstream is kept with its
        measurements.

        Args:
            before: The previous upstream; None if there was none.
            group: Attribute of `ServiceSettings` with the group.
            name: Attribute of `Upstream` with the component.
            make: Creates a component from the group.

        Returns:
            The component; None if the group is None, which turns the feature off.
        """
        settings = getattr(self.settings, group)
        if before is not None and getattr(before.settings, group) == settings:
            return getattr(before, name)
        return None if settings is None else make(settings)

    def allowed_part(self, leg: Leg, call: Call) -> Leg | str:
        """Return a leg without the targets whose intentions deny a call.

        If that is the leg's first target, the result is the rule that denies the call.
        """
        if not self.config.target_intentions:
            return leg
        request = call if is_http(self.config.routes.protocol) and call.method else None
        denied = {}
        for state in leg.states:
            rules = self.config.target_intentions.get(state.target.id)
            if rules and not (verdict := rules.decide(call.source, request)).allowed:
                denied[state] = verdict.why
        if leg.states[0] in denied:
            return denied[leg.states[0]]
        states = tuple(state for state in leg.states if state not in denied)
        return msgspec.structs.replace(leg, states=states) if denied else leg

    def denies(self, call: Call, target_id: str) -> bool:
        """Return whether these intentions deny a call that is open to a target."""
        rules = self.config.intentions or self.config.target_intentions.get(target_id)
        request = call if is_http(self.config.routes.protocol) and call.method else None
        return bool(
            rules and not rules.decide(call.source, request, call.source_datacenter).allowed
        )

    def leg(self, routed: Routed) -> Leg:
        """Return the leg for a result of `RoutingTable.route`."""
        return self._legs[id(routed)]

    def _make_leg(
        self, routed: Routed, table: MeshTable, known: Mapping[str, TargetState], now_s: float
    ) -> Leg:
        destination = routed.destination
        settings = retries_of_route(self.settings, routed.retry)
        return Leg(
            routed=routed,
            states=tuple(
                self._target_state(target, destination, table, known, now_s)
                for target in sorted(destination.targets, key=lambda each: each.down)
            ),
            retry=RetryPolicy(settings, self.budget, self._environment.rng, self.learner),
            timeouts=timeouts_of_route(self.settings, routed.timeout_s, routed.idle_timeout_s),
        )

    def _target_state(
        self,
        target: Target,
        destination: Destination,
        table: MeshTable,
        known: Mapping[str, TargetState],
        now_s: float,
    ) -> TargetState:
        """Return the state of a target, and store it in `targets`.

        Routes with the same target share its state. The state of the previous configuration is kept
        if the target and its settings are unchanged.
        """
        made = self.targets.get(target.id)
        if made is not None:
            return made
        settings = table.settings.get(target.service, DEFAULTS)
        is_primary = target.id == destination.targets[0].id  # the others are failover targets
        load_balancer = destination.load_balancer if is_primary else None
        pool = balanced(settings, load_balancer, table.zone)
        state = known.get(target.id)
        if state is None or (state.target, state.settings, state.pool_settings) != (
            target,
            settings,
            pool,
        ):
            state = TargetState(
                self.name,
                target,
                settings,
                pool,
                self._environment.rng,
                self._environment.sink,
                now_s,
            )
        self.targets[target.id] = state
        return state
