"""TCP listeners of tests, whose connections all end with the listener.

`asyncio.start_server` leaves open what its callback did not close: a connection whose callback was
cancelled or never began. Python reports it later, as a warning in some other test.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


@asynccontextmanager
async def stream_server(
    serve: Serve, host: str = "127.0.0.1", port: int = 0, *, tls: ssl.SSLContext | None = None
) -> AsyncIterator[int]:
    """Serve connections at an address, and yield the port.

    At the end, running callbacks are cancelled and their connections aborted. An exception of a
    callback counts as the end of its connection: the client under test sees that it was closed.
    """
    connections: dict[asyncio.Task[None], asyncio.StreamWriter] = {}

    async def run(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await serve(reader, writer)

    def accepted(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.get_running_loop().create_task(run(reader, writer))
        connections[task] = writer

    server = await asyncio.start_server(accepted, host, port, ssl=tls)
    listeners = server.sockets
    try:
        yield listeners[0].getsockname()[1]
    finally:
        # Connections that were accepted in this moment still reach `accepted`; no new ones do.
        for listener in listeners:
            asyncio.get_running_loop().remove_reader(listener.fileno())
        for _ in range(3):
            await asyncio.sleep(0)
        server.close()
        for task, writer in connections.items():
            task.cancel()
            with suppress(AttributeError):  # Python 3.11.2, if TLS has ended
                writer.transport.abort()
        await asyncio.gather(*connections, return_exceptions=True)
