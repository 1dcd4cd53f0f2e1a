"""A closed client leaves no connection open."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from raftreg.client.api import RegistryClient
from tests.support.streams import stream_server

RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"


async def test_a_request_that_is_repeated_after_close_ends_its_connection() -> None:
    """An agent that stops has such requests. Nobody closes its clients a second time."""
    asked, ended = asyncio.Event(), asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        if asked.is_set():
            writer.write(RESPONSE)
            with suppress(ConnectionError):
                await reader.read()
            ended.set()
        asked.set()

    async with stream_server(serve) as port, asyncio.TaskGroup() as tasks:
        async with RegistryClient([f"127.0.0.1:{port}"]) as client:
            request = tasks.create_task(client.request("GET", "/v1/status/leader"))
            await asked.wait()
        assert (await request).status == 200
        await ended.wait()


async def test_a_client_that_is_entered_again_keeps_its_connections() -> None:
    connections = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.append(writer)
        while await reader.readuntil(b"\r\n\r\n"):
            writer.write(RESPONSE)

    async with stream_server(serve) as port:
        client = RegistryClient([f"127.0.0.1:{port}"])
        for _ in range(2):
            async with client:
                for _ in range(3):
                    await client.request("GET", "/v1/status/leader")
    assert len(connections) == 2
