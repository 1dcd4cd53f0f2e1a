"""`Sidecar`: the proxy beside a service, with its registration and the order of its shutdown."""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Iterable, Mapping
from random import Random
from typing import Any, Final

from raftreg.dataplane.connections import SocketHandler, protocol_handler
from raftreg.dataplane.listener import Listener
from raftreg.dataplane.log import get_logger
from raftreg.dataplane.sidecar.port_advice import OwnService
from raftreg.dataplane.sidecar.ports import Ports, Use, uses_of
from raftreg.dataplane.sidecar.process import ProxyProcess, listen, place_of
from raftreg.dataplane.sidecar.registration import Registration
from raftreg.dataplane.sidecar.service_probe import ServiceProbe
from raftreg.dataplane.sidecar.settings import (
    PROXY_PORT_FIRST,
    SidecarSettings,
)
from raftreg.mesh.chaos.orders import ORDERS_PATH
from raftreg.mesh.stats.report import Troubles
from raftreg.runtime.clock import Clock

#: Time for which calls are still accepted after other sidecars were told to stop calling.
NOTICE_S: Final = 1.0
#: A service that has made no call for this time is assumed to make no more.
QUIET_S: Final = 1.0
CHECK_S: Final = 0.1

_log = get_logger(__name__)


class Sidecar(ProxyProcess):
    """The sidecar of one service.

    Args:
        settings: Settings of the sidecar.
        clock: Source of time.
        rng: Source of random numbers.

    Attributes:
        proxy: Address of the forward proxy, "host:port"; "" if it is off.

    Raises:
        ConfigurationError: An address or port is not available, or the token file can't be read.
    """

    def __init__(self, settings: SidecarSettings, clock: Clock, rng: Random) -> None:
        super().__init__(settings, clock, rng)
        self._proxy_socket: socket.socket | None = None
        if settings.proxy_port >= 0:
            self._proxy_socket = listen(settings.client, settings.proxy_port, PROXY_PORT_FIRST)
        self.proxy = place_of(self._proxy_socket) if self._proxy_socket is not None else ""
        self._registration = Registration(self._agent, settings, self._follower.registered)
        self._probe = ServiceProbe(self._telemetry.inbound.failures, self._update)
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

    async def ask_orders(self, params: Mapping[str, str]) -> bytes:
        """Ask the agent for faults that this process must carry out; return the response's body.

        Raises:
            RaftregError: The agent can't be reached, or answered with an error.
        """
        return (await self._agent.ask("GET", ORDERS_PATH, params=params)).body

    # -- life cycle ----------------------------------------------------------------------------

    def _open(self, connections: asyncio.TaskGroup) -> None:
        """Create the proxies, and open the forward proxy."""
        self._outbound = self._http_proxy(connections, self._discover)
        self._inbound = self._http_proxy(connections)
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

    def _own_work(self) -> Iterable[Callable[[], Awaitable[None]]]:
        return self._registration.run, self._follow, self._probe.run

    async def _follow(self) -> None:
        await self._registration.has_looked.wait()  # or a shared port would be logged as in use
        await self._follower.run()

    def _sweep(self) -> None:
        self._quiet_s()  # remembers the service's last call, for `_drain`
        super()._sweep()

    async def _withdraw(self) -> None:
        await self._registration.withdraw()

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
        obstacle = self.not_ready()
        serving = config.inbound is not None and not obstacle
        if (serving, obstacle) != (self._registration.serving, self._registration.obstacle):
            self._registration.serving, self._registration.obstacle = serving, obstacle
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
            return "the service has no registration with a port"
        return "" if self._identity.valid_before else "there is no certificate yet"

    def mesh(self) -> dict[str, Any]:
        """Return the state, as a JSON object."""
        return super().mesh() | {"ProxyID": self._registration.proxy_id}

    def _troubles(self) -> Troubles:
        not_http = ", ".join(self._outbound.not_http())
        return Troubles.of(self._registration.refusal, self._failed_ports(), not_http)
