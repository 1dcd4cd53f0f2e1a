"""A real server in the process of a test, with its agent, and settings for other agents."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

from raftreg.client.api import RegistryClient
from raftreg.config import AgentSettings, ServerSettings
from raftreg.model import SERF_HEALTH, Status
from raftreg.raft.api import Server as Member
from raftreg.raft.memory_replica import InMemoryReplica
from raftreg.runtime.clock import SystemClock
from raftreg.server.app import RegistryServer
from raftreg.server.context import Process
from raftreg.server.machine import RegistryMachine
from raftreg_agent.api.routes import agent_routes
from raftreg_agent.cluster.uplink import Uplink
from raftreg_agent.local import LocalAgent
from raftreg_agent.mesh.config_service import ProxyConfigService
from raftreg_agent.metrics.collector import AgentCollector
from raftreg_agent.parts import Context
from raftreg_cli.processes.adapters import mesh_registry
from tests.support.ports import free_port
from tests.support.waiting import eventually

#: Lets the agent inside the server do everything, also with access control.
OWN_TOKEN = "own"
#: Outlasts any stall of a busy machine. A test that waits for the end of a lease sets its own.
_LEASE_S = 60.0


class Registry:
    """A server in this process, with its agent."""

    def __init__(
        self, machine: RegistryMachine, local: LocalAgent, address: str, server: RegistryServer
    ) -> None:
        self.machine = machine
        self.server = server
        self.local = local
        self.address = address

    def status(self, node: str) -> Status | None:
        """Return the status of a host's lease."""
        check = self.machine.state.catalog.check(node, SERF_HEALTH)
        return check.status if check is not None else None


@asynccontextmanager
async def registry(history_dir: Path | None = None, **fields: Any) -> AsyncIterator[Registry]:
    """Run one server in memory, with these further settings. Its own host is registered."""
    clock, rng = SystemClock(), Random(5)
    fields = {"lease_ttl_s": _LEASE_S, "renew_s": 0.2, **fields}
    settings = ServerSettings(node="s1", http_port=free_port(), **fields)
    machine = RegistryMachine()
    replica = InMemoryReplica(Member(id="s1", name="s1", address="127.0.0.1:8300"), machine, clock)
    async with (
        RegistryClient([settings.local_http], token=OWN_TOKEN) as client,
        asyncio.TaskGroup() as tasks,
    ):
        embedded = AgentSettings(
            node="s1",
            http_port=settings.http_port,
            server=True,
            raft_port=8300,
            lease_ttl_s=settings.lease_ttl_s,
            renew_s=settings.renew_s,
        )
        uplink = Uplink(
            client, catalog=lambda: machine.state.catalog, config=lambda: machine.state.config
        )
        local = LocalAgent(Context(embedded, clock, rng), uplink)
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
                own_token=OWN_TOKEN,
                history_dir=history_dir,
            ),
        )
        server.parts.registry.register(AgentCollector(local))
        await replica.start()
        await server.start(tasks)
        server.context.overload.stop()  # a busy machine must not change the responses
        await local.start(tasks)
        found = Registry(machine, local, settings.local_http, server)
        try:
            await eventually(lambda: found.status("s1") is Status.PASSING and local.lease.held)
            yield found
        finally:
            await local.stop()
            await server.stop()
            await replica.stop()


def agent_of(found: Registry, **fields: Any) -> AgentSettings:
    """Return settings for an agent of this server."""
    return AgentSettings(
        **{
            "node": "n1",
            "http_port": 0,
            "dns_port": -1,
            "join": (found.address,),
            "renew_s": 0.2,
            "lease_ttl_s": _LEASE_S,
            **fields,
        }
    )
