"""An edge in front of the service "api", with or without the service's sidecar."""

from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from ipaddress import ip_network
from typing import Any

from msgspec.structs import replace

from raftreg.core.config.intentions import Intention
from raftreg.dataplane.http.edge_policy import Front
from raftreg.dataplane.observe import Exchange, Observer
from raftreg.mesh.edge import EDGE_PORT, EdgeListener
from raftreg.mesh.proxy_config import Endpoint
from raftreg.model import ConfigEntry
from tests.dataplane.http.rig import Instance, Rig, Talk, rig
from tests.dataplane.http.test_inbound import certificates, inbound


class Log(Observer):
    """Keeps finished calls."""

    looks = True

    def __init__(self) -> None:
        self.calls: list[Exchange] = []

    def ended(self, exchange: Exchange) -> None:
        """Keep a call."""
        self.calls.append(exchange)


class Edge:
    """An edge. Its service is "web", the caller in all rigs.

    Attributes:
        public_port: Port of the called sidecar; 0 without one.
    """

    def __init__(self, proxy: Rig, log: Log, public_port: int) -> None:
        self.rig, self.log, self.public_port = proxy, log.calls, public_port
        self.not_ready = ""
        self.ask, self.caller = proxy.ask, proxy.caller
        front = Front((ip_network("10.0.0.0/8"),), lambda: self.not_ready)
        self.list({"shop.test": "api"})
        proxy.port = proxy.listen(proxy.proxy.edge(EDGE_PORT, front))

    def list(self, hosts: Mapping[str, str]) -> None:
        """Replace the hosts."""
        assert self.rig.engine.config is not None
        listeners = (
            EdgeListener(port=1, hosts={"*": "api"}),
            EdgeListener(port=EDGE_PORT, hosts=hosts),
        )
        self.rig.apply(replace(self.rig.engine.config, edge=listeners))


def get(path: str = "/", *lines: str, host: str = "shop.test") -> bytes:
    """Encode a request."""
    return "\r\n".join((f"GET {path} HTTP/1.1", f"Host: {host}", *lines, "", "")).encode()


@asynccontextmanager
async def edge(
    talk: Talk,
    *entries: ConfigEntry,
    api: Mapping[str, Any] | None = None,
    sidecar: Mapping[str, Any] | None = None,
) -> AsyncIterator[Edge]:
    """Run an edge and an instance.

    Args:
        talk: Behaviour of the instance.
        entries: Configuration entries.
        api: `Raftreg` settings of "api".
        sidecar: Fields of the `InboundBody` of the instance's sidecar; None: no sidecar.
    """
    log = Log()
    if sidecar is None:
        async with rig(talk, entries=entries, api=api, observer=log) as calling:
            yield Edge(calling, log, 0)
        return
    async with AsyncExitStack() as stack:
        service = await Instance(talk).start()
        stack.push_async_callback(service.stop)
        allowed = Intention(source="web", destination="api", action="allow", precedence=9)
        body = replace(inbound(service.port, allowed), **{"edges": ("web",), **sidecar})
        own, other = await stack.enter_async_context(certificates("web", "api"))
        called = await stack.enter_async_context(rig(identity=other, inbound=body, api=api))
        calling = await stack.enter_async_context(
            rig(identity=own, entries=entries, api=api, observer=log)
        )
        port = called.listen(called.proxy.inbound(), other)
        calling.apply_endpoints(Endpoint(key="n/api", address="127.0.0.1", port=port, secure=True))
        yield Edge(calling, log, port)
