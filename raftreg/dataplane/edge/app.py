"""`Edge`: the ports of an `ingress-gateway` entry, their readiness, and their shutdown.

A front proxy can repeat any request whose connection is refused, but no other POST. So the ports
open only when requests can be served, and close only when the front proxy has no idle connection.
"""

import asyncio
import math
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterable, Mapping
from random import Random
from typing import Final

from raftreg.client.liveness.program_check import STOPPING
from raftreg.config.addresses import is_loopback, is_wildcard
from raftreg.core.config.common_rules import WILDCARD
from raftreg.dataplane.connections import SocketHandler, protocol_handler
from raftreg.dataplane.edge.registration import EdgeRegistration
from raftreg.dataplane.edge.settings import EdgeSettings
from raftreg.dataplane.failure_log import LOG_AGAIN_S
from raftreg.dataplane.http.edge_policy import Front
from raftreg.dataplane.log import get_logger
from raftreg.dataplane.sidecar.admin import AdminRoutes
from raftreg.dataplane.sidecar.admin_server import Response
from raftreg.dataplane.sidecar.port_advice import OwnService
from raftreg.dataplane.sidecar.ports import Ports, Use
from raftreg.dataplane.sidecar.process import ProxyProcess
from raftreg.mesh.edge import CLASH_REMEDY, EDGE, EdgeListener
from raftreg.mesh.proxy_config import ProxyConfig
from raftreg.mesh.stats.report import Troubles
from raftreg.model import Status
from raftreg.runtime.clock import Clock

#: Time in which the last accepted connections send their requests. Until then they look idle.
ARRIVAL_S: Final = 0.25

_log = get_logger(__name__)


class Edge(ProxyProcess):
    """An edge.

    Raises:
        ConfigurationError: A setting is invalid, or the admin port is not available.
    """

    def __init__(self, settings: EdgeSettings, clock: Clock, rng: Random) -> None:
        self._front = Front(trusted=settings.trusted(), not_ready=self.not_started)
        super().__init__(settings.of_proxy(), clock, rng, edge=True)
        self._notice_s = settings.notice_s
        self._own = OwnService(settings.name, ("", 0))
        admin_port = self._admin_socket.getsockname()[1]
        self._registration = EdgeRegistration(
            self._agent, settings.name, settings.bind, admin_port, self._update
        )
        is_local = is_loopback(settings.bind) or is_wildcard(settings.bind)
        self._addresses = (settings.bind,) if is_local else (settings.bind, "127.0.0.1")
        #: Services whose ports the entry names. A service that restarts, or can't start without
        #: its port, loses its registration; so an owner is kept while the entry has the port.
        self._owners: dict[int, str] = {}
        self._logged = ""
        self._refused_s = -math.inf

    @property
    def instance(self) -> str:
        """Id of the edge's registration."""
        return self._registration.id

    @property
    def _listeners(self) -> tuple[EdgeListener, ...]:
        return (self._engine.config and self._engine.config.edge) or ()

    # -- life cycle ----------------------------------------------------------------------------

    def _open(self, connections: asyncio.TaskGroup) -> None:
        self._http = self._http_proxy(connections)
        self._ports = Ports(self._handler, connections, self._identity)

    def _own_work(self) -> Iterable[Callable[[], Awaitable[None]]]:
        return self._follower.run, self._register

    async def _register(self) -> None:
        await self._follower.first()  # it has the port
        await self._registration.run()

    async def _note_start(self) -> None:
        """Open the ports as soon as there is a certificate; `_update` sets `_started`."""
        await self._identity.first()
        self._update()

    async def _drain(self, unneeded: Callable[[], Awaitable[object]] | None) -> None:
        """Serve with failing readiness for a while, then close the ports and finish the calls."""
        del unneeded
        drain_s = self._settings.drain_s
        _log.info("draining", after_s=self._notice_s, within_s=drain_s)
        self._report(Status.CRITICAL, STOPPING)
        self._http.retire()
        await asyncio.sleep(self._notice_s)
        self._ports.update({}, self._own)
        await asyncio.sleep(ARRIVAL_S)
        self._http.end_tunnels()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._http.drain(drain_s))
            tasks.create_task(self._tcp.drain("outbound", drain_s))

    async def _withdraw(self) -> None:
        await self._registration.withdraw()

    # -- ports ---------------------------------------------------------------------------------

    def _configured(self, config: ProxyConfig) -> None:
        super()._configured(config)
        problem = self._no_listener()
        if problem not in ("", self._logged):
            _log.warning("edge_without_ports", reason=problem)
        self._logged = problem

    def _update(self) -> None:
        if self.stopping:
            return
        self._owners = {
            each.port: owner
            for each in self._listeners
            if (owner := each.taken_by or self._owners.get(each.port))
        }
        if not self._not_configured():
            closed = self._left_to_owners()
            needed = {
                (address, each.port): use
                for each in self._listeners
                if (use := _use_of(each)) and each.port not in closed
                for address in self._addresses
            }
            self._ports.update(needed, self._own)
            self._started.set()
        if problem := self.not_started() or self._port_problems(self._owners):
            self._report(Status.WARNING if self._ports.shown() else Status.CRITICAL, problem)
        else:
            self._report(Status.PASSING, "")

    def _left_to_owners(self) -> set[int]:
        """Return the ports that stay closed. An open port stays open, so that no site goes down."""
        opened = {each["Port"] for each in self._ports.shown()}
        return {port for port in self._owners if port not in opened}

    def _report(self, status: Status, output: str) -> None:
        port = next((each.port for each in self._listeners), 0)
        self._registration.report(port, status, output)

    def _handler(self, use: Use) -> SocketHandler:
        """Return the handler of a port, which closes the connections of untrusted peers unread."""
        if use.tcp:
            handle = self._tcp.upstream(use.upstream)
        else:
            handle = protocol_handler(self._http.edge(use.edge, self._front))

        async def admit(accepted: socket.socket, context: ssl.SSLContext | None) -> None:
            try:
                self._check_peer(accepted.getpeername()[0])
            except OSError:
                accepted.close()
                raise
            await handle(accepted, context)

        return admit

    def _check_peer(self, address: str) -> None:
        """Raise `ConnectionRefusedError` for an untrusted peer, and log that once in a while."""
        if self._front.trusts(address):
            return
        if (now_s := self._engine.now_s()) >= self._refused_s + LOG_AGAIN_S:
            self._refused_s = now_s
            _log.warning("peer_refused", peer=address, remedy="add front proxies to --trust")
        raise ConnectionRefusedError(f"{address} is not trusted")

    # -- AdminSource ---------------------------------------------------------------------------

    def not_ready(self) -> str:
        """Return the reason for which some port accepts no requests; "" if all do."""
        return self.not_started() or self._port_problems(self._left_to_owners())

    def not_started(self) -> str:
        """Return the reason for which no port should get requests; "" without one.

        A port that is taken is no such reason: a load balancer would give up the other ports.
        """
        return "draining" if self.stopping else self._no_listener() or self._not_configured()

    def _not_configured(self) -> str:
        if self._engine.config is None:
            return "there is no configuration yet"
        if not self._identity.valid_before:
            return "there is no certificate yet"
        if not self._registration.is_known:
            return self._registration.refusal or "the edge is not registered yet"
        return ""

    def _no_listener(self) -> str:
        """Return the reason for which a configuration has no ports; "" if it has some."""
        config, name = self._engine.config, self._settings.service
        if config is None or config.edge:
            return ""
        option = "" if name == EDGE else f" --name {name}"
        return (
            f"the ingress-gateway entry {name!r} is missing, or has no listener that an edge "
            f"opens: run `raftreg edge add HOST SERVICE{option}`"
        )

    def _clashes(self, ports: Iterable[int]) -> str:
        """Describe ports that have an owner; "" without any."""
        closed = self._left_to_owners()
        return "; ".join(
            f"port {port} belongs to {self._owners[port]}, "
            + ("so the edge keeps it closed" if port in closed else "but the edge holds it")
            for port in ports
        )

    def _port_problems(self, owned: Iterable[int]) -> str:
        clashes = self._clashes(owned)
        parts = clashes and f"{clashes}: {CLASH_REMEDY}", self._failed_ports()
        return "; ".join(filter(None, parts))

    def _troubles(self) -> Troubles:
        clash = self._clashes(self._owners)
        return Troubles.of(self._registration.refusal, self._failed_ports(), clash=clash)

    def _admin_routes(self) -> AdminRoutes:
        about = "200 if ?domain=NAME is listed by its exact name, and may get a certificate"
        return AdminRoutes(self, {"/host": (about, self._host)})

    def _host(self, query: Mapping[str, str]) -> Response:
        if self._engine.config is None:
            return Response(503, b"there is no configuration yet\n")
        if any(each.names(query.get("domain", "")) for each in self._listeners):
            return Response(200, b"listed\n")
        return Response(404, b"not listed\n")


def _use_of(listener: EdgeListener) -> Use | None:
    """Return the purpose of a listener's port; None for TCP without a service."""
    if not listener.tcp:
        return Use("", tcp=False, edge=listener.port)
    service = listener.hosts.get(WILDCARD)
    return Use(service, tcp=True) if service else None
