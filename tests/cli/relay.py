"""TCP relay in front of a registry, with which tests interrupt connections."""

import asyncio
import contextlib
from contextlib import AsyncExitStack
from types import TracebackType
from typing import Self

from tests.support.streams import stream_server

_CHUNK_BYTES = 64 * 1024


class Relay:
    """Relay to a registry; listens while entered.

    Args:
        host: Address of the registry.
        port: HTTP port of the registry.

    Attributes:
        refused: Number of refused connections.
        sent: Set it to record the bytes that clients send.
    """

    def __init__(self, host: str, port: int) -> None:
        self._target = (host, port)
        self._cut = False
        self._open: set[asyncio.StreamWriter] = set()
        self._listening = AsyncExitStack()
        self._port = 0
        self.refused = 0
        self.sent: bytearray | None = None

    async def __aenter__(self) -> Self:
        self._port = await self._listening.enter_async_context(stream_server(self._accept))
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.cut()
        await self._listening.aclose()

    @property
    def address(self) -> str:
        """Address of the relay, as host:port."""
        return f"127.0.0.1:{self._port}"

    def cut(self) -> None:
        """Abort all connections, and refuse new ones."""
        self._cut = True
        for writer in self._open:
            writer.transport.abort()

    def mend(self) -> None:
        """Accept connections again."""
        self._cut = False

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._cut:
            self.refused += 1
            writer.transport.abort()
            return
        onward, back = await asyncio.open_connection(*self._target)
        self._open |= {writer, back}
        if self._cut:
            self.cut()
        try:
            await asyncio.gather(_pump(reader, back, self), _pump(onward, writer))
        finally:
            self._open -= {writer, back}
            writer.close()
            back.close()


async def _pump(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, relay: Relay | None = None
) -> None:
    with contextlib.suppress(OSError):
        while data := await reader.read(_CHUNK_BYTES):
            if relay and relay.sent is not None:
                relay.sent += data
            writer.write(data)
            await writer.drain()
    writer.close()
