"""`Sidecar`: the parts of a sidecar, from start to shutdown."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping
from random import Random
from typing import Any, Final

from raftreg.clock import Clock, new_id
from raftreg.config import join_host_port
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.dataplane.chaos import FaultFollower
from raftreg.dataplane.connections import SocketHandler, protocol_handler
from raftreg.dataplane.engine import SWEEP_S, MeshEngine
from raftreg.dataplane.follower import ConfigFollower
from raftreg.dataplane.http.proxy import HttpProxy
from raftreg.dataplane.listener import Listener
from raftreg.dataplane.log import get_logger
from raftreg.dataplane.reporter import Reporter
from raftreg.dataplane.sidecar.admin import AdminRoutes
from raftreg.dataplane.sidecar.admin_server import AdminServer
from raftreg.dataplane.sidecar.isolated_tasks import IsolatedTaskGroup, always
from raftreg.dataplane.sidecar.port_advice import OwnService
from raftreg.dataplane.sidecar.ports import Ports, Use, uses_of
from raftreg.dataplane.sidecar.registration import Registration
from raftreg.dataplane.sidecar.service_probe import ServiceProbe
from raftreg.dataplane.sidecar.settings import (
    ADMIN_PORT_FIRST,
    PROXY_PORT_FIRST,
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
from raftreg.mesh.chaos.orders import ORDERS_PATH
from raftreg.mesh.proxy_config import ConfigRequest, ProxyConfig, Wanted
from raftreg.mesh.stats.report import Troubles
from raftreg.mesh.steps import Refusal
from raftreg.mesh.target import TargetState
from raftreg.mesh.types import Reason

#: Time for which the start waits for the first configuration and certificate.
START_S: Final = 5.0
#: Time for which calls are still accepted after other sidecars were told to stop calling.
NOTICE_S: Final = 1.0
#: A service that has made no call for this time is assumed to make no more.
QUIET_S: Final = 1.0
CHECK_S: Final = 0.1

_log = get_logger(__name__)


class Sidecar:
    """The sidecar of one service.

    Args:
        settings: Settings of the sidecar.
        clock: Source of time.
        rng: Source of random numbers.

    Attributes:
        admin: Address of the admin port, "host:port".
        proxy: Address of the forward proxy, "host:port"; "" if it is off.

    Raises:
        ConfigurationError: An address or port is not available, or the token file can't be read.
    """

    def __init__(self, settings: SidecarSettings, clock: Clock, rng: Random) -> None:
        self._settings = settings
        self._clock = clock
        self._started = asyncio.Event()  # see `_note_start`; also set at the shutdown
        self._stopping = asyncio.Event()
        self._admin_socket = _listening(settings.client, settings.admin_port, ADMIN_PORT_FIRST)
        self.admin = _place(self._admin_socket)
        self._proxy_socket: socket.socket | None = None
        if settings.proxy_port >= 0:
            self._proxy_socket = _listening(settings.client, settings.proxy_port, PROXY_PORT_FIRST)
        self.proxy = _place(self._proxy_socket) if self._proxy_socket is not None else ""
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
        )
        self._follower = ConfigFollower(self._agent, self._engine, request, rng, self._configured)
        self._registration = Registration(self._agent, settings, self._follower.registered)
        self._reporter = Reporter(
            self._agent,
            self._telemetry,
            clock,
            rng,
            service=settings.service,
            admin=self.admin,
            instance=lambda: self._registration.instance,
            troubles=lambda: Troubles.of(
                self._registration.refusal,
                self._failed_ports(),
                ", ".join(self._outbound.not_http()),
            ),
        )
        self._faults = FaultFollower(
            self._agent, self._engine, clock, lambda: self._registration.instance
        )
        self._probe = ServiceProbe(self._telemetry.inbound.failures, self._update)
        self._empty_upstreams: set[str] = set()
        self._own_calls = 0  # calls of the service at the last look of `_quiet_s`
        self._called_s = clock.monotonic()
        self._own_ports = settings.upstream_places

    @property
    def instance(self) -> str:
        """Id of the service instance behind this sidecar; "" while it is unknown."""
        return self._registration.instance

    @property
    def only_calls(self) -> bool:
        """True if the service is not registered, or has no port."""
        inbound = self._engine.config and self._engine.config.inbound
        return not inbound.local_port if inbound else self._registration.no_service

    @property
    def agent(self) -> AgentClient:
        """Client of the agent, open during `run`."""
        return self._agent

    @property
    def stopping(self) -> bool:
        """True from the start of the shutdown on."""
        return self._stopping.is_set()

    async def ask_orders(self, params: Mapping[str, str]) -> bytes:
        """Ask the agent for faults that this process must carry out; return the response's body.

        Raises:
            RaftregError: The agent can't be reached, or answered with an error.
        """
        return (await self._agent.ask("GET", ORDERS_PATH, params=params)).body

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
        async with self._agent, asyncio.TaskGroup() as tasks:
            created: asyncio.Future[asyncio.TaskGroup] = asyncio.get_running_loop().create_future()
            holding = tasks.create_task(_hold_group(created))
            connections = await created
            self._open(connections)
            admin = AdminServer(AdminRoutes(self).respond, connections)
            admin.open(self._admin_socket)
            working = [tasks.create_task(each) for each in self._endless_work()]
            working.append(tasks.create_task(self._note_start()))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(START_S):
                    await self._started.wait()
            opened()
            await self._stopping.wait()
            await self._drain(unneeded)
            for each in working:
                each.cancel()
            await self._registration.withdraw()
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

    def _open(self, connections: asyncio.TaskGroup) -> None:
        """Create the proxies, and open the forward proxy."""
        self._outbound = HttpProxy(
            self._engine,
            connections,
            identity=self._identity,
            observer=self._observer,
            discover=self._discover,
        )
        self._inbound = HttpProxy(
            self._engine, connections, identity=self._identity, observer=self._observer
        )
        self._telemetry.pools = self._pools
        self._tcp = TcpProxy(self._engine, self._clock, connections, self._identity, self._observer)
        self._ports = Ports(
            self._handler,
            connections,
            self._identity,
            self._registration.take_reserved,
            (lambda: self._registration.shared) if self._settings.owner else None,
        )
        self._forward_proxy: Listener | None = None
        if self._proxy_socket is not None:
            handler = protocol_handler(self._outbound.outbound())
            self._forward_proxy = Listener(handler, connections)
            self._forward_proxy.open(self._proxy_socket)

    def _endless_work(self) -> list[Coroutine[Any, Any, None]]:
        parts = (
            self._registration.run,
            self._identity.run,
            self._follow,
            self._reporter.run,
            self._probe.run,
            self._faults.run,
            self._sweep,
        )
        return [always(part) for part in parts]

    async def _follow(self) -> None:
        await self._registration.has_looked.wait()  # or a shared port would be logged as in use
        await self._follower.run()

    async def _note_start(self) -> None:
        """Set `_started` when there are a configuration and a certificate: calls need both."""
        await self._follower.first()
        await self._identity.first()
        self._started.set()

    async def _sweep(self) -> None:
        """Do the periodic work of the proxies every `SWEEP_S` seconds, until cancelled."""
        while True:
            self._engine.sweep()
            self._inbound.sweep()
            self._outbound.sweep()
            self._tcp.sweep()
            self._quiet_s()  # remembers the service's last call, for `_drain`
            self._update()
            await asyncio.sleep(SWEEP_S)

    async def _drain(self, unneeded: Callable[[], Awaitable[object]] | None) -> None:
        """Finish inbound calls first: to answer them, the service may need calls of its own."""
        until_s = self._engine.now_s() + self._settings.drain_s

        def left_s() -> float:
            return max(until_s - self._engine.now_s(), 0.0)

        _log.info("draining", within_s=self._settings.drain_s)
        was_serving = self._registration.serving
        self._inbound.retire()
        self._outbound.retire()
        await self._registration.leave(aside=unneeded is None)
        if was_serving:
            await asyncio.sleep(min(NOTICE_S, left_s()))
        self._ports.close(inbound=True)
        await self._inbound.drain(left_s())
        await self._tcp.drain("inbound", left_s())
        if unneeded is not None:
            await unneeded()
        else:
            while left_s() and self._quiet_s() < QUIET_S:  # noqa: ASYNC110 - silence is no event
                await asyncio.sleep(CHECK_S)
        self._ports.close(inbound=False)
        if self._forward_proxy is not None:
            self._forward_proxy.close()
        await self._outbound.drain(left_s())
        await self._tcp.drain("outbound", left_s())

    def _quiet_s(self) -> float:
        """Return the seconds since the service last called another one.

        Calls are noticed here only, so `_sweep` calls this too. The result is as exact as the
        interval between two uses of this method.
        """
        now_s, ended = self._engine.now_s(), self._telemetry.outbound.ended
        active = self._engine.outbound.calls - self._tcp.resting("outbound")
        if active or ended != self._own_calls:
            self._own_calls, self._called_s = ended, now_s
        return now_s - self._called_s

    # -- configuration -------------------------------------------------------------------------

    def _configured(self, config: ProxyConfig) -> None:
        """Apply a configuration that the engine has accepted."""
        self._identity.trust(config.peers)
        self._observer.apply(config)
        self._log_empty_upstreams(config)
        self._inbound.configured()
        self._outbound.configured()
        self._tcp.configured()
        self._update()

    def _log_empty_upstreams(self, config: ProxyConfig) -> None:
        """Warn of upstreams with a port and without instances: their names may be wrong."""
        names = {each.name for each in self._settings.called}
        names |= {name for name, each in config.upstreams.items() if each.port}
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

    def _update(self) -> None:
        """Open and close ports for the current configuration, and report the sidecar's health."""
        config = self._engine.config
        if config is None or self._stopping.is_set():
            return
        place = self._registration.service_place
        if config.inbound is not None:
            place = (config.inbound.local_address, config.inbound.local_port)
            self._probe.set_place(place)
        plain = config.inbound is not None and config.inbound.plain
        needed = uses_of(config, self._own_ports, bind=self._settings.bind)
        self._ports.update(needed, OwnService(config.service, place), plain=plain)
        self._registration.obstacle = self.not_ready()
        serving = config.inbound is not None and not self._registration.obstacle
        if serving != self._registration.serving:
            self._registration.serving = serving
            self._registration.look()

    def _handler(self, use: Use) -> SocketHandler:
        """Return the handler for the connections of a port."""
        if use.tcp:
            return self._tcp.upstream(use.upstream) if use.upstream else self._tcp.inbound()
        if use.upstream:
            return protocol_handler(self._outbound.upstream(use.upstream))
        if use.exposed:
            return protocol_handler(self._inbound.exposed(use.exposed))
        return protocol_handler(self._inbound.inbound())

    def _discover(self, name: str) -> None:
        self._follower.want(name, "http")

    # -- AdminSource ---------------------------------------------------------------------------

    async def metrics(self) -> bytes:
        """Return the metrics in Prometheus's text format."""
        return await self._telemetry.page()

    def not_ready(self) -> str:
        """Return the reason for which calls are not accepted; "" if they are."""
        away = "" if self._registration.no_service else self._probe.away
        return self._not_configured() or away or self._failed_ports()

    def not_started(self) -> str:
        """Return the reason for which the service can't call others; "" if it can."""
        return self._not_configured() or self._failed_ports()

    def _not_configured(self) -> str:
        if self._stopping.is_set():
            return "draining"
        if self._engine.config is None:
            return "there is no configuration yet"
        if self._engine.config.inbound is None and not self._registration.no_service:
            return "the service is not registered yet"
        return "" if self._identity.valid_before else "there is no certificate yet"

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
            "ProxyID": self._registration.proxy_id,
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
        yield from self._outbound.pools.uses()
        yield from self._inbound.pools.uses()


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


def _listening(address: str, port: int, first_port: int) -> socket.socket:
    """Listen on a port; for 0, on the lowest free one from `first_port` on."""
    try:
        return bound(address, port) if port else bound_from(address, first_port)
    except OSError as error:
        where = join_host_port(address, port or first_port)
        raise ConfigurationError(f"can't listen on {where}: {system_error(error)}") from error


def _place(listening: socket.socket) -> str:
    return join_host_port(*listening.getsockname()[:2])
