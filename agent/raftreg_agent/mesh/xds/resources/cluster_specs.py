"""Clusters of an upstream, with their targets and settings, before their conversion for Envoy."""

import msgspec

from raftreg.core.config.entries.mesh_settings import BudgetSettings
from raftreg.mesh.balance.pool import PoolSettings
from raftreg.mesh.outside import OutsideTls
from raftreg.mesh.proxy_config import Endpoint, Health, ProxyConfig
from raftreg.mesh.route import Destination, Target
from raftreg.mesh.settings import DEFAULTS, ServiceSettings, balanced
from raftreg.mesh.upstream import MeshTable, UpstreamConfig
from raftreg_agent.mesh.xds.resources.messages import digest


class ClusterSpec(msgspec.Struct, frozen=True, kw_only=True):
    """Targets and settings of a cluster.

    Attributes:
        name: Name of the cluster.
        settings: Settings of the service that is called, not of its fallback targets.
        pool: Settings of load balancing.
        budget: Limit on retries.
        tcp_idle_s: Idle timeout of TCP connections; 0: no limit.
        instances: Instances of each target, in the order in which targets are tried.
        protocol: Protocol of the instances.
    """

    name: str
    settings: ServiceSettings
    pool: PoolSettings
    budget: BudgetSettings
    tcp_idle_s: float
    instances: tuple[tuple[Target, tuple[Endpoint, ...]], ...]
    protocol: str

    @property
    def target(self) -> Target:
        """The target that is tried first."""
        return self.instances[0][0]

    @property
    def has_fallback(self) -> bool:
        """True if there are fallback targets."""
        return len(self.instances) > 1

    @property
    def has_remote(self) -> bool:
        """True if a target is in another datacenter."""
        return any(target.remote for target, _ in self.instances)

    @property
    def has_outside(self) -> bool:
        """True if a target is an outside service."""
        return any(target.outside for target, _ in self.instances)

    @property
    def priorities_before_remote(self) -> int:
        """Most priorities that a call tries before another datacenter; 0 if none is up."""
        up = [target for target, _ in self.instances if not target.down]
        first = next((at for at, target in enumerate(up) if target.peer != up[0].peer), 0)
        return first * (len(self.pool.locality.zones) + 1)

    @property
    def refusal(self) -> str:
        """The first `Target.refusal`, if no instance can be called; otherwise ""."""
        found = next((target.refusal for target, _ in self.instances if target.refusal), "")
        return found if found and not any(each.weight for each in self.endpoints()) else ""

    def endpoints(self) -> list[Endpoint]:
        """Return the instances of all targets."""
        return [each for _, members in self.instances for each in members]


def outside_tls(target: Target) -> OutsideTls | None:
    """Return the TLS that replaces the mesh's for a target."""
    return target.outside.tls if target.outside else None


def cluster_name(upstream: str, destination: Destination) -> str:
    """Return the name of a destination's cluster. Each upstream has clusters of its own.

    The name changes with the TLS or refusal of a target. Envoy would go on using a cluster of the
    same name until the new one is ready, and for good if it refuses that. It also changes when a
    target gets `rules`, so that plaintext instances can't arrive before the route that guards them.
    """
    name = f"{upstream}/{destination.targets[0].id}"
    local = [each for each in destination.targets if not each.remote]
    rules = [outside_tls(each) or each.refusal for each in local]
    rules += [each.id for each in local if each.rules]
    return f"{name}/{digest(rules)}" if any(rules) else name


def cluster_specs(upstream: str, config: ProxyConfig, table: MeshTable) -> list[ClusterSpec]:
    """Return the clusters of an upstream.

    Args:
        upstream: Name of the upstream.
        config: Configuration of the proxy.
        table: The tables compiled from `config`.
    """
    routes = table.upstreams[upstream].routes
    own = table.settings.get(routes.service, DEFAULTS)
    found: dict[str, ClusterSpec] = {}
    for leg in routes.legs():
        destination = leg.destination
        name = cluster_name(upstream, destination)
        if name in found:
            continue
        settings = table.settings.get(destination.targets[0].service, DEFAULTS)
        denied = _denied(destination, table.upstreams[upstream], config.service)
        found[name] = ClusterSpec(
            name=name,
            settings=settings,
            pool=balanced(settings, destination.load_balancer, table.zone),
            budget=own.budget,
            tcp_idle_s=own.tcp_idle_s,
            instances=tuple(
                (each, _members(each, config, is_denied=each in denied))
                for each in destination.targets
            ),
            protocol=routes.protocol,
        )
    return list(found.values())


def _denied(destination: Destination, upstream: UpstreamConfig, caller: str) -> list[Target]:
    """Return the targets whose `rules` deny some or all calls, and that no route guards.

    Routes apply the intentions of an HTTP destination's first target. Envoy can't do that for
    fallback targets. As in our sidecar, a call that the first target denies has no fallback.
    """
    rules = upstream.target_intentions
    denied = [
        each
        for each in destination.targets
        if each.id in rules and not rules[each.id].decide(caller).allowed
    ]
    if destination.targets[0] not in denied:
        return denied
    return list(destination.targets) if upstream.routes.protocol == "tcp" else denied[1:]


def _members(target: Target, config: ProxyConfig, *, is_denied: bool) -> tuple[Endpoint, ...]:
    """Return the instances of a target; if it is `_denied`, only those with a sidecar."""
    return tuple(
        each
        for each in config.endpoints.get(target.id, ())
        if each.health is Health.PASSING or not target.only_passing
        if not is_denied or (each.secure and not target.outside)
    )
