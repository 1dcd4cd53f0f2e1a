"""All parts of a server's process, with DNS and its agent, in the process of a test."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import aiohttp

from raftreg.config import ServerSettings
from raftreg.raft.api import Server
from raftreg.raft.memory_replica import InMemoryReplica
from raftreg.runtime.clock import SystemClock
from raftreg.server.machine import RegistryMachine
from raftreg_cli.processes.server_process import ServerParts, run_server_process
from tests.support.ports import free_port


@asynccontextmanager
async def server_process(
    data_dir: Path, **fields: Any
) -> AsyncIterator[tuple[ServerParts, aiohttp.ClientSession]]:
    """Run a server with these settings; yield its parts and a client. Its end fails the test."""
    ports = {"http_port": free_port(), "dns_port": free_port()}
    settings = ServerSettings(node="s1", data_dir=str(data_dir), **ports, **fields)
    machine, clock, ready = RegistryMachine(), SystemClock(), asyncio.Event()
    replica = InMemoryReplica(Server(id="s1", name="s1", address="127.0.0.1:8300"), machine, clock)
    parts = ServerParts(
        settings=settings,
        replica=replica,
        machine=machine,
        clock=clock,
        rng=Random(3),
        ready=ready.set,
    )
    async with asyncio.TaskGroup() as tasks:
        process = tasks.create_task(run_server_process(parts))
        await ready.wait()
        async with aiohttp.ClientSession(f"http://{settings.local_http}") as http:
            yield parts, http
        process.cancel()
