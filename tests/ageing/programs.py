"""The lasting programs of a site: a sidecar, a `MeshClient` and the registrars."""

import asyncio
from collections import defaultdict
from contextlib import aclosing, asynccontextmanager, suppress
from random import Random

from aiohttp import web
from aiohttp.test_utils import RawTestServer

from bench.issuer import RULE, Issuer
from raftreg.dataplane.client import MeshClient
from raftreg.dataplane.sidecar.app import Sidecar
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.errors import RaftregError
from raftreg.runtime.clock import SystemClock
from raftreg_cli.containers.engine import Engine
from raftreg_cli.containers.instances import Rules
from raftreg_cli.containers.registrar import Registrar as ContainerRegistrar
from raftreg_cli.kubernetes.api import Kubernetes
from raftreg_cli.kubernetes.registrar import Registrar
from raftreg_cli.kubernetes.writer import Writer
from tests.cli.containers.engine import StandIn
from tests.server.access_rig import MANAGEMENT
from tests.support.ports import free_port
from tests.support.waiting import eventually


class ScriptedKubernetes(Kubernetes):
    """An empty cluster whose watches get `events`, by the type of their objects."""

    def __init__(self):
        self.events = defaultdict(asyncio.Queue)

    async def cluster_id(self):
        """Return an id."""
        return "uid"

    async def _list(self, *_):
        return "1", {}

    async def _watch(self, _path, kind, _version):
        while True:
            yield await self.events[kind].get()


async def _respond(request):
    status = 503 if request.path.endswith("/failing") else 200
    return web.Response(status=status, headers={"ETag": request.path})


class Programs:
    """The programs of a site. `port` is that of all instances, and `web` the lasting sidecar."""

    def __init__(self, site, socket_path):
        self._site = site
        self.issuer = Issuer()
        self.engine = StandIn(socket_path)
        self.kubernetes = ScriptedKubernetes()

    async def start(self):
        """Run them until the site ends."""
        site, enter = self._site, self._site.stack.enter_async_context
        self.port = (await enter(RawTestServer(_respond))).port
        await site("PUT acl/auth-method", self.issuer.method())
        await site("PUT acl/binding-rule", RULE)
        await site("PUT config", {"Kind": "proxy-defaults", "Config": {"protocol": "http"}})
        for name in ("web", "api"):
            await site("PUT agent/service/register", {"Name": name, "Port": self.port})
        self.web = await enter(self.sidecar("web", upstreams=(f"api:{free_port()}",)))
        self._mesh = await enter(MeshClient("web", agent=site.agent.http_address, token=MANAGEMENT))
        await self.engine.start()
        site.stack.push_async_callback(self.engine.stop)
        engine = await enter(aclosing(Engine(self.engine.host)))
        info = await engine.info()
        site.spawn(
            ContainerRegistrar(engine, info, site.client.agent, Rules(), SystemClock(), 30).run()
        )
        writer = Writer(site.client, "k8s-prod")
        site.spawn(Registrar(writer, self.kubernetes, (), export_all=False).run())

    @asynccontextmanager
    async def sidecar(self, service, **settings):
        """Run the sidecar of a service during a block."""
        settings |= {name: free_port() for name in ("port", "admin_port", "proxy_port")}
        settings |= {"http_addr": self._site.agent.http_address, "http_token": MANAGEMENT}
        sidecar = Sidecar(
            SidecarSettings(service=service, **settings), SystemClock(), Random(service)
        )
        opened = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(sidecar.run(opened.set))
            await opened.wait()
            yield sidecar
            sidecar.stop()

    async def call(self, url, sidecar=None):
        """Return the status of a call through a sidecar."""
        proxy = f"http://{(sidecar or self.web).proxy}"
        async with self._site.http.get(url, proxy=proxy) as response:
            return response.status

    async def call_by_client(self, url):
        """Make a call by the `MeshClient`, which may fail."""
        with suppress(RaftregError):
            await (await self._mesh.get(url)).read()

    async def until_served(self, service, sidecar=None):
        """Call a service until a call succeeds."""

        async def is_served():
            return await self.call(f"http://{service}/", sidecar) == 200

        await eventually(is_served)
