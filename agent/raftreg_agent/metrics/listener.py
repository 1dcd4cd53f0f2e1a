"""The listener on `metrics_port`: metrics and their targets for Prometheus, and nothing else.

It takes no token, which would cross the network in plaintext: agents have no certificate. It
answers only this host, `metrics_allow`, and the other hosts of the cluster, whose users can read
the same names in the catalog. No response waits for a server or a leader.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from ipaddress import ip_address, ip_network
from typing import Final

import h11
import msgspec

from raftreg.config import AgentSettings, join_host_port
from raftreg.config.binding import listen_on_all
from raftreg.core.catalog.table import Catalog
from raftreg.http.guard import Guard
from raftreg.model import SERF_HEALTH, SERVER_SERVICE
from raftreg.runtime.slices import finish
from raftreg.runtime.tracebacks import Ignored
from raftreg_agent.metrics.instances import instances_page
from raftreg_agent.registration.own_rows import METRICS_PORT_META

#: Open connections of permitted clients; all others together have as many.
CONNECTIONS_MAX: Final = 32
TIMEOUT_S: Final = 10.0
HEAD_BYTES_MAX: Final = 8 * 1024
#: Time for which the addresses of the hosts are kept, so that a stranger causes no scan.
_MEMBERS_S: Final = 1.0
_TEXT: Final = "text/plain; version=0.0.4; charset=utf-8"


class MetricsListener:
    """Serves one request on each connection.

    Args:
        settings: Settings of the agent, also of that in a server.
        catalog: Returns the catalog as this process knows it.
        own_page: Returns the metrics of this process.
        mesh_page: Returns those of the sidecars of this host.
    """

    def __init__(
        self,
        settings: AgentSettings,
        catalog: Callable[[], Catalog],
        own_page: Callable[[], bytes],
        mesh_page: Callable[[], Awaitable[str]],
    ) -> None:
        self._settings = settings
        self._catalog = catalog
        self._own_page = own_page
        self._mesh_page = mesh_page
        self._networks = [ip_network(each, strict=False) for each in settings.metrics_allow]
        self._guard = Guard(
            (settings.address,), (settings.dns.domain,), settings.http.allowed_hosts
        )
        self._servers: list[asyncio.Server] = []
        self._connections: Counter[bool] = Counter()  # by "is permitted"
        self._members: frozenset[str] = frozenset()
        self._members_until_s = 0.0

    async def start(self) -> None:
        """Open the port, if the settings have one. Raises `ConfigurationError`."""

        async def listen(host: str, port: int) -> int:
            self._servers.append(
                await asyncio.start_server(self._serve, host, port, limit=HEAD_BYTES_MAX)
            )
            return port

        await listen_on_all(
            "metrics", self._settings.metrics_hosts, self._settings.metrics_port, listen
        )

    async def stop(self) -> None:
        """Close the port."""
        for server in self._servers:
            server.close()

    def permits(self, client: str) -> bool:
        """Return whether an IP address may read."""
        address, catalog = ip_address(client), self._catalog()
        if address.is_loopback or any(address in network for network in self._networks):
            return True
        if (now_s := asyncio.get_running_loop().time()) >= self._members_until_s:
            hosts = (row for row in catalog.nodes.values() if catalog.check(row.name, SERF_HEALTH))
            self._members = frozenset(row.address for row in hosts)
            self._members_until_s = now_s + _MEMBERS_S
        return client in self._members

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        peer = writer.get_extra_info("peername")
        is_permitted = bool(peer) and self.permits(peer[0])
        self._connections[is_permitted] += 1
        try:
            with Ignored(OSError, EOFError, asyncio.LimitOverrunError, h11.ProtocolError):
                if self._connections[is_permitted] <= CONNECTIONS_MAX:
                    async with asyncio.timeout(TIMEOUT_S):
                        head = await reader.readuntil(b"\r\n\r\n")
                        writer.write(await self._response(head, is_permitted=is_permitted))
                        writer.close()
                        await writer.wait_closed()
        finally:
            self._connections[is_permitted] -= 1
            writer.transport.abort()

    async def _response(self, head: bytes, *, is_permitted: bool) -> bytes:
        connection = h11.Connection(h11.SERVER)
        connection.receive_data(head)
        request = connection.next_event()
        if not isinstance(request, h11.Request):
            return b""
        host = dict(request.headers).get(b"host", b"").decode("latin-1")
        if not is_permitted:
            status, kind, body = (
                403,
                _TEXT,
                b"Only hosts of the cluster and of metrics_allow may ask.\n",
            )
        elif not self._guard.knows_host(host):
            status, kind, body = 403, _TEXT, self._guard.host_refusal(host).encode()
        else:
            status, kind, body = await self._page(request.method, request.target.partition(b"?")[0])
        fields = [
            ("Content-Type", kind),
            ("Content-Length", str(len(body))),
            ("Connection", "close"),
        ]
        response = h11.Response(
            status_code=status, reason=HTTPStatus(status).phrase, headers=fields
        )
        return (connection.send(response) or b"") + body

    async def _page(self, method: bytes, path: bytes) -> tuple[int, str, bytes]:
        """Return status, media type and body."""
        match method, path:
            case b"GET", b"/metrics":
                is_server = self._settings.server
                instances = await finish(instances_page(self._catalog())) if is_server else b""
                return 200, _TEXT, self._own_page() + instances
            case b"GET", b"/mesh/metrics":
                return 200, _TEXT, (await self._mesh_page()).encode()
            case b"GET", b"/targets":
                if found := _targets(self._catalog()):
                    return 200, "application/json", msgspec.json.encode(found)
                # After an error Prometheus keeps its targets; after an empty list it drops them.
                return 503, _TEXT, b"This process has no catalog yet.\n"
            case _:
                return 404, _TEXT, b"There are GET /metrics, /mesh/metrics and /targets.\n"


def _targets(catalog: Catalog) -> list[dict[str, object]]:
    """Return the hosts with this listener, also dead ones, for Prometheus's `http_sd_configs`."""
    servers = {row.node for row in catalog.instances(SERVER_SERVICE)}
    return [
        {
            "targets": [join_host_port(row.address, int(port))],
            "labels": {"instance": name, "process": "server" if name in servers else "agent"},
        }
        for name, row in catalog.nodes.items()
        if (port := row.meta.get(METRICS_PORT_META, "")).isdecimal()
    ]
