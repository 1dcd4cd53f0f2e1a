"""A client that connects while a listener stops sees the end of its connection."""

import asyncio
import socket
from contextlib import asynccontextmanager, suppress

import pytest
from aiohttp import web

from raftreg.http.fastpath.listener import HttpListener
from raftreg.listening import AppRunner
from raftreg.runtime.clock import SystemClock
from tests.dns.test_server import serving
from tests.support.streams import stream_server

HOST = "127.0.0.1"


@asynccontextmanager
async def dns_server():
    async with serving() as server:
        yield server.port


@asynccontextmanager
async def http_listener():
    listener = HttpListener(web.Application(), None, SystemClock.monotonic, 60.0)
    await listener.setup()
    await listener.listen(HOST, 0)
    yield listener.port
    await listener.stop()


@asynccontextmanager
async def http_runner():
    runner = AppRunner(web.Application())
    await runner.setup()
    await web.TCPSite(runner, HOST, 0).start()
    yield runner.addresses[0][1]
    await runner.cleanup()


def streams():
    return stream_server(lambda reader, _: reader.read())


@pytest.mark.parametrize("turns", range(6))
@pytest.mark.parametrize("listen", [dns_server, http_listener, http_runner, streams])
async def test_no_connection_stays_open(listen, turns):
    with socket.socket() as client:
        async with listen() as port:
            client.connect((HOST, port))
            client.setblocking(False)
            for _ in range(turns):
                await asyncio.sleep(0)
        with suppress(ConnectionResetError):
            async with asyncio.timeout(5):
                assert await asyncio.get_running_loop().sock_recv(client, 1) == b""
