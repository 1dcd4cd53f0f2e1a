"""`HttpProxy`: all HTTP listeners and connections of one sidecar."""

import asyncio
import heapq
from collections.abc import Callable
from typing import Final
from weakref import WeakKeyDictionary

from raftreg.caches import MIB, Cache, Memo
from raftreg.client.transport.dead_peers import is_dead
from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.http.downstream import DownstreamConnection
from raftreg.dataplane.http.edge_policy import EdgeConnection, EdgePolicy, EdgeRelay, Front
from raftreg.dataplane.http.fields import head_memo
from raftreg.dataplane.http.limits import Limits
from raftreg.dataplane.http.listener_policy import (
    ExposedPathPolicy,
    ForwardProxyPolicy,
    InboundPolicy,
    ListenerPolicy,
    UpstreamPolicy,
)
from raftreg.dataplane.http.pools import Pools
from raftreg.dataplane.http.request import RequestLine, read_line
from raftreg.dataplane.http.request_fields import RequestFields, read_request_fields
from raftreg.dataplane.http.request_relay import RequestRelay
from raftreg.dataplane.http.response_head import read_response_head
from raftreg.dataplane.http.sampled_memo import SampledMemo
from raftreg.dataplane.http.upload import Upload
from raftreg.dataplane.observe import Observer
from raftreg.http.date_line import DateLine
from raftreg.mesh.proxy_config import caller_datacenters, local_instances

#: An invalid request counts for this time: too short for a single one to become a problem.
_REJECTED_S: Final = 8.0
#: Time in which a request may finish after it was denied, or after its peer's root was removed.
LAST_REQUEST_S: Final = 3.0


class HttpProxy:
    """The HTTP proxy of a sidecar.

    After each change of the engine's configuration, call `configured`. Call `sweep` about once a
    second.

    Args:
        engine: Makes the decisions.
        tasks: Runs the tasks that connect to instances; must outlive the proxy.
        identity: Certificates for mutual TLS; None without it.
        observer: Receives finished calls.
        limits: Limits on clients and connections.
        discover: See `ForwardProxyPolicy`.
    """

    def __init__(
        self,
        engine: MeshEngine,
        tasks: asyncio.TaskGroup,
        *,
        identity: ServiceCertificates | None = None,
        observer: Observer | None = None,
        limits: Limits | None = None,
        discover: Callable[[str], object] | None = None,
    ) -> None:
        self.limits = limits or Limits()
        self.now = engine.now_s
        self.unix_s = engine.unix_s
        self._rejected_s: WeakKeyDictionary[ListenerPolicy, float] = WeakKeyDictionary()
        fields_max = self.limits.fields_max
        self.request_lines: Memo[bytes, RequestLine] = SampledMemo(
            Cache("routes", 2 * MIB),
            read_line,
            lambda line, read: 500 + len(line) + 4 * len(read.encoded) + 100 * line.count(b"&"),
        )
        self.request_fields = head_memo(
            lambda block: read_request_fields(block, fields_max), sampled=True
        )
        response_heads = head_memo(lambda head: read_response_head(head, fields_max), sampled=True)
        self.long_connections = engine.long_connections
        self.tunnels = 0
        self.dates = DateLine()
        self.pools = Pools(self.limits, response_heads, tasks, identity)
        self._engine = engine
        self._identity = identity
        self._observer = observer or Observer()
        self._discover = discover
        self._connections: set[DownstreamConnection] = set()
        #: Connections whose request waits for an upstream, with its name.
        self._waiting: dict[DownstreamConnection, str] = {}
        #: Connections that are aborted at a time, unless they have closed by then.
        self._ending: dict[DownstreamConnection, float] = {}
        self._connection_closed = asyncio.Event()
        self._draining = False
        self._removals = 0
        self._callers: dict[str, str] = {}  # datacenters by their trust domains

    # -- listeners -----------------------------------------------------------------------------

    def upstream(self, name: str) -> Callable[[], asyncio.Protocol]:
        """Return the protocol factory of a listener for one upstream."""
        return self._factory(UpstreamPolicy(self._engine, self._observer, name))

    def outbound(self, domain: str = "consul") -> Callable[[], asyncio.Protocol]:
        """Return the protocol factory of the forward proxy, where requests name their upstream.

        Args:
            domain: DNS domain of service names.
        """
        policy = ForwardProxyPolicy(self._engine, self._observer, self._discover, domain)
        return self._factory(policy)

    def inbound(self) -> Callable[[], asyncio.Protocol]:
        """Return the protocol factory of the listener for calls from other services."""
        return self._factory(InboundPolicy(self._engine, self._observer, self._identity))

    def exposed(self, name: str) -> Callable[[], asyncio.Protocol]:
        """Return the protocol factory of a listener that exposes single paths of the service.

        Args:
            name: Name of the upstream that stands for these paths (`exposed_at`).
        """
        return self._factory(ExposedPathPolicy(self._engine, self._observer, name))

    def edge(self, port: int, front: Front) -> Callable[[], asyncio.Protocol]:
        """Return the protocol factory of an edge's listener for requests of customers.

        Args:
            port: Port of the listener in the edge's entry.
            front: The front proxies.
        """
        policy = EdgePolicy(self._engine, self._observer, port, front)
        return lambda: EdgeConnection(self, policy)

    def _factory(self, policy: ListenerPolicy) -> Callable[[], asyncio.Protocol]:
        return lambda: DownstreamConnection(self, policy)

    # -- life cycle ----------------------------------------------------------------------------

    def configured(self) -> None:
        """Apply a new configuration of the engine.

        This retires the connections of deregistered instances, continues requests that waited for
        an upstream, and ends calls that an intention now denies, and all connections of a
        datacenter that may no longer call.
        """
        config = self._engine.config
        if config is None:
            return
        addresses = {
            (each.address, each.port) for some in config.endpoints.values() for each in some
        }
        if config.inbound is not None:
            local = local_instances(config.inbound).values()
            addresses |= {(each.address, each.port) for each in local}
        self.pools.retain(addresses)
        for connection, name in list(self._waiting.items()):
            if name in connection.policy.mesh.upstreams:
                del self._waiting[connection]
                connection.upstream_available()
        before, self._callers = self._callers, caller_datacenters(config.trust_domain, config.peers)
        if before.items() - self._callers.items():
            self._end_former_callers()
        self._end_denied_calls()

    def _end_former_callers(self) -> None:
        """Abort the connections of datacenters that have lost their grant, or their name."""
        for connection in list(self._connections):
            if connection.policy.datacenter(connection.transport) != connection.datacenter:
                connection.abort()

    def _is_refused(self, connection: DownstreamConnection) -> bool:
        certificate = connection.transport.get_extra_info("peercert")
        return self._identity is not None and self._identity.refuses(certificate)

    def _end_denied_calls(self) -> None:
        """End the open calls that are no longer allowed: a stream may last for days."""
        for connection in list(self._connections):
            machine = connection.active and connection.active.machine
            if machine and machine.is_denied_by(connection.policy.mesh.upstreams):
                self._end_soon(connection)

    def _end_distrusted(self, identity: ServiceCertificates) -> None:
        """End the connections whose peer was verified by a root that is removed."""
        if identity.removals != self._removals:
            self._removals = identity.removals
            self.pools.retain(())
        for connection in list(self._connections):
            if identity.distrusts(connection.transport):
                self._end_soon(connection)

    def _end_soon(self, connection: DownstreamConnection) -> None:
        if connection.is_tunnel:
            connection.abort()
        else:
            self._ending.setdefault(connection, self.now() + LAST_REQUEST_S)
            connection.close_when_idle()

    def sweep(self) -> None:
        """Close expired connections to instances, and end what waits for a dead host.

        `long_connections` checks the clients of tunnels.
        """
        self.pools.sweep(self.now())
        if self._identity is not None and self._identity.removals:
            self._end_distrusted(self._identity)
        for connection in [it for it, due_s in self._ending.items() if self.now() >= due_s]:
            del self._ending[connection]
            connection.abort()
        for connection in list(self._connections):
            is_calling = connection.active is not None and not connection.is_tunnel
            if is_calling and is_dead(connection.transport):
                connection.abort()
            elif isinstance(connection.active, RequestRelay):
                connection.active.sweep()

    def retire(self) -> None:
        """Close each client connection after its next response, so that clients go elsewhere."""
        self._draining = True
        for connection in self._connections:
            connection.closing = True

    def end_tunnels(self) -> None:
        """Abort all tunnels, such as WebSockets, which `drain` would wait for."""
        for connection in list(self._connections):
            if connection.is_tunnel:
                connection.abort()

    async def drain(self, timeout_s: float) -> None:
        """Finish all requests under way, then close all connections.

        The listeners must be closed already.

        Args:
            timeout_s: Requests that take longer are aborted.
        """
        self._draining = True
        for connection in list(self._connections):
            connection.close_when_idle()
        try:
            async with asyncio.timeout(timeout_s):
                while self._connections:
                    self._connection_closed.clear()
                    await self._connection_closed.wait()
        except TimeoutError:
            for connection in list(self._connections):
                connection.abort()
        self.pools.close()

    # -- ProxyContext --------------------------------------------------------------------------

    def opened(self, connection: DownstreamConnection) -> bool:
        """Register a new connection; return False if there are too many, or it was aborted."""
        if not connection.source and self._is_refused(connection):
            connection.abort()
            return False
        count = len(self._connections) - self.tunnels
        has_room = count < self.limits.connections_max or self._close_longest_idle()
        self._connections.add(connection)
        connection.closing = self._draining
        return has_room

    def _close_longest_idle(self) -> bool:
        """Close connections without a call, up to 1% of the limit; return whether there is room."""
        limit = self.limits.connections_max
        idle = (each for each in self._connections if each.active is None)
        for each in heapq.nsmallest(limit // 100 + 1, idle, key=lambda it: it.idle_since_s):
            self._connections.discard(each)
            each.abort()
        return len(self._connections) - self.tunnels < limit

    def closed(self, connection: DownstreamConnection) -> None:
        """Remove a connection that has ended."""
        self._connections.discard(connection)
        self._waiting.pop(connection, None)
        self._ending.pop(connection, None)
        self._connection_closed.set()

    def rejected(self, policy: ListenerPolicy) -> None:
        """Note an invalid request; see `ProxyContext`."""
        if isinstance(policy, UpstreamPolicy):
            self._rejected_s[policy] = self.now()

    def not_http(self) -> list[str]:
        """Return the upstreams whose listeners get invalid requests, and never a valid one."""
        recent = (it for it, at_s in self._rejected_s.items() if self.now() - at_s < _REJECTED_S)
        return sorted(each.upstream("") for each in recent if not each.has_served)

    def begin_request(
        self,
        connection: DownstreamConnection,
        line: RequestLine,
        fields: RequestFields,
        body: bytes,
        upload: Upload | None,
    ) -> None:
        """Start to forward a request; see `ProxyContext`."""
        policy = connection.policy
        policy.has_served = True
        if policy.is_edge:
            connection.address = fields.forwarded_for
            relay: RequestRelay = EdgeRelay(connection, line, fields, body, upload)
        else:
            relay = RequestRelay(connection, line, fields, body, upload)
        connection.active = relay
        relay.begin()

    def await_upstream(self, name: str, connection: DownstreamConnection) -> bool:
        """Wait for an upstream; see `ProxyContext`.

        Before the first configuration any upstream may appear, later only a discovered one.
        """
        if self._engine.config is not None and not connection.policy.discovers:
            return False
        self._waiting[connection] = name
        return True
