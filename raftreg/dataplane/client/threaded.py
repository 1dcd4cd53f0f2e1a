"""`MeshClient` in a background thread, for blocking programs and for other event loops."""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Mapping
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Final

from aiohttp import FormData

from raftreg.client.threads.blocking import BackgroundLoop, in_thread
from raftreg.client.threads.forks import forks
from raftreg.dataplane.client.api import MeshClient
from raftreg.runtime.futures import outcome_of

_CHUNK_BYTES: Final = 64 * 1024


class ThreadedClient:
    """An event loop with a client, for each process that makes calls.

    Args:
        make: Creates a client, at the first call of a process.

    Attributes:
        loop: Runs the calls.
    """

    def __init__(self, make: Callable[[], MeshClient]) -> None:
        self._make = make
        # A forked process keeps its parent's client: it would close the parent's connections.
        self._clients: dict[int, asyncio.Task[MeshClient]] = {}
        self.loop = BackgroundLoop(partial(_close, self._clients))

    async def client(self) -> MeshClient:
        """Return the open client of this process. Must run on `loop`.

        Raises:
            ConfigurationError: The client can't be created.
        """
        opening = self._clients.get(forks())
        if opening is None:
            # Its tasks must not keep the variables of the first caller, such as a web request.
            opening = asyncio.get_running_loop().create_task(
                self._make().__aenter__(), context=Context()
            )
            self._clients[forks()] = opening
        return await outcome_of(opening)


async def _close(clients: dict[int, asyncio.Task[MeshClient]]) -> None:
    opening = clients.get(forks())
    if opening is not None and not opening.cancelled():
        await opening.result().__aexit__(None, None, None)


def async_body(data: Any) -> Any:
    """Convert a blocking file or iterable, or a function that makes one, for the async client.

    Other bodies are returned as they are.
    """
    if isinstance(data, bytes | bytearray | str | Mapping | AsyncIterable | FormData):
        return data
    if isinstance(data, memoryview):
        return bytes(data)
    if hasattr(data, "read"):
        return _in_threads(iter(lambda: data.read(_CHUNK_BYTES) or None, None))
    if isinstance(data, Iterable):
        return _in_threads(data)
    return (lambda: async_body(data())) if callable(data) else data


async def _in_threads(chunks: Iterable[bytes | str]) -> AsyncIterator[bytes]:
    remaining, context = iter(chunks), copy_context()
    while (chunk := await in_thread(lambda: context.run(next, remaining, None))) is not None:
        yield chunk.encode() if isinstance(chunk, str) else chunk
