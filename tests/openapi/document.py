"""The OpenAPI document of a server process with its agent, without running one."""

import tempfile
from random import Random
from typing import Any

from aiohttp import web

from raftreg.client.api import RegistryClient
from raftreg.config import ServerSettings
from raftreg.raft.api import Server
from raftreg.raft.memory_replica import InMemoryReplica
from raftreg.runtime.clock import ManualClock
from raftreg.server import openapi
from raftreg.server.app import RegistryServer
from raftreg.server.context import Process
from raftreg.server.machine import RegistryMachine
from raftreg_agent.api.routes import agent_routes
from raftreg_agent.cluster.uplink import Uplink
from raftreg_agent.local import LocalAgent
from raftreg_agent.mesh.config_service import ProxyConfigService
from raftreg_agent.parts import Context
from raftreg_cli.processes.adapters import mesh_registry


def application() -> web.Application:
    """Return the web application of a server, as `raftreg server` and `raftreg dev` mount it."""
    clock, rng, machine = ManualClock(), Random(1), RegistryMachine()
    settings = ServerSettings(node="s1", data_dir=tempfile.mkdtemp(prefix="raftreg-openapi-"))
    replica = InMemoryReplica(Server(id="1", name="s1", address="127.0.0.1:8300"), machine, clock)
    client = RegistryClient([settings.local_http], clock=clock, rng=rng)
    uplink = Uplink(client, catalog=lambda: machine.state.catalog)
    local = LocalAgent(Context(settings.agent(), clock, rng), uplink)
    server = RegistryServer(
        settings,
        replica,
        machine,
        clock,
        rng,
        Process(
            routes=agent_routes(
                local,
                lambda: machine.state.catalog,
                proxy_configs=ProxyConfigService(local, mesh_registry(replica, machine)),
            ),
        ),
    )
    return server.application()


def document() -> dict[str, Any]:
    """Return the content of `/v1/openapi.json`."""
    return openapi.document(application().router.routes(), "0")
