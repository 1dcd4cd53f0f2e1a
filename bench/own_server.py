"""A server in the process of the benchmark."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random

from raftreg.config import ServerSettings
from raftreg.config.history import HistorySettings
from raftreg.raft.api import Server
from raftreg.raft.memory_replica import InMemoryReplica
from raftreg.runtime.clock import SystemClock
from raftreg.server.app import RegistryServer
from raftreg.server.context import Process
from raftreg.server.machine import RegistryMachine


@contextlib.asynccontextmanager
async def own_server(
    directory: Path, size_bytes: int
) -> AsyncIterator[tuple[RegistryServer, InMemoryReplica]]:
    """Run a server that has a history of some size, but no log."""
    clock, machine = SystemClock(), RegistryMachine()
    history = HistorySettings(bytes_max=size_bytes)
    settings = ServerSettings(node="s1", data_dir=str(directory), http_port=0, history=history)
    replica = InMemoryReplica(Server(id="s1", name="s1", address="127.0.0.1:8300"), machine, clock)
    server = RegistryServer(
        settings, replica, machine, clock, Random(1), Process(history_dir=directory)
    )
    async with asyncio.TaskGroup() as tasks, contextlib.AsyncExitStack() as stack:
        await server.start(tasks)
        stack.push_async_callback(server.stop)
        server.context.overload.stop()  # filling holds the event loop
        await replica.start()
        stack.push_async_callback(replica.stop)
        yield server, replica
