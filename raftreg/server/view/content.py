"""The whole content of views, encoded in slices and shared by all copies."""

import math
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from raftreg.schema.view_frames import ROWS_PER_FRAME
from raftreg.server.view.budget import Budget
from raftreg.server.view.feed import RING_ROWS_MAX, ViewFeed
from raftreg.server.view.pieces import Piece

#: A content is used until this many changed rows follow it, or a quarter of its own rows if that is
#: more. So the work of all encodings is in proportion to the changes.
REPLAY_ROWS_MIN: Final = 5_000
#: The rest of the ring is for the changes that arrive while a copy is being sent.
REPLAY_ROWS_MAX: Final = RING_ROWS_MAX // 2
#: Part of the budget for the encoding of a frame, besides its compression.
FRAME_S: Final = 0.003
#: Another datacenter may refuse a row. It gets a content without that row soon after the deletion.
OUTDATED_S_MAX: Final = 2.0


@dataclass(slots=True)
class Content:
    """The whole content at an index.

    Attributes:
        rows_total: `ViewFeed.rows_total` at that index.
        unencoded: Frames that are not in `pieces` yet; None when the content is complete.
        completed_s: Time of that.
    """

    index: int
    rows_total: int
    unencoded: Iterator[bytes] | None
    pieces: list[Piece] = field(default_factory=list)
    completed_s: float = math.inf


class SharedContent:
    """Keeps a content that the ring of a feed continues."""

    def __init__(self, feed: ViewFeed) -> None:
        self._feed = feed
        self._budget = Budget()
        self._content: Content | None = None

    def get(self, now_s: float) -> Content | None:
        """Return the content; None if it is being encoded, which each call continues."""
        # Taken out meanwhile: after an error, its frames would seem to have ended.
        content, self._content = self._content, None
        if content is None or not self._is_usable(content, now_s):
            content = Content(self._feed.index, self._feed.rows_total, self._feed.content())
        self._budget.fill(now_s)
        while content.unencoded is not None and self._budget.left_s > 0:
            if frame := next(content.unencoded, None):
                content.pieces.append(Piece((frame,)))
                content.pieces[-1].shrink(self._budget)
                self._budget.left_s -= FRAME_S
            else:
                content.unencoded, content.completed_s = None, now_s
        self._content = content
        return content if content.unencoded is None else None

    def _is_usable(self, content: Content, now_s: float) -> bool:
        if content.index < self._feed.floor:
            return False
        quarter = len(content.pieces) * ROWS_PER_FRAME // 4
        replay_rows_max = min(max(quarter, REPLAY_ROWS_MIN), REPLAY_ROWS_MAX)
        if self._feed.grant and now_s - content.completed_s > OUTDATED_S_MAX:
            replay_rows_max = 0
        replay_rows = self._feed.rows_total - content.rows_total
        return content.unencoded is not None or replay_rows <= replay_rows_max
