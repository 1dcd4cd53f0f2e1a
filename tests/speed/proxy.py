"""The HTTP proxy of a caller's sidecar and the instances behind it, on a simulated host."""

import asyncio
from ipaddress import ip_network
from random import Random
from typing import Any

from msgspec.structs import replace

from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.http.edge_policy import Front
from raftreg.dataplane.http.proxy import HttpProxy
from raftreg.dataplane.telemetry.observer import CallObserver
from raftreg.dataplane.telemetry.telemetry import Telemetry
from raftreg.mesh.edge import EdgeListener
from raftreg.mesh.proxy_config import Endpoint
from tests.dataplane.http.rig import config
from tests.sim.whole.process import Process, SimClock

PORT = 9191
_INSTANCE_PORT = 8080


class _Instance(asyncio.Protocol):
    """Responds with the target of the request. No two responses have the same head."""

    def connection_made(self, transport: Any) -> None:
        self._send = transport.write

    def data_received(self, data: bytes) -> None:
        target = data.split(b" ", 2)[1]
        head = b'HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nETag: "%b"\r\n' % target
        self._send(b"%bContent-Length: %d\r\n\r\n%b" % (head, len(target), target))


async def serve(host: Process, *, edge: bool = False) -> None:
    """Proxy the requests at `PORT` to an instance, with a sidecar's metrics, until cancelled."""
    telemetry, observer = Telemetry(), CallObserver(Random(1))
    engine = MeshEngine(SimClock(host), Random(2), telemetry.outbound.tell, telemetry.inbound.tell)
    telemetry.watch(engine)
    instance = Endpoint(key="n/api", address="127.0.0.1", port=_INSTANCE_PORT)
    configuration = config({"api": (instance,)})
    if edge:
        listener = EdgeListener(port=PORT, hosts={"speed": "api"})
        configuration = replace(configuration, edge=(listener,))
    async with asyncio.TaskGroup() as tasks:
        proxy = HttpProxy(engine, tasks, observer=observer)
        engine.apply(configuration)
        observer.apply(configuration)
        proxy.configured()
        await host.loop.create_server(_Instance, instance.address, instance.port)
        front = Front((ip_network(host.machine.address),), not_ready=str)
        protocol = proxy.edge(PORT, front) if edge else proxy.upstream("api")
        await host.loop.create_server(protocol, host.machine.address, PORT)
        await host.loop.create_future()
