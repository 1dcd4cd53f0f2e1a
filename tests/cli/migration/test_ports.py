"""Connections to instances that a registry has lost."""

import asyncio
import socket
from contextlib import closing

from raftreg_cli.migration.ports import Ports


async def test_only_ports_that_refuse_connections_are_closed() -> None:
    """The result changes the next comparison, so it is announced."""
    changed = asyncio.Event()
    ports = Ports(changed)
    with (
        closing(socket.create_server(("127.0.0.1", 0))) as listening,
        closing(socket.socket()) as bound,
    ):
        bound.bind(("127.0.0.1", 0))
        ports.watch({listening.getsockname(), bound.getsockname()})
        async with asyncio.timeout(20), asyncio.TaskGroup() as group:
            running = group.create_task(ports.run())
            await changed.wait()
            running.cancel()
        assert ports.closed == {bound.getsockname()}
