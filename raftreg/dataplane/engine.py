"""`MeshEngine`: runs the decisions of `raftreg.mesh` with a clock and a configuration."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from random import Random

import re2  # noqa: F401  # new intentions must apply even when file descriptors have run out

from raftreg.core.changes import fold
from raftreg.dataplane.long_connections import LongConnections
from raftreg.mesh.decide import Mesh
from raftreg.mesh.events import Event
from raftreg.mesh.proxy_config import (
    Endpoint,
    Health,
    ProxyConfig,
    inbound_table,
    local_instances,
    outbound_table,
)
from raftreg.mesh.resilience.fault import FaultRule, Outage
from raftreg.mesh.types import Instance
from raftreg.mesh.upstream import MeshTable, Moment
from raftreg.runtime.clock import Clock
from raftreg.runtime.steps import at_once

#: Interval at which `sweep` must be called.
SWEEP_S = 1.0


class MeshEngine:
    """Makes the decisions for all calls of one process.

    Args:
        clock: Source of time.
        rng: Source of random numbers.
        outbound_sink: Receives the events of outbound calls; must not raise.
        inbound_sink: Receives the events of inbound calls; must not raise.

    Attributes:
        outbound: Decisions on calls from this process's service to others.
        inbound: Decisions on calls from others to this process's service, its only upstream.
        config: The configuration in use; None before the first one.
        long_connections: Connections that `sweep` ends when they are due.
    """

    def __init__(
        self,
        clock: Clock,
        rng: Random,
        outbound_sink: Callable[[Event], None],
        inbound_sink: Callable[[Event], None],
    ) -> None:
        self._clock = clock
        #: Returns monotonic seconds. An attribute, not a method, as each call needs it several
        #: times.
        self.now_s: Callable[[], float] = clock.monotonic
        self.outbound = Mesh(rng, outbound_sink, moment=self._moment())
        self.inbound = Mesh(rng, inbound_sink, moment=self._moment())
        self.config: ProxyConfig | None = None
        self.long_connections = LongConnections(self._places)
        self._tables = (MeshTable(), MeshTable())
        self._first_seen_s: dict[str, float] = {}

    def unix_s(self) -> float:
        """Return the time in seconds since the Unix epoch."""
        return self._clock.wall()

    def apply(self, config: ProxyConfig) -> None:
        """Replace the configuration completely. Calls under way continue with the previous one.

        Raises:
            MeshConfigError: The configuration is invalid; the previous one stays in use.
        """
        tables = (at_once(outbound_table(config)), inbound_table(config))
        moment = self._moment()
        try:
            self.outbound.configure(tables[0], moment)
            self.inbound.configure(tables[1], moment)
        except Exception:
            self.outbound.configure(self._tables[0], moment)
            raise
        self._tables, self.config = tables, config
        self._update_instances(config, moment.now_s)

    def order_faults(self, rules: Sequence[tuple[float, FaultRule]]) -> None:
        """Set the faults of inbound calls that chaos experiments order; see `Faults.order`."""
        for upstream in self.inbound.upstreams.values():
            upstream.faults.order(rules)

    def order_outages(self, outages: Mapping[str, tuple[float, Outage]]) -> None:
        """Set the outages of called services that chaos experiments order.

        Args:
            outages: Ends in monotonic seconds, and outages, by the folded name of the service.
        """
        for upstream in self.outbound.upstreams.values():
            upstream.faults.order_outage(outages.get(fold(upstream.config.routes.service)))

    def take_hits(self) -> int:
        """Return the calls that chaos experiments have hit since the last call of this method."""
        hits = 0
        for upstream in (*self.inbound.upstreams.values(), *self.outbound.upstreams.values()):
            hits += upstream.faults.hits
            upstream.faults.hits = 0
        return hits

    def sweep(self) -> None:
        """Do time-dependent work; to be called every `SWEEP_S`."""
        now_s = self.now_s()
        self.outbound.sweep(now_s)
        self.inbound.sweep(now_s)
        self.long_connections.sweep(now_s)

    def _places(self, mesh: Mesh, upstream: str) -> set[tuple[str, int]]:
        """Return address and port of each instance of an upstream that is not withdrawn."""
        config = self.config
        assert config is not None
        found: Iterable[Instance | Endpoint] = ()
        if mesh is self.outbound:
            targets = mesh.upstreams[upstream].targets
            found = (each for id_ in targets for each in config.endpoints.get(id_, ()))
        elif config.inbound is not None and not config.inbound.withdrawn:
            found = local_instances(config.inbound).values()
        return {(each.address, each.port) for each in found}

    def _update_instances(self, config: ProxyConfig, now_s: float) -> None:
        """Set the instances of all targets, with the time at which each was first seen."""
        first_seen_s = {
            each.key: self._first_seen_s.get(each.key, now_s)
            for endpoints in config.endpoints.values()
            for each in endpoints
        }
        self._first_seen_s = first_seen_s
        for target_id, endpoints in config.endpoints.items():
            instances = [_instance(each, first_seen_s[each.key]) for each in endpoints]
            critical = [each.key for each in endpoints if each.health is Health.CRITICAL]
            self.outbound.update(target_id, instances, now_s, critical)
        if config.inbound is not None:
            for target_id, local in local_instances(config.inbound).items():
                self.inbound.update(target_id, [local], now_s)

    def _moment(self) -> Moment:
        return Moment(self._clock.monotonic(), self._clock.wall())


def _instance(endpoint: Endpoint, since_s: float) -> Instance:
    return Instance(
        key=endpoint.key,
        address=endpoint.address,
        port=endpoint.port,
        weight=endpoint.weight,
        zone=endpoint.zone,
        passing=endpoint.health is Health.PASSING,
        since_s=since_s,
        secure=endpoint.secure,
    )
