"""Calls to hosts outside the mesh, with the same retries, circuit breakers and limits."""

from collections.abc import Callable, Iterable, Mapping

from yarl import URL

from raftreg.config.certificates import client_context
from raftreg.dataplane.client.body import Upload
from raftreg.dataplane.client.connection_pools import ConnectionPools
from raftreg.dataplane.client.request import Request
from raftreg.mesh.decide import Mesh
from raftreg.mesh.events import Event
from raftreg.mesh.route import direct_routes
from raftreg.mesh.steps import Send
from raftreg.mesh.types import Call, Instance, Randomness
from raftreg.mesh.upstream import MeshTable, Moment, UpstreamConfig


class OutsideRequest(Request):
    """Request to the URL as it is, without deadline and trace headers."""

    def url_for(self, step: Send) -> URL:
        """Return the caller's URL."""
        del step
        return self.url

    def headers_for(self, step: Send, left_s: float) -> Mapping[str, str]:
        """Return the caller's headers."""
        del step, left_s
        return self.call.headers


class OutsideHosts:
    """Hosts outside the mesh that a client may call.

    Args:
        hosts: Host names, as in URLs.
        rng: Source of random numbers.
        sink: Receives the events of calls.
        moment: The current time.

    Attributes:
        mesh: Makes the decisions on these calls.
        pools: Connections; certificates are checked against public authorities.
    """

    def __init__(
        self,
        hosts: Iterable[str],
        rng: Randomness,
        sink: Callable[[Event], None],
        moment: Moment,
    ) -> None:
        upstreams = {
            host: UpstreamConfig(routes=direct_routes(host)) for host in map(str.lower, hosts)
        }
        self.mesh = Mesh(rng, sink, table=MeshTable(upstreams=upstreams), moment=moment)
        self.pools = ConnectionPools(None, client_context() if upstreams else True)
        for host in upstreams:
            self.mesh.update(host, [Instance(key=host, address=host, port=0)], moment.now_s)

    def request(self, call: Call, url: URL, upload: Upload) -> Request:
        """Create a request to one of the hosts."""
        return OutsideRequest(self.mesh, url.raw_host or "", call, url, upload, self.pools)

    def has(self, url: URL) -> bool:
        """Tell whether the host of a URL is one of them."""
        return url.raw_host in self.mesh.upstreams
