"""Clusters of an upstream, with their targets and settings, before their conversion for Envoy."""

from __future__ import annotations

import msgspec

from raftreg.core.config.entries.mesh_settings import BudgetSettings
from raftreg.mesh.balance.pool import PoolSettings
from raftreg.mesh.proxy_config import Endpoint, Health, ProxyConfig
from raftreg.mesh.route import Destination, Target
from raftreg.mesh.settings import DEFAULTS, ServiceSettings, balanced
from raftreg.mesh.upstream import MeshTable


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


def cluster_name(upstream: str, destination: Destination) -> str:
    """Return the name of a destination's cluster. Each upstream has clusters of its own."""
    return f"{upstream}/{destination.targets[0].id}"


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
        found[name] = ClusterSpec(
            name=name,
            settings=settings,
            pool=balanced(settings, destination.load_balancer, table.zone),
            budget=own.budget,
            tcp_idle_s=own.tcp_idle_s,
            instances=tuple((each, _members(each, config)) for each in destination.targets),
            protocol=routes.protocol,
        )
    return list(found.values())


def _members(target: Target, config: ProxyConfig) -> tuple[Endpoint, ...]:
    return tuple(
        each
        for each in config.endpoints.get(target.id, ())
        if each.health is Health.PASSING or not target.only_passing
    )
