"""`ProxyProcess`: the parts that a sidecar and an edge share, from start to shutdown."""

import abc
import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable, Iterable, Iterator
from random import Random
from typing import Any, Final

from msgspec.structs import replace

from raftreg.config import join_host_port
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.dataplane.chaos import FaultFollower
from raftreg.dataplane.engine import SWEEP_S, MeshEngine
from raftreg.dataplane.follower import ConfigFollower
from raftreg.dataplane.http.proxy import HttpProxy
from raftreg.dataplane.log import get_logger
from raftreg.dataplane.reporter import Reporter
from raftreg.dataplane.sidecar.admin import AdminRoutes
from raftreg.dataplane.sidecar.admin_server import AdminServer
from raftreg.dataplane.sidecar.isolated_tasks import IsolatedTaskGroup, always
from raftreg.dataplane.sidecar.ports import Ports
from raftreg.dataplane.sidecar.settings import (
    ADMIN_PORT_FIRST,
    SidecarSettings,
)
from raftreg.dataplane.sockets import bound, bound_from, system_error
from raftreg.dataplane.tcp.proxy import TcpProxy
from raftreg.dataplane.telemetry.families import PoolUse
from raftreg.dataplane.telemetry.observer import CallObserver
from raftreg.dataplane.telemetry.spans import SpanSender
from raftreg.dataplane.telemetry.telemetry import Telemetry
from raftreg.errors import ConfigurationError
from raftreg.mesh.advice import advice, missing
from raftreg.mesh.proxy_config import ConfigRequest, ProxyConfig, Wanted
from raftreg.mesh.stats.report import TROUBLE_CHARS_MAX, Troubles
from raftreg.mesh.steps import Refusal
from raftreg.mesh.target import TargetState
from raftreg.mesh.types import Reason
from raftreg.problems import Problem
from raftreg.problems.work import watch_work
from raftreg.runtime.clock import Clock, new_id

#: Time for which the start waits for the first configuration and certificate.
START_S: Final = 5.0

_log = get_logger(__name__)


class ProxyProcess(abc.ABC):
    """A process that proxies calls by the configuration of its agent.

    Args:
        settings: Settings of the process.
        clock: Source of time.
        rng: Source of random numbers.
        edge: Request the configuration of an edge.

    Attributes:
        admin: Address of the admin port, "host:port".

    Raises:
        ConfigurationError: The admin port is not available, or the token file can't be read.
    """

    _ports: Ports

    def __init__(
        self, settings: SidecarSettings, clock: Clock, rng: Random, *, edge: bool = False
    ) -> None:
        self._settings = settings
        self._clock = clock
        self._started = asyncio.Event()  # see `_note_start`; also set at the shutdown
        self._stopping = asyncio.Event()
        self._admin_socket = listen(settings.client, settings.admin_port, ADMIN_PORT_FIRST)
        self.admin = place_of(self._admin_socket)
        self._telemetry = Telemetry()
        # `rng` may need a system call for each number. Only ids must be unpredictable.
        balancing = Random(rng.getrandbits(128))
        self._engine = MeshEngine(
            clock, balancing, self._telemetry.outbound.tell, self._telemetry.inbound.tell
        )
        self._telemetry.watch(self._engine)
        spans = SpanSender(settings.traces, settings.service) if settings.traces else None
        self._observer = CallObserver(
            rng, log_to=settings.access_log, spans=spans, new_share=settings.trace_share
        )
        self._agent = AgentClient.of(settings.target())
        self._identity = ServiceCertificates(self._agent, settings.service, rng)
        request = ConfigRequest(
            service=settings.service,
            instance=new_id(rng),
            upstreams=tuple(Wanted(name=each.name) for each in settings.called),
            admin=self.admin,
            edge=edge,
        )
        self._follower = ConfigFollower(self._agent, self._engine, request, rng, self._configured)
        self._failing_work: Callable[[], Iterable[Problem]] = tuple
        self._reporter = Reporter(
            self._agent,
            self._telemetry,
            clock,
            rng,
            service=settings.service,
            admin=self.admin,
            instance=lambda: self.instance,
            troubles=self._all_troubles,
        )
        self._faults = FaultFollower(self._agent, self._engine, clock, lambda: self.instance)
        self._http_proxies: list[HttpProxy] = []
        self._telemetry.pools = self._pools
        self._empty_upstreams: set[str] = set()

    @property
    def agent(self) -> AgentClient:
        """Client of the agent, open during `run`."""
        return self._agent

    @property
    def stopping(self) -> bool:
        """True from the start of the shutdown on."""
        return self._stopping.is_set()

    # -- parts that differ ---------------------------------------------------------------------

    @property
    @abc.abstractmethod
    def instance(self) -> str:
        """Id of the instance whose calls this process makes; "" while it is unknown."""

    @abc.abstractmethod
    def not_ready(self) -> str:
        """Return the reason for which calls are not accepted; "" if they are."""

    @abc.abstractmethod
    def not_started(self) -> str:
        """Return the reason for which no calls can be made; "" if they can."""

    @abc.abstractmethod
    def _open(self, connections: asyncio.TaskGroup) -> None:
        """Create the HTTP proxies with `_http_proxy`, and `_ports`."""

    @abc.abstractmethod
    def _own_work(self) -> Iterable[Callable[[], Awaitable[None]]]:
        """Return the endless work of this kind of process, with that of `_follower`."""

    @abc.abstractmethod
    def _update(self) -> None:
        """Open and close ports for the current configuration, and report the health."""

    @abc.abstractmethod
    def _troubles(self) -> Troubles:
        """Return the present failures, for the next report."""

    @abc.abstractmethod
    async def _drain(self, unneeded: Callable[[], Awaitable[object]] | None) -> None:
        """Close the ports, and finish all calls; see `run`."""

    @abc.abstractmethod
    async def _withdraw(self) -> None:
        """End the registration, after the endless work."""

    # -- life cycle ----------------------------------------------------------------------------

    async def run(
        self, opened: Callable[[], None], unneeded: Callable[[], Awaitable[object]] | None = None
    ) -> None:
        """Run until `stop` is called, then finish all calls.

        Args:
            opened: Called once the service can call others, or after `START_S` without an agent.
            unneeded: Stops the service, if the sidecar controls it. Awaited during shutdown when
                inbound calls have ended; the service can still make calls. None: the sidecar waits
                until the service makes no more calls.
        """
        self._failing_work = watch_work(self._clock.monotonic)
        async with self._agent, asyncio.TaskGroup() as tasks:
            created: asyncio.Future[asyncio.TaskGroup] = asyncio.get_running_loop().create_future()
            holding = tasks.create_task(_hold_group(created))
            connections = await created
            self._tcp = TcpProxy(
                self._engine, self._clock, connections, self._identity, self._observer
            )
            self._open(connections)
            admin = AdminServer(self._admin_routes().respond, connections)
            admin.open(self._admin_socket)
            parts = self._identity.run, self._reporter.run, self._faults.run, self._keep_sweeping
            working = [tasks.create_task(always(each)) for each in (*self._own_work(), *parts)]
            working.append(tasks.create_task(self._note_start()))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(START_S):
                    await self._started.wait()
            opened()
            await self._stopping.wait()
            await self._drain(unneeded)
            for each in working:
                each.cancel()
            await self._withdraw()
            await self._reporter.finish()
            await admin.close()
            holding.cancel()
        await self._observer.close()
        _log.info("drained")

    def stop(self) -> None:
        """Start the shutdown; calls under way are finished."""
        self._stopping.set()
        self._started.set()

    def refresh(self) -> None:
        """Request new certificates."""
        self._identity.refresh()

    def _all_troubles(self) -> Troubles:
        work = next((each.fact for each in self._failing_work()), "")
        return replace(self._troubles(), work=work[:TROUBLE_CHARS_MAX])

    def _admin_routes(self) -> AdminRoutes:
        return AdminRoutes(self)

    def _http_proxy(
        self, connections: asyncio.TaskGroup, discover: Callable[[str], object] | None = None
    ) -> HttpProxy:
        """Create an HTTP proxy that this process configures and sweeps."""
        made = HttpProxy(
            self._engine,
            connections,
            identity=self._identity,
            observer=self._observer,
            discover=discover,
        )
        self._http_proxies.append(made)
        return made

    async def _note_start(self) -> None:
        """Set `_started` when there are a configuration and a certificate: calls need both."""
        await self._follower.first()
        await self._identity.first()
        self._started.set()

    async def _keep_sweeping(self) -> None:
        while True:
            self._sweep()
            await asyncio.sleep(SWEEP_S)

    def _sweep(self) -> None:
        """Do the periodic work of the proxies."""
        self._engine.sweep()
        self._engine.long_connections.end_distrusted(self._identity.distrusts)
        for each in self._http_proxies:
            each.sweep()
        self._tcp.sweep()
        self._update()

    # -- configuration -------------------------------------------------------------------------

    def _configured(self, config: ProxyConfig) -> None:
        """Apply a configuration that the engine has accepted."""
        self._identity.trust(config.peers)
        self._observer.apply(config)
        self._log_empty_upstreams(config)
        for each in self._http_proxies:
            each.configured()
        self._tcp.configured()
        self._update()

    def _log_empty_upstreams(self, config: ProxyConfig) -> None:
        """Warn of upstreams with a port and without instances: their names may be wrong."""
        names = {each.name for each in self._settings.called}
        names |= {name for name, each in config.upstreams.items() if each.port}
        names |= {name for each in config.edge or () for name in each.hosts.values()}
        empty = {
            name
            for name in names & config.upstreams.keys()
            if not any(map(config.endpoints.get, config.upstreams[name].chain["Targets"]))
            and not config.awaits_rows(config.upstreams[name].chain["Targets"])
        }
        for name in sorted(empty - self._empty_upstreams):
            targets = list(self._engine.outbound.upstreams[name].config.routes.targets.values())
            _log.warning(
                "upstream_without_instances",
                upstream=name,
                remedy=advice(Refusal(Reason.NO_INSTANCE, 0, detail=missing(targets))),
            )
        for name in sorted(self._empty_upstreams - empty):
            _log.info("upstream_has_instances", upstream=name)
        self._empty_upstreams = empty

    # -- AdminSource ---------------------------------------------------------------------------

    async def metrics(self) -> bytes:
        """Return the metrics in Prometheus's text format."""
        return await self._telemetry.page()

    def _failed_ports(self) -> str:
        failed = [f"{join_host_port(*place)}: {why}" for place, why in self._ports.failed.items()]
        return "; ".join(failed)

    def config(self) -> ProxyConfig | None:
        """Return the configuration in use; None before the first one."""
        return self._engine.config

    def mesh(self) -> dict[str, Any]:
        """Return the state, as a JSON object."""
        return {
            "Service": self._settings.service,
            "Revision": self._engine.outbound.revision,
            "Refused": self._follower.refusal,
            "AgentConnected": self._follower.connected,
            "CertificateSerial": self._identity.serial,
            "CertificateUntil": self._identity.valid_before,
            "CallsUnderWay": {
                "Outbound": self._engine.outbound.calls,
                "Inbound": self._engine.inbound.calls,
            },
            "Ports": self._ports.shown(),
            "Targets": [_shown(each) for each in self._engine.outbound.targets()],
        }

    def drain(self) -> None:
        """Start the shutdown."""
        self.stop()

    def _pools(self) -> Iterator[PoolUse]:
        for each in self._http_proxies:
            yield from each.pools.uses()


async def _hold_group(created: asyncio.Future[asyncio.TaskGroup]) -> None:
    """Keep a task group open until cancelled, which also cancels the tasks in the group."""
    async with IsolatedTaskGroup() as tasks:
        created.set_result(tasks)
        await asyncio.Event().wait()


def _shown(state: TargetState) -> dict[str, Any]:
    """Return the state of a target, as a JSON object."""
    shown = state.snapshot()
    return {
        "Upstream": state.upstream,
        "Target": state.target.id,
        "Instances": shown.instances,
        "Ejected": shown.ejected,
        "BreakersOpen": shown.open_breakers,
        "Breaker": shown.breaker.value if shown.breaker is not None else "",
        "UnderWay": state.in_flight,
        "Waiting": state.bulkhead.waiting,
        "Limit": state.bulkhead.limit,
    }


def listen(address: str, port: int, first_port: int) -> socket.socket:
    """Listen on a port; for 0, on the lowest free one from `first_port` on."""
    try:
        return bound(address, port) if port else bound_from(address, first_port)
    except OSError as error:
        where = join_host_port(address, port or first_port)
        raise ConfigurationError(f"can't listen on {where}: {system_error(error)}") from error


def place_of(listening: socket.socket) -> str:
    """Return the address of a socket, "host:port"."""
    return join_host_port(*listening.getsockname()[:2])
