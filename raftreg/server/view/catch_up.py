"""Serves the streams that need more than a batch: older changes, or a copy of the whole content.

These streams take turns within one budget. Copies begin in the order of their requests, as long as
the others leave a part of the budget. So four fast clients are served at a time, or more slow ones.
"""

from collections import OrderedDict
from itertools import chain, islice
from typing import Final

from raftreg.errors import ConnectionLost
from raftreg.schema.view_frames import frame, reset_frame
from raftreg.server.view.batch import Batch, Batches
from raftreg.server.view.budget import SENT_BYTES_PER_S, WRITES_PER_S, Budget
from raftreg.server.view.content import SharedContent
from raftreg.server.view.feed import ViewFeed
from raftreg.server.view.pieces import Piece
from raftreg.server.view.stream import Turn, ViewStream

VISITS_PER_TURN_MAX: Final = 256
#: Copies at a time. An agent reads about 1 MB of a compressed copy in a second.
COPIES_MAX: Final = 128
#: A copy counts for `COPIES_MAX` only for this long, so that slow clients block no others.
COUNTED_S: Final = 5.0


class CatchUp:
    """Brings streams up to date, and then sets their `is_current`.

    Args:
        feed: Has the changes.
        batches: Makes the batch that ends the work for a stream.

    Attributes:
        behind: Streams that are being served, in the order of their turns.
        waiting: Streams that wait for a copy, the oldest first.
        copies_total: Number of copies that were begun.
    """

    def __init__(self, feed: ViewFeed, batches: Batches) -> None:
        self.behind: OrderedDict[ViewStream, None] = OrderedDict()
        self.waiting: OrderedDict[ViewStream, None] = OrderedDict()
        self.copies_total = 0
        self._feed = feed
        self._batches = batches
        self._content = SharedContent(feed)
        self._budget = Budget()
        #: The copies that count for `COPIES_MAX`, with the time of their start.
        self._copies: dict[ViewStream, float] = {}

    def add(self, stream: ViewStream, index: int | None) -> None:
        """Take a new stream, which resumes at an index, or gets a copy if that is None."""
        if index is None:
            self.waiting[stream] = None
            return
        stream.index, stream.epoch = index, self._feed.epoch()
        resume = frame({"kind": "resume", "index": index, "epoch": stream.epoch, "gateways": True})
        stream.pending = iter((Piece((resume,)),))
        self.behind[stream] = None

    def take_back(self, stream: ViewStream) -> None:
        """Take a stream that has fallen behind."""
        stream.is_current = False
        self.behind[stream] = None

    def remove(self, stream: ViewStream) -> None:
        """Forget a stream, if it is here."""
        for streams in (self.behind, self.waiting, self._copies):
            streams.pop(stream, None)

    def serve(self, turn: Turn) -> float | None:
        """Do the work of one turn; return the seconds until the next one, or None if done."""
        if self.behind or self.waiting:
            self._budget.fill(turn.now_s)
            batch = self._batches.new()
            for stream in list(islice(self.behind, VISITS_PER_TURN_MAX)):
                if self._budget.left_s <= 0:
                    break
                self._visit(stream, batch, turn)
            self._begin_copies(batch, turn)
        return self._budget.pause_s if self.behind or self.waiting else None

    def _begin_copies(self, batch: Batch, turn: Turn) -> None:
        if not self.waiting or (content := self._content.get(turn.now_s)) is None:
            return
        since_s = turn.now_s - COUNTED_S
        self._copies = {each: at_s for each, at_s in self._copies.items() if at_s > since_s}
        while self.waiting and self._budget.left_s > 0 and len(self._copies) < COPIES_MAX:
            stream, _ = self.waiting.popitem(last=False)
            stream.index, stream.epoch = content.index, self._feed.epoch()
            # Labelled with the current index: the content may be older than that of the client.
            reset = Piece((reset_frame(self._feed.index, stream.epoch),))
            stream.pending = chain((reset,), content.pieces)
            self.behind[stream], self._copies[stream] = None, turn.now_s
            self.copies_total += 1
            self._visit(stream, batch, turn)

    def _visit(self, stream: ViewStream, batch: Batch, turn: Turn) -> None:
        self.behind.move_to_end(stream)
        try:
            if stream.index < self._feed.floor:
                self._start_again(stream)
            elif (room_bytes := stream.room_bytes(turn)) > 0:
                self._send(stream, room_bytes, batch, turn)
        except Exception as error:  # noqa: BLE001 - raised by the handler of this stream
            stream.fail(error)

    def _start_again(self, stream: ViewStream) -> None:
        """Handle a stream that the ring no longer continues. After a restore it gets a copy.

        Raises:
            ConnectionLost: Another server may still continue it.
        """
        if stream.epoch == self._feed.epoch():
            raise ConnectionLost("this server no longer has the changes that the view lacks")
        self.remove(stream)
        self.waiting[stream] = None

    def _send(self, stream: ViewStream, room_bytes: int, batch: Batch, turn: Turn) -> None:
        """Write the next pieces, and the batch if it follows them."""
        budget, parts = self._budget, []
        budget.left_s -= 1 / WRITES_PER_S
        while piece := self._next_piece(stream):
            parts.append(stream.coding.encode(budget, piece))
            room_bytes -= len(parts[-1])
            budget.left_s -= len(parts[-1]) / SENT_BYTES_PER_S
            if room_bytes <= 0 or budget.left_s <= 0:
                stream.write(b"".join(parts), turn)
                return
        parts.append(batch.encode(stream, budget))
        budget.left_s -= len(parts[-1]) / SENT_BYTES_PER_S
        batch.send(stream, b"".join(parts), turn)
        stream.is_current = True
        self.remove(stream)

    def _next_piece(self, stream: ViewStream) -> Piece | None:
        """Take the piece that a stream needs next; None if a batch is enough."""
        piece = next(stream.pending, None)
        if piece is None and (following := self._feed.piece_after(stream.index)):
            stream.index, piece = following
        return piece
