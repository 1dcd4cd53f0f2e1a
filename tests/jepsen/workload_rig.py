"""Runs workloads against a registry in this process: one server under several names, and two
agents.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from random import Random

from jepsen_like.checkers.verdict import Verdict
from jepsen_like.client import Client
from jepsen_like.environment import loopback
from jepsen_like.history import Event, Type, read
from jepsen_like.http import Endpoint, HttpClient
from jepsen_like.load import Load
from jepsen_like.mesh import layout
from jepsen_like.recorder import Recorder
from jepsen_like.workloads.base import Workload
from raftreg.config import AgentSettings, ServerSettings
from raftreg.config.acl import AccessSettings, AclTokens
from raftreg.dns.server import DnsServer
from raftreg.raft.api import Server
from raftreg.raft.memory_replica import InMemoryReplica
from raftreg.runtime.clock import SystemClock
from raftreg.server.app import RegistryServer
from raftreg.server.context import Process
from raftreg.server.machine import RegistryMachine
from raftreg_agent.app import AgentApp
from tests.jepsen.lying import LyingClient
from tests.jepsen.mesh_rig import programs
from tests.support.ports import free_port

HOST = "127.0.0.1"
OPERATOR = "6f1b6a0e-0a1e-4d5a-8c1a-333333333333"
SERVERS = ("n1", "n2")
AGENTS = ("a1", "a2")
FINAL_PROCESS = 1_000_000
CONCURRENCY = 5
RATE = 200.0

#: Number of acknowledged operations that ends a run. With a falsifying client, `ENOUGH_LIES` are
#: needed as well, since not all of them have a visible effect.
ENOUGH = 250
ENOUGH_AMONG_LIES = 120
ENOUGH_LIES = 20


@asynccontextmanager
async def registry(
    directory: Path,
    *,
    agents: bool = False,
    mesh: bool = False,
    history: bool = False,
    operator: str = "",
) -> AsyncIterator[HttpClient]:
    """Run a server without a disk, with DNS; also agents, a mesh and a history if asked for.

    With a management token for the operator, access control is on, and the client has that token.
    """
    clock, rng = SystemClock(), Random(5)
    acl = AccessSettings(
        enabled=bool(operator), enforce=True, tokens=AclTokens(initial_management=operator)
    )
    settings = ServerSettings(
        node="s1", data_dir="unused", http_port=0, dns_port=free_port(), acl=acl
    )
    machine = RegistryMachine()
    replica = InMemoryReplica(Server(id="s1", name="s1", address=f"{HOST}:8300"), machine, clock)
    history_dir = directory / "changes" if history else None
    server = RegistryServer(
        settings, replica, machine, clock, rng, Process(history_dir=history_dir)
    )
    dns = DnsServer(
        lambda: machine.state.catalog,
        settings.dns,
        host=HOST,
        port=settings.dns_port,
        clock=clock,
        rng=rng,
    )
    async with asyncio.TaskGroup() as tasks, AsyncExitStack() as parts:
        await server.start(tasks)
        parts.push_async_callback(server.stop)
        await replica.start()
        parts.push_async_callback(replica.stop)
        await dns.start()
        parts.push_async_callback(dns.stop)
        endpoint = Endpoint(HOST, server.port, settings.dns_port, operator)
        endpoints = dict.fromkeys(SERVERS, endpoint)
        addresses = dict.fromkeys(AGENTS if agents else (), HOST)
        if mesh:
            net = parts.enter_context(loopback.claimed())
            addresses = {name: f"{net}.{number}" for number, name in enumerate(AGENTS, 1)}
        for name, address in addresses.items():
            http_port = layout.AGENT_PORT if mesh else 0
            about = _agent_settings(directory / name, name, server.port, address, http_port)
            endpoints[name] = await _agent(parts, tasks, about)
        if mesh:
            await parts.enter_async_context(programs(directory, addresses))
            client_endpoints = layout.client_endpoints(addresses, AGENTS)
            endpoints |= {name: Endpoint(*place) for name, place in client_endpoints.items()}
        yield await parts.enter_async_context(HttpClient(endpoints))


def _agent_settings(
    directory: Path, name: str, server_port: int, address: str, http_port: int
) -> AgentSettings:
    return AgentSettings(
        node=name,
        bind=address,
        client=address,
        http_port=http_port,
        dns_port=free_port(),
        data_dir=str(directory),
        join=(f"{HOST}:{server_port}",),
    )


async def _agent(
    parts: AsyncExitStack, tasks: asyncio.TaskGroup, settings: AgentSettings
) -> Endpoint:
    app = AgentApp(settings, SystemClock(), Random(settings.node))
    await app.start(tasks)
    parts.push_async_callback(app.stop, leave=False)
    await app.dns.ready.wait()
    return Endpoint(settings.client, app.http_port, app.dns_port)


async def history_of(
    workload: Workload,
    client: Client,
    directory: Path,
    *,
    final: bool = True,
) -> list[Event]:
    """Run a workload without faults, with or without its final operations; return the history."""
    path = directory / "history.jsonl"
    loop = asyncio.get_running_loop()
    start_s = loop.time()
    with Recorder(path, lambda: int((loop.time() - start_s) * 1e9)) as recorder:
        load = Load(
            workload=workload,
            client=client,
            servers=SERVERS,
            agents=AGENTS[: workload.agents],
            recorder=recorder,
            seed=1,
            concurrency=CONCURRENCY,
            rate=RATE,
        )
        await load.setup()
        stop = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(load.run(stop))
            while not _is_enough(recorder, client):  # noqa: ASYNC110 - no event exists for this
                await asyncio.sleep(0.01)
            stop.set()
        if final:
            await load.finish(FINAL_PROCESS)
    return read(path)


def _is_enough(recorder: Recorder, client: Client) -> bool:
    if isinstance(client, LyingClient):
        return client.lies >= ENOUGH_LIES and recorder.counts[Type.OK] >= ENOUGH_AMONG_LIES
    return recorder.counts[Type.OK] >= ENOUGH


async def verdict_of(
    workload: Workload,
    directory: Path,
    lie: type[LyingClient] | None = None,
    *,
    final: bool = True,
) -> Verdict:
    """Run a workload against its own registry, with a falsifying client if given, and check the
    history.
    """
    agents, history = bool(workload.agents), workload.name == "timeline"
    operator = OPERATOR if workload.access_control else ""
    async with registry(
        directory, agents=agents, mesh=workload.mesh, history=history, operator=operator
    ) as client:
        between = client if lie is None else lie(client)
        events = await history_of(workload, between, directory, final=final)
    return workload.checker()(events)
