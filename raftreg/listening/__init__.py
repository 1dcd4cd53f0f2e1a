"""What the listeners of HTTP and DNS share: turns for clients, and a stop that loses none."""

import asyncio
from collections.abc import Sequence
from typing import Final, cast

from aiohttp import web

#: Turns of the event loop from `accept` to the first step of a stream's callback.
_ACCEPT_TURNS: Final = 3


async def stop_accepting(listeners: Sequence[asyncio.Server]) -> None:
    """Close listeners. Every accepted connection has reached its protocol or callback afterwards.

    The caller closes these connections. `Server.close` alone leaves the socket of a connection open
    that asyncio is still setting up: its client waits until the garbage collector closes it.
    """
    loop = asyncio.get_running_loop()
    try:
        for listener in listeners:
            for sock in listener.sockets:
                loop.remove_reader(sock.fileno())
        for _ in range(_ACCEPT_TURNS):
            await asyncio.sleep(0)
    finally:
        for listener in listeners:
            listener.close()


class AppRunner(web.AppRunner):  # noqa: TID251 - this class replaces it
    """aiohttp's runner, which also closes a connection that arrives while it stops."""

    async def cleanup(self) -> None:
        """Stop all sites, and close their connections."""
        listeners = [site._server for site in self.sites]  # noqa: SLF001 - no public attribute
        await stop_accepting(cast("list[asyncio.Server]", list(filter(None, listeners))))
        await super().cleanup()
