"""`TcpProxy`: carries out the decisions of the mesh for TCP connections."""

import asyncio
import contextlib
import math
import re
import socket
import ssl
from collections.abc import Callable
from typing import Final

import msgspec

from raftreg.config import join_host_port
from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.dataplane.connections import SocketHandler, connect, connect_cause, protocol_handler
from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.failure_log import FailureLog, LogLimit
from raftreg.dataplane.log import get_logger
from raftreg.dataplane.long_connections import LongConnection
from raftreg.dataplane.observe import Exchange, Observer
from raftreg.dataplane.tcp.relay import Relay
from raftreg.dataplane.tcp.stream import Stream
from raftreg.errors import RaftregError
from raftreg.mesh.advice import advice
from raftreg.mesh.call_machine import CallMachine
from raftreg.mesh.decide import Mesh, UnknownUpstream
from raftreg.mesh.proxy_config import caller_datacenters
from raftreg.mesh.resilience.fault import Outage
from raftreg.mesh.steps import Done, Refusal, Send, Substitute, Wait
from raftreg.mesh.types import Call, Failure, Outcome, Reason
from raftreg.runtime.clock import Clock
from raftreg.schema.catalog.proxies import HTTP2

#: After this time without bytes, a response counts as complete: TCP shows no end of a response.
REST_S: Final = 3.0
#: After its grace period, a connection to a withdrawn instance may wait this long for a pause.
PAUSE_WAIT_S: Final = 3.0
#: Longest and shortest interval at which `drain` checks the connections.
CHECK_S: Final = 0.25
CHECK_S_MIN: Final = 0.005
_HTTP: Final = re.compile(rb"(?:GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS) /")

_log = get_logger(__name__)


class TcpLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits on connections.

    Attributes:
        connections_max: Connections of clients at the same time; further ones are closed at once.
    """

    connections_max: int = 10_000


class TcpProxy:
    """The TCP proxy of a sidecar.

    After each change of the engine's configuration, call `configured`. Call `sweep` about once a
    second.

    Args:
        engine: Makes the decisions.
        clock: Source of time.
        tasks: Runs the connections; must outlive the proxy.
        identity: Certificates for mutual TLS.
        observer: Receives finished connections.
        limits: Limits on connections.
    """

    def __init__(
        self,
        engine: MeshEngine,
        clock: Clock,
        tasks: asyncio.TaskGroup,
        identity: ServiceCertificates,
        observer: Observer,
        limits: TcpLimits | None = None,
    ) -> None:
        self._engine = engine
        self._clock = clock
        self._tasks = tasks
        self._identity = identity
        self._observer = observer
        self._limits = limits or TcpLimits()
        self._connections: set[_Connection] = set()
        self._withdrawn: set[_Connection] = set()  # their grace period is over
        self._connection_closed = asyncio.Event()
        self._refusals = LogLimit()
        self._failures = FailureLog()
        self._http_upstreams: set[str] = set()  # logged as HTTP that is proxied as TCP
        self._callers: dict[str, str] = {}  # datacenters by their trust domains

    # -- listeners -----------------------------------------------------------------------------

    def upstream(self, name: str) -> SocketHandler:
        """Return the handler of a listener for one upstream; warn if its protocol has calls."""
        known = self._engine.outbound.upstreams.get(name)
        if known is not None and known.config.routes.protocol in HTTP2:
            remedy = "run `raftreg envoy` to balance, route and retry by call"
            _log.warning("http2_passed_as_tcp", upstream=name, remedy=remedy)

        def connection(client: Stream) -> _Connection:
            config = self._engine.config
            source = config.service if config is not None else ""
            return _Connection("outbound", self._engine.outbound, name, source, client)

        return self._handler(connection)

    def inbound(self) -> SocketHandler:
        """Return the handler of the listener for calls from other services."""

        def connection(client: Stream) -> _Connection:
            config = self._engine.config
            inbound = config.inbound if config is not None else None
            name = inbound.service if inbound is not None else ""
            source = self._identity.source(client.certificate)
            made = _Connection("inbound", self._engine.inbound, name, source, client)
            made.datacenter = self._identity.datacenter(client.certificate)
            return made

        return self._handler(connection)

    def _handler(self, connection: Callable[[Stream], _Connection]) -> SocketHandler:
        async def handle(accepted: socket.socket, context: ssl.SSLContext | None) -> None:
            client = Stream()
            await protocol_handler(lambda: client)(accepted, context)
            self._begin(connection(client))

        return handle

    # -- life cycle ----------------------------------------------------------------------------

    def configured(self) -> None:
        """Apply a new configuration: end connections of callers that are no longer allowed.

        Connection pools keep connections for days, so an intention must apply to existing ones too.
        """
        config = self._engine.config
        if config is None:
            return
        before, self._callers = self._callers, caller_datacenters(config.trust_domain, config.peers)
        is_narrowed = bool(before.items() - self._callers.items())
        for connection in self._connections:
            source, datacenter = connection.source, connection.datacenter
            certificate = connection.client.certificate if is_narrowed else None
            if certificate and self._identity.datacenter(certificate) != datacenter:
                connection.deny()
            upstream = connection.mesh.upstreams.get(connection.upstream)
            intentions = upstream.config.intentions if upstream is not None else None
            if intentions is not None and not intentions.decide(source, None, datacenter).allowed:
                connection.deny()

    def sweep(self) -> None:
        """Reset connections that were idle for too long, or that an experiment resets.

        Starts to drain the connections of withdrawn instances.
        """
        if due := self._withdrawn:
            self._withdrawn = set()
            # By a reset, as the pause may be in the middle of a response.
            self._tasks.create_task(self._drain(due.__contains__, PAUSE_WAIT_S, Relay.abort))
        now_s = self._engine.now_s()
        for connection in list(self._connections):
            relay = connection.relay
            if relay is None:
                continue
            if relay.idle_s(now_s) >= connection.idle_limit_s() or connection.count_reset(now_s):
                relay.abort()

    def resting(self, direction: str) -> int:
        """Return the number of connections whose client waits for nothing; see `REST_S`.

        Args:
            direction: "inbound" or "outbound".
        """
        now_s = self._engine.now_s()
        return sum(each.rests(now_s) for each in self._connections if each.direction == direction)

    async def drain(self, direction: str, timeout_s: float) -> None:
        """Wait until all connections have ended, and close those that are between two requests.

        A connection counts as such after some silence. The necessary silence gets shorter over
        time, as a busy client may never pause for `REST_S`.

        Args:
            direction: "inbound" or "outbound".
            timeout_s: Connections that last longer are aborted.
        """
        await self._drain(lambda each: each.direction == direction, timeout_s, Relay.close)

    async def _drain(
        self, chosen: Callable[[_Connection], bool], timeout_s: float, end: Callable[[Relay], None]
    ) -> None:
        until_s = self._engine.now_s() + timeout_s
        while active := list(filter(chosen, self._connections)):
            now_s = self._engine.now_s()
            left_s = max(until_s - now_s, 0.0)
            silence_s = REST_S * left_s / (timeout_s or 1)
            for connection in active:
                if connection.relay is not None and connection.rests(now_s, silence_s):
                    end(connection.relay)
                elif not left_s:
                    connection.abort()
            if not left_s:
                return
            self._connection_closed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(CHECK_S, left_s, max(silence_s / 2, CHECK_S_MIN))):
                    await self._connection_closed.wait()

    # -- one connection ------------------------------------------------------------------------

    def _begin(self, connection: _Connection) -> None:
        """Start to proxy a connection; close it at once if it is refused or one too many."""
        is_refused = not connection.source and self._identity.refuses(connection.client.certificate)
        if is_refused or len(self._connections) >= self._limits.connections_max:
            connection.client.abort()
            return
        self._connections.add(connection)
        self._tasks.create_task(self._run(connection))

    async def _run(self, connection: _Connection) -> None:
        """Handle a connection until its end, and report it to the observer.

        A connection to an unknown upstream is closed without a report.
        """
        began_s, began_unix_s = self._engine.now_s(), self._clock.wall()
        woken = asyncio.Event()
        call = Call(
            source=connection.source,
            source_datacenter=connection.datacenter,
            source_address=connection.client.address,
        )
        try:
            machine = connection.mesh.begin(connection.upstream, call, began_s, wake=woken.set)
        except UnknownUpstream:
            self._end(connection)
            return
        try:
            await self._carry_out(connection, machine, woken)
        finally:
            machine.abandon(self._engine.now_s())
            self._end(connection)
        if self._observer.looks:
            duration_s = self._engine.now_s() - began_s
            self._observer.ended(connection.exchange(machine, began_unix_s, duration_s))

    async def _carry_out(
        self, connection: _Connection, machine: CallMachine, woken: asyncio.Event
    ) -> None:
        """Carry out the steps of the mesh."""
        while True:
            step = machine.step
            match step:
                case Send():
                    outcome = await self._connect(connection, step)
                    machine.finished(outcome, self._engine.now_s())
                case Wait():
                    await self._wait(step, woken)
                    machine.resume(self._engine.now_s())
                case Done():
                    await self._relay(connection, machine, step)
                    machine.close(self._engine.now_s())
                    return
                case Refusal():
                    self._log_refusal(connection, step)
                    return
                case Substitute():
                    return  # a fallback response is HTTP, which this client does not speak

    async def _connect(self, connection: _Connection, step: Send) -> Outcome:
        """Connect to an instance, and set `connection.server`."""
        began_s = self._engine.now_s()
        connection.instance = step.instance.key
        failure = cause = None
        server = Stream()
        known = connection.mesh.upstreams.get(connection.upstream)
        http2 = known is not None and known.config.routes.protocol in HTTP2
        try:
            timeout_s = min(step.timeout_s, step.target.connect_timeout_s)
            await connect(
                server, step.instance, step.target, self._identity, timeout_s, http2=http2
            )
            connection.server = server
        except (OSError, RaftregError, ValueError) as error:
            share = step.timeout_s / step.target.connect_timeout_s
            failure, cause = Failure.CONNECT, connect_cause(error, share)
            is_late = isinstance(error, TimeoutError)
            why = "connecting took too long" if is_late else self._identity.explain(error)
            address = join_host_port(step.instance.address, step.instance.port)
            connection.problem = f"{address}: {why}"
            if connection.direction == "outbound":
                self._failures.add(connection.upstream, step.instance, why, self._engine.now_s())
        return Outcome(failure=failure, cause=cause, duration_s=self._engine.now_s() - began_s)

    async def _wait(self, step: Wait, woken: asyncio.Event) -> None:
        left_s = max(step.until_s - self._engine.now_s(), 0.0)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(left_s):
                await woken.wait()
        woken.clear()

    async def _relay(self, connection: _Connection, machine: CallMachine, step: Done) -> None:
        """Forward bytes until both connections have ended; reset them if cancelled before.

        Logs a warning, once per upstream, if an outbound client has sent HTTP.
        """
        assert connection.server is not None
        ends = connection.client, connection.server
        connection.relay = relay = Relay(*ends)

        def close() -> None:
            self._withdrawn.add(connection)

        self._engine.long_connections.add(
            LongConnection(connection.mesh, machine, ends, relay.abort, close)
        )
        try:
            relay.start(self._engine.now_s, step.bandwidth)
            await relay.closed
        finally:
            relay.abort()
            if connection.direction == "outbound":
                self._log_http(connection.upstream, relay.first_bytes)

    def _end(self, connection: _Connection) -> None:
        connection.client.abort()
        self._connections.discard(connection)
        self._connection_closed.set()

    # -- log -----------------------------------------------------------------------------------

    def _log_refusal(self, connection: _Connection, refusal: Refusal) -> None:
        """Log why a connection was closed, as its client can't be told; once a minute."""
        key = (connection.direction, connection.upstream, refusal.reason)
        if not self._refusals.admit(key, "", self._engine.now_s()):
            return
        _log.warning(
            "connection_closed",
            direction=connection.direction,
            upstream=connection.upstream,
            reason=refusal.reason.value,
            remedy=advice(refusal) + (f" ({connection.problem})" if connection.problem else ""),
        )

    def _log_http(self, upstream: str, first_bytes: bytes) -> None:
        """Log that an upstream is called by HTTP but configured as TCP; once."""
        if upstream in self._http_upstreams or _HTTP.match(first_bytes) is None:
            return
        self._http_upstreams.add(upstream)
        _log.warning(
            "http_passed_as_tcp",
            upstream=upstream,
            remedy='set "Protocol": "http" in its service-defaults to get routes and retries',
        )


class _Connection:
    """Connection of a client.

    Attributes:
        direction: "inbound" or "outbound".
        mesh: Makes the decisions.
        upstream: Service that is called.
        source: Service that calls; "" without a verified identity.
        datacenter: Its datacenter on an inbound connection; "" otherwise.
        client: Connection of the client.
        server: Connection of the instance; None before it is made.
        relay: Joins the two; None before it is started.
        instance: Key of the instance that was tried last; "" before that.
        problem: Reason for which the last attempt to connect failed; "" for none.
    """

    def __init__(
        self, direction: str, mesh: Mesh, upstream: str, source: str, client: Stream
    ) -> None:
        self.direction = direction
        self.mesh = mesh
        self.upstream = upstream
        self.source = source
        self.datacenter = ""
        self.client = client
        self.server: Stream | None = None
        self.relay: Relay | None = None
        self.instance = ""
        self.problem = ""
        self._address = client.address
        self._denied = False
        self._idle_s = 0.0

    def deny(self) -> None:
        """End the connection, as an intention denies it."""
        self._denied = True
        self.abort()

    def abort(self) -> None:
        """End the connection at once."""
        if self.relay is not None:
            self.relay.abort()
        else:
            self.client.abort()

    def idle_limit_s(self) -> float:
        """Return the idle timeout by the last configuration with its upstream; may be infinite."""
        if (upstream := self.mesh.upstreams.get(self.upstream)) is not None:
            self._idle_s = upstream.config.tcp_idle_s(upstream.settings, is_peer=bool(self.source))
        return self._idle_s or math.inf

    def count_reset(self, now_s: float) -> bool:
        """Return whether a chaos experiment resets this connection now, and count that as a hit."""
        upstream = self.mesh.upstreams.get(self.upstream)
        if upstream is None or upstream.faults.outage(now_s) is not Outage.RESET:
            return False
        upstream.faults.hits += 1
        return True

    def rests(self, now_s: float, silence_s: float = REST_S) -> bool:
        """Tell whether the last bytes were a response, and it ended `silence_s` ago or earlier."""
        relay = self.relay
        return relay is not None and not relay.client_waits and relay.idle_s(now_s) >= silence_s

    def exchange(self, machine: CallMachine, began_unix_s: float, duration_s: float) -> Exchange:
        """Describe the finished connection for the observer."""
        step = machine.step
        refused = isinstance(step, Refusal | Substitute)
        reason = Reason.DENIED if self._denied else None
        if isinstance(step, Refusal | Substitute):
            reason = step.reason
        return Exchange(
            direction=self.direction,
            upstream=self.upstream,
            source=self.source,
            peer=self._address,
            reason=reason.value if reason is not None else "",
            detail=self.problem if refused else "",
            instance=self.instance,
            attempts=machine.attempts,
            sent_bytes=self.server.received_bytes if self.server is not None else 0,
            received_bytes=self.client.received_bytes,
            began_unix_s=began_unix_s,
            duration_s=duration_s,
        )
