"""`Telemetry`: call statistics of one process, for Prometheus and for the registry."""

import asyncio
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

import msgspec
from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from raftreg.core.config.common_rules import is_http
from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.telemetry.breakers import breaker_rows
from raftreg.dataplane.telemetry.calls import CallMeter
from raftreg.dataplane.telemetry.families import PoolUse, families
from raftreg.http.metrics import exposition
from raftreg.mesh.proxy_config import is_exposed
from raftreg.mesh.resilience.recovery import Recoveries
from raftreg.mesh.resilience.retry_planner import Plan
from raftreg.mesh.rollout.legs import LegRow
from raftreg.mesh.stats.breaker_rows import BreakerRow
from raftreg.mesh.stats.causes import CauseRow
from raftreg.mesh.stats.instance_calls import InstanceRow
from raftreg.mesh.stats.path_calls import PathRow
from raftreg.mesh.stats.traffic import CodeClass, Key, Sums, Traffic

SWEEP_EVERY_S: Final = 60.0


class Window(msgspec.Struct, frozen=True):
    """Statistics of the time since the previous window.

    Attributes:
        traffic: Outbound calls, and inbound calls from unknown or remote callers.
        recoveries: Durations of failures, by service.
        legs: Outbound calls to both versions of services in a rollout.
        breakers: Present states of breakers and bulkheads.
        instances: Outbound calls by instance.
        causes: Failures of outbound calls by cause.
        paths: Outbound calls to slow paths.
    """

    traffic: Traffic
    recoveries: dict[str, Recoveries]
    legs: tuple[LegRow, ...] = ()
    breakers: tuple[BreakerRow, ...] = ()
    instances: tuple[InstanceRow, ...] = ()
    causes: tuple[CauseRow, ...] = ()
    paths: tuple[PathRow, ...] = ()


class Telemetry(Collector):
    """Counts calls.

        telemetry = Telemetry()
        engine = MeshEngine(clock, rng, telemetry.outbound.tell, telemetry.inbound.tell)
        telemetry.watch(engine)

    Attributes:
        outbound: Receives the events of outbound calls.
        inbound: Receives the events of inbound calls.
        pools: Returns the use of connection pools; set by the owner of the pools.
    """

    def __init__(self) -> None:
        self.outbound = CallMeter()
        self.inbound = CallMeter()
        self.pools: Callable[[], Iterable[PoolUse]] = tuple
        self._engine: MeshEngine | None = None
        self._traffic = Traffic()
        self._swept_s = -math.inf

    def watch(self, engine: MeshEngine) -> None:
        """Set the engine whose state is shown in the metrics, and which gets retry plans."""
        self._engine = engine

    # -- Prometheus ------------------------------------------------------------------------------

    async def page(self) -> bytes:
        """Return all metrics in Prometheus's text format (`CONTENT_TYPE_PLAIN_0_0_4`).

        The event loop runs between parts of the page, as many series take many milliseconds.
        """
        written, name = [], ""
        for part in self._parts():
            written.append(exposition.written(part, begins=part.name != name))
            name = part.name
            await asyncio.sleep(0)
        return "".join(written).encode()

    def collect(self) -> Iterator[Metric]:
        """Return all metric families, for a registry of `prometheus_client`."""
        whole: dict[str, Metric] = {}
        for part in self._parts():
            if whole.setdefault(part.name, part) is not part:
                whole[part.name].samples += part.samples
        return iter(whole.values())

    def _parts(self) -> Iterator[Metric]:
        self._move_counts()
        return families(self.outbound, self.inbound, self._engine, self.pools())

    # -- registry --------------------------------------------------------------------------------

    def take(self) -> Window:
        """Return the statistics since the last call of this method."""
        self._move_counts()
        self._end_idle_series()
        traffic, self._traffic = self._traffic, Traffic()
        breakers = () if self._engine is None else breaker_rows(self._engine)
        return Window(
            traffic,
            self._recoveries(),
            self.outbound.take_legs(),
            breakers,
            self.outbound.take_instances(),
            self.outbound.causes.take(),
            self.outbound.paths.take(),
        )

    def adopt(self, plans: Mapping[str, Plan | None]) -> None:
        """Use the registry's retry plans by service; services without an entry keep theirs.

        Args:
            plans: None for a service whose plan the process makes from its own calls.
        """
        if self._engine is None:
            return
        for upstream in self._engine.outbound.upstreams.values():
            service = upstream.config.routes.service
            if upstream.learner is not None and service in plans:
                upstream.learner.adopt(plans[service])

    def services(self) -> list[str]:
        """Return the services that can be called and have learned retry delays."""
        if self._engine is None:
            return []
        upstreams = self._engine.outbound.upstreams.values()
        return sorted({each.config.routes.service for each in upstreams if each.learner})

    def _move_counts(self) -> None:
        """Add the meters' new counts to the current window.

        Inbound calls of an identified local caller are skipped: its own sidecar reports them. Only
        it can't know which TCP connections were blocked. Requests to exposed paths are skipped
        too: they are health checks.
        """
        self._traffic.merge(self.outbound.take())
        self._traffic.merge(self.inbound.take_remote())
        for key, sums in self.inbound.take():
            if not key.source and not is_exposed(key.destination):
                self._traffic.merge([(key, sums)])
            elif sums.blocked and self._is_tcp():
                blocked = Sums()
                blocked.denied, blocked.limited = sums.denied, sums.limited
                self._traffic.merge(
                    [(Key(key.source, key.destination, "/", CodeClass.TCP), blocked)]
                )

    def _end_idle_series(self) -> None:
        engine = self._engine
        if (
            engine is None
            or engine.config is None
            or engine.now_s() < self._swept_s + SWEEP_EVERY_S
        ):
            return
        self._swept_s = engine.now_s()
        for meter, mesh, source in (
            (self.outbound, engine.outbound, engine.config.service),
            (self.inbound, engine.inbound, ""),
        ):
            targets = {name: each.targets for name, each in mesh.upstreams.items()}
            meter.end_idle(self._swept_s, targets, source)

    def _is_tcp(self) -> bool:
        """Return whether inbound connections are passed on without reading them."""
        config = self._engine and self._engine.config
        return bool(config and config.inbound and not is_http(config.inbound.protocol))

    def _recoveries(self) -> dict[str, Recoveries]:
        """Take the durations of failures out of the retry planners, by service."""
        found: dict[str, Recoveries] = {}
        if self._engine is not None:
            for upstream in self._engine.outbound.upstreams.values():
                if upstream.learner is not None:
                    taken = upstream.learner.take()
                    if taken.weights:
                        service = upstream.config.routes.service
                        found.setdefault(service, Recoveries()).merge(taken)
        return found
