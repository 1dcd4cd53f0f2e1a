"""One writer for the streams of all views.

The writer goes round the streams, and visits each one after a change, and at least every `BEAT_S`.
A few streams get each change at once. With thousands, the budget makes a round last up to a second,
and a stream gets all changes since its last visit in one write.
"""

import asyncio
import math
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterator
from typing import Final

from aiohttp import HttpVersion11, web
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from raftreg.http.access.authorizer import Authorizer
from raftreg.http.middleware import BEGUN
from raftreg.http.reads.watch import WatchHub
from raftreg.http.reply import wants_gzip
from raftreg.raft.api import ReplicaStatus
from raftreg.runtime.background import logged_errors
from raftreg.schema.view_frames import frame
from raftreg.server.view.batch import Batch, Batches
from raftreg.server.view.budget import SENT_BYTES_PER_S, TURN_S, WRITES_PER_S, Budget
from raftreg.server.view.catch_up import CatchUp
from raftreg.server.view.feed import ViewFeed
from raftreg.server.view.pieces import Coding, Piece
from raftreg.server.view.stream import Turn, ViewStream

BEAT_S = 1.0
#: A beat may be this early, so that more streams share a turn.
EARLY_S: Final = 0.05
#: A batch is used for one more turn for each this many streams: a fifth of a round.
STREAMS_PER_TURN_OF_BATCH: Final = 400


class ViewWriter(Collector):
    """Writes to all streams, in callbacks of the event loop. It also collects their metrics.

    Args:
        feed: Has the changes.
        status: Returns the status of the replica.
        authorizer: Tells when rights may have changed.
    """

    def __init__(
        self, feed: ViewFeed, status: Callable[[], ReplicaStatus], authorizer: Authorizer
    ) -> None:
        self._feed = feed
        self._authorizer = authorizer
        self._batches = Batches(feed, status)
        self._catch_up = CatchUp(feed, self._batches)
        self._budget = Budget()
        #: All streams, in the order of their last visits.
        self._streams: OrderedDict[ViewStream, None] = OrderedDict()
        self._batch: Batch | None = None
        self._batch_until_s = -math.inf
        self._timer: asyncio.Handle | None = None
        self._timer_at_s = math.inf
        #: The next turn is soon, or as soon as the budget allows.
        self._is_busy = False
        feed.on_change(self._wake)

    async def respond(
        self,
        request: web.Request,
        hub: WatchHub,
        check: Callable[[], float],
        resumes_at: Callable[[], int | None],
    ) -> web.StreamResponse:
        """Send the head of a view's response, and then its body; see `ViewStream` for `check`.

        Raises:
            TooManyWatches: Too many streams and blocking queries wait.
            RaftregError: The stream has ended; see `follow`.
        """
        if request.transport is None:
            raise ConnectionResetError("the client has disconnected")
        coding = Coding(gzip=wants_gzip(request), chunked=request.version >= HttpVersion11)
        stream = ViewStream(request.transport, coding, check)
        response = web.StreamResponse(headers={"Content-Encoding": "gzip"} if coding.gzip else None)
        response.content_type = "application/octet-stream"
        hub.join(stream)
        try:
            await response.prepare(request)
            request[BEGUN] = response
            await self.follow(stream, resumes_at())
        finally:
            hub.leave(stream)
        return response

    async def follow(self, stream: ViewStream, index: int | None) -> None:
        """Write to a stream until the task is cancelled.

        Args:
            stream: The stream.
            index: Result of `ViewFeed.resumes_at`.

        Raises:
            RaftregError: The server stops, or the client lost its rights or was too slow.
        """
        stream.transport.write(stream.coding.head())
        self._streams[stream] = None
        self._catch_up.add(stream, index)
        self._wake()
        try:
            await stream.ended
        finally:
            del self._streams[stream]
            self._catch_up.remove(stream)

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics."""
        behind, waiting = len(self._catch_up.behind), len(self._catch_up.waiting)
        streams = GaugeMetricFamily("raftreg_view_streams", "Streams of views", labels=["state"])
        streams.add_metric(["current"], len(self._streams) - behind - waiting)
        streams.add_metric(["behind"], behind)
        streams.add_metric(["waiting"], waiting)
        yield streams
        text = "Copies of the whole catalog that were begun for views"
        yield CounterMetricFamily("raftreg_view_copies", text, self._catch_up.copies_total)

    def _wake(self) -> None:
        if self._streams and not self._is_busy:
            self._is_busy = True
            asyncio.get_running_loop().call_soon(self._turn)

    def _turn(self) -> None:
        delay_s, self._is_busy = BEAT_S, False
        if not self._streams:
            return
        loop = asyncio.get_running_loop()
        now_s = loop.time()
        with logged_errors("view streams"):
            turn = Turn(now_s, self._authorizer.now_ms(), self._access())
            delay_s, self._is_busy = self._go_round(turn)
            delay_s = min(delay_s, self._catch_up.serve(turn) or math.inf)
        if now_s + delay_s < self._timer_at_s:  # an earlier timer stays: that saves one per change
            if self._timer is not None:
                self._timer.cancel()
            self._timer, self._timer_at_s = (
                loop.call_later(delay_s, self._on_timer),
                now_s + delay_s,
            )

    def _on_timer(self) -> None:
        self._timer, self._timer_at_s = None, math.inf
        self._turn()

    def _access(self) -> Hashable:
        """Return the value for `Turn.access`."""
        authorizer = self._authorizer
        return authorizer.generation, authorizer.is_on, authorizer.mode, authorizer.default_token()

    def _go_round(self, turn: Turn) -> tuple[float, bool]:
        """Visit the streams that are due, within the budget.

        Returns:
            Seconds until the next turn, and whether a change must wait for it.
        """
        streams, budget, batch = self._streams, self._budget, self._present_batch(turn)
        budget.fill(turn.now_s)
        # Each limit lets a round last `BEAT_S` at most, whatever the number of streams.
        visit_s = min(1 / WRITES_PER_S, BEAT_S / len(streams))
        bytes_max = SENT_BYTES_PER_S * BEAT_S / len(streams)
        due_s = turn.now_s - BEAT_S + EARLY_S
        while True:
            stream = next(iter(streams))
            if stream.version == batch.version and stream.visited_s > due_s:
                break
            if budget.left_s <= 0:
                return budget.pause_s, True
            streams.move_to_end(stream)
            stream.version, stream.visited_s = batch.version, turn.now_s
            try:
                sent_bytes = self._visit(stream, batch, bytes_max, turn)
            except Exception as error:  # noqa: BLE001 - raised by the handler of this stream
                stream.fail(error)
                sent_bytes = 0
            budget.left_s -= max(visit_s, sent_bytes / SENT_BYTES_PER_S)
        if batch.version != self._feed.version:
            return TURN_S, True
        return stream.visited_s + BEAT_S - turn.now_s, False

    def _present_batch(self, turn: Turn) -> Batch:
        """Return the batch of this turn. Many streams keep one, so that they share its bytes."""
        if self._batch is None or turn.now_s >= self._batch_until_s:
            self._batch = self._batches.new()
            turns = len(self._streams) // STREAMS_PER_TURN_OF_BATCH
            self._batch_until_s = turn.now_s + turns * TURN_S
        return self._batch

    def _visit(self, stream: ViewStream, batch: Batch, bytes_max: float, turn: Turn) -> int:
        """Send the batch to a stream, or else a sign of life; return the number of bytes."""
        if stream.room_bytes(turn) <= 0:
            return 0
        if stream.is_current:
            data = batch.encode(stream, self._budget)
            if 0 < len(data) <= bytes_max:
                batch.send(stream, data, turn)
                return len(data)
            self._catch_up.take_back(stream)
        if turn.now_s - stream.written_s >= BEAT_S / 2:
            wait = Piece((frame({"kind": "wait", "index": stream.index}),))
            stream.write(stream.coding.encode(self._budget, wait), turn)
        return 0
