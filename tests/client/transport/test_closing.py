"""A closed client leaves no connection open."""

import asyncio
import socket
import ssl
from contextlib import suppress
from unittest.mock import AsyncMock

import pytest
import trustme
import uvloop

from raftreg.client.api import RegistryClient
from raftreg.client.tls import client_tls
from raftreg.client.transport.connection import Connection
from raftreg.client.transport.connector import Connector
from raftreg.runtime import resolver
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


def test_a_dial_that_is_cancelled_at_its_end_lets_go_of_its_transport(monkeypatch) -> None:
    """There uvloop never calls `connection_lost`, and its transport keeps the connection."""
    made, connection_made = [], Connection.connection_made

    async def dial(url: str) -> None:
        task = asyncio.current_task()

        def cancel(connection: Connection, transport: asyncio.BaseTransport) -> None:
            connection_made(connection, transport)
            made.append(connection)
            task.cancel()

        monkeypatch.setattr(Connection, "connection_made", cancel)
        with suppress(asyncio.CancelledError):
            await Connector(60, client_tls(None), None, None).connect(url)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        uvloop.run(dial(f"http://127.0.0.1:{listener.getsockname()[1]}"))
    assert [each._transport for each in made] == [None]


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("silent_turns", [0, 3])
def test_a_tls_dial_that_is_cancelled_at_any_moment_closes_its_socket(
    run, silent_turns: int, monkeypatch, caplog
) -> None:
    """It does not wait for the server's end of TLS: a command's event loop ends before that."""
    authority = trustme.CA()
    ours = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.configure_trust(ours)
    theirs = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("registry").configure_cert(theirs)

    async def cancel_after(turns: int) -> bool:
        """Return whether the dial was still running."""
        near, far = socket.socketpair()
        far.setblocking(False)
        monkeypatch.setattr(resolver, "connect", AsyncMock(return_value=near))
        connector = Connector(60, client_tls(ours), None, None)
        with theirs.wrap_socket(far, server_side=True, do_handshake_on_connect=False) as server:
            dial = asyncio.get_running_loop().create_task(connector.connect("https://registry"))
            for turn in range(turns + 1):
                await asyncio.sleep(0)
                if turn >= silent_turns:
                    with suppress(ssl.SSLWantReadError):
                        server.do_handshake()
            was_running = dial.cancel()
            with suppress(asyncio.CancelledError):
                (await dial).close()
            await asyncio.sleep(0)
            assert near.fileno() == -1, f"open if cancelled after {turns} turns"
        return was_running

    turns = 0
    while run(cancel_after(turns)):
        turns += 1
    assert turns > silent_turns
    assert not caplog.records
