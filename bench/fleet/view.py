"""The view of a simulated agent: the real `CatalogView`, which gets no rows and few beats."""

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from random import Random
from typing import Any

from bench.fleet.chunks import Chunks
from bench.fleet.network import CLOCK, Network
from bench.fleet.timers import TIMERS
from bench.fleet.transport import WireClient, WireTransport
from bench.fleet.wire import encode, headers_of, status_of
from raftreg.client.stream import Stream
from raftreg.client.transport.request import Request
from raftreg.errors import ConnectionLost
from raftreg.model import Node
from raftreg.remote.view.catalog_view import SILENCE_S, CatalogView
from raftreg.schema.view_frames import ACL_ROWS

_GZIP_HEAD_BYTES = 10  #: RFC 1952, section 2.3


class Feed:
    """One view stream: a `Receiver`, and for `Stream` the `Answer`.

    Args:
        chunks: Decodes the stream.
        on_change: Called when a frame is passed on to the view.

    Attributes:
        index: Index of the last change that has arrived; 0 during a whole copy.
        beat_s: Time of the last beat of a server that is well.
        passes_beat: The next beat is passed on, too.
    """

    def __init__(self, chunks: Chunks, on_change: Callable[[], None]) -> None:
        self.status = self.index = 0
        self.headers: Mapping[str, str] = {}
        self.content = self
        self.beat_s = -math.inf
        self.passes_beat = True
        self._chunks = chunks
        self._on_change = on_change
        self._heard_s = CLOCK.monotonic()
        self._is_packed = self._is_copy = self._has_ended = False
        self._skipped_bytes = 0
        self._partial = self._output = b""
        self._changed = asyncio.Event()

    def began(self, head: bytes) -> None:
        """See `Receiver`."""
        headers = headers_of(head)
        self.status, self.headers = status_of(head), headers
        self._is_packed = headers.pop("Content-Encoding", "") == "gzip"
        self._skipped_bytes = _GZIP_HEAD_BYTES * self._is_packed
        self._changed.set()

    def received(self, part: bytes) -> None:
        """See `Receiver`."""
        now_s = self._heard_s = CLOCK.monotonic()
        if self.status != 200:
            self._pass(part)
            return
        data, self._skipped_bytes = self._partial + part[self._skipped_bytes :], 0
        chunk = self._chunks.take(data, now_s, is_packed=self._is_packed)
        self._partial = data if chunk is None else b""
        if chunk is None:
            return
        if chunk.is_copy is not None:
            self._is_copy = chunk.is_copy
        self.index = 0 if self._is_copy else max(self.index, chunk.index)
        if not chunk.is_routine or (chunk.has_beat and self.passes_beat):
            self.passes_beat = not chunk.is_routine
            self._pass(chunk.control)
        elif chunk.has_beat:
            self.beat_s = now_s

    def ended(self, *, is_complete: bool) -> None:
        """See `Receiver`."""
        if not self._has_ended:
            self._has_ended = self.passes_beat = True
            self._pass(b"")

    def _pass(self, data: bytes) -> None:
        self._output += data
        self._changed.set()
        self._on_change()

    def watch(self) -> None:
        """End the stream once nothing has arrived for `SILENCE_S`."""
        if CLOCK.monotonic() >= self._heard_s + SILENCE_S:
            self.ended(is_complete=False)
        elif not self._has_ended:
            TIMERS.call_at(self._heard_s + SILENCE_S, self.watch)

    async def until_head(self) -> bool:
        """Wait for the head of the response; return False if the connection has ended before."""
        await self._changed.wait()
        return bool(self.status)

    async def readany(self) -> bytes:
        """Return the next frames for the view; b"" at the end of the stream."""
        while not self._output and not self._has_ended:
            self._changed.clear()
            await self._changed.wait()
        output, self._output = self._output, b""
        return output


class FeedTransport(WireTransport):
    """The connections of the client that opens view streams.

    Args:
        network: Opens them.
        chunks: Decodes the streams.

    Attributes:
        feed: The last stream.
        on_change: See `Feed`.
    """

    on_change: Callable[[], None]

    def __init__(self, network: Network, chunks: Chunks) -> None:
        super().__init__(network)
        self._chunks = chunks
        self.feed = Feed(chunks, lambda: None)

    @asynccontextmanager
    async def open(self, base: str, request: Request) -> AsyncIterator[Feed]:
        """See `HttpTransport.open`."""
        wire, feed = await self.acquire(base), Feed(self._chunks, self.on_change)
        try:
            wire.send(encode(base, request), feed)
            if not await feed.until_head():
                raise ConnectionLost(f"{base}: the connection broke")
            self.feed = feed
            feed.watch()
            yield feed
        finally:
            wire.close()
            feed.ended(is_complete=False)


class FeedClient(WireClient):
    """The client for syncs and view streams."""

    @asynccontextmanager
    async def stream(self, path: str, **options: Any) -> AsyncIterator[Stream]:
        """See `Requester.stream`."""
        options["silence_s"] = None  # `Feed` watches it: the stream sees few of the bytes
        options["params"] |= {ACL_ROWS: ""}  # the view has no rows to count
        async with super().stream(path, **options) as stream:
            yield stream


class IndexView(CatalogView):
    """A view without rows.

    Args:
        client: Opens the streams.
        wires: Its connections.
        rng: Source of jitter.
        nodes: Stands for the nodes of the catalog, of which the agent uses the number.
    """

    def __init__(
        self, client: FeedClient, wires: FeedTransport, rng: Random, nodes: dict[str, Node]
    ) -> None:
        super().__init__(client, CLOCK, rng)
        self._wires = wires
        self._nodes = nodes

    @property
    def position(self) -> tuple[str, int]:
        """Epoch and index, as a saved view has them."""
        return self.epoch, max(self.catalog.index, self._wires.feed.index)

    @property
    def is_steady(self) -> bool:
        """True while the stream brings only rows and routine beats."""
        return not self._wires.feed.passes_beat

    @property
    def age_s(self) -> float | None:
        """See `CatalogView.age_s`."""
        age_s = super().age_s
        return age_s and min(age_s, CLOCK.monotonic() - self._wires.feed.beat_s)

    def resume_at(self, epoch: str, index: int) -> None:
        """Begin with a saved view."""
        self._epoch, self.is_complete = epoch, True
        self.catalog.index, self.catalog.nodes = index, self._nodes

    def move(self) -> None:
        """See `CatalogView.move`."""
        super().move()
        self._wires.feed.passes_beat = True

    async def _follow(self) -> None:
        self.catalog.index = self.position[1]
        await super()._follow()

    def _access_changed(self) -> None:
        self.catalog.nodes = self._nodes  # a whole copy has replaced the catalog
