"""`Forward` against an agent in this process. `tests/hosts/test_team.py` runs it on a laptop."""

import asyncio
import socket
from random import Random

import pytest

from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.forward import Forward
from raftreg.errors import ConfigurationError
from raftreg.runtime.clock import SystemClock
from tests.envoy.environment import environment
from tests.support.ports import free_port
from tests.support.waiting import until


def forward(servers, port):
    return Forward(servers, "web", {("127.0.0.1", port): "api"}, SystemClock(), Random(1))


async def test_it_passes_over_a_dead_server_and_registers_nothing():
    port, opened = free_port(), asyncio.Event()

    async def greet(_reader, writer):
        writer.write(b"hello")
        writer.close()

    async def is_greeted():
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        try:
            return await reader.read() == b"hello"
        finally:
            writer.close()

    async with (
        environment() as found,
        await asyncio.start_server(greet, "127.0.0.1") as api,
        AgentClient(f"127.0.0.1:{free_port()}", others=[found.agent.http_address]) as servers,
        asyncio.TaskGroup() as tasks,
    ):
        running = tasks.create_task(forward(servers, port).run(opened.set))
        await opened.wait()
        instance = {"Name": "api", "Address": "127.0.0.1", "Port": api.sockets[0].getsockname()[1]}
        await servers.ask("PUT", "/v1/agent/service/register", json=instance)
        await until("a call", is_greeted)
        assert list(await found.ask("GET", "/v1/agent/services")) == ["api"]
        running.cancel()
    socket.create_server(("127.0.0.1", port)).close()  # the port is free again


async def test_a_port_in_use_ends_it():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        async with environment() as found, AgentClient(found.agent.http_address) as servers:
            with pytest.raises(ConfigurationError, match=r"can't listen on 127\.0\.0\.1"):
                await forward(servers, taken.getsockname()[1]).run(pytest.fail)
