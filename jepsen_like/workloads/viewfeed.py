"""Client of the catalog's stream (/v1/internal/view): decodes frames and keeps the position.

The format is described in `raftreg.server.view`. The harness has its own decoder, so that an
error in raftreg's can't hide itself.
"""

from collections.abc import AsyncIterator

import msgspec

from jepsen_like.history import Type
from jepsen_like.workloads.steps import Ended

FRAME_BYTES_MAX = 16 << 20
_LENGTH_BYTES = 4

#: A service row: id, metadata, modify_index.
ServiceRow = tuple[str, dict[str, str], int]


class Position(msgspec.Struct):
    """Position of a client in the stream.

    Attributes:
        index: All changes up to this index are known.
        epoch: Id of the stream's history that the index belongs to; "" before the first frame.
    """

    index: int = 0
    epoch: str = ""


class _Service(msgspec.Struct, frozen=True):
    id: str
    modify_index: int
    meta: dict[str, str] = {}


class Frame(msgspec.Struct, frozen=True):
    """A frame of the stream; `kind` is "reset", "resume", "deltas" or "beat"."""

    kind: str
    index: int
    epoch: str = ""
    deltas: list[tuple[str, str, str, int, msgspec.Raw]] = []


_frames = msgspec.msgpack.Decoder(Frame)
_services = msgspec.msgpack.Decoder(_Service | None)


async def frames(chunks: AsyncIterator[bytes]) -> AsyncIterator[Frame]:
    """Cut a stream into frames; omit an incomplete last one.

    Raises:
        Ended: FAIL: the stream has another format.
    """
    buffer = bytearray()
    async for chunk in chunks:
        buffer += chunk
        while len(buffer) >= _LENGTH_BYTES:
            length = int.from_bytes(buffer[:_LENGTH_BYTES], "big")
            if length > FRAME_BYTES_MAX:
                raise Ended(Type.FAIL, f"a frame of {length} bytes")
            end = _LENGTH_BYTES + length
            if len(buffer) < end:
                break
            yield _frame(bytes(buffer[_LENGTH_BYTES:end]))
            del buffer[:end]


def _frame(data: bytes) -> Frame:
    try:
        return _frames.decode(data)
    except msgspec.DecodeError as error:
        raise Ended(Type.FAIL, f"a frame can't be read: {error}") from error


class StreamSession:
    """Rows and position that one connection to the stream delivered.

    After a "reset" the whole catalog follows, in the order of its tables. It is sorted by index
    here, and rows that were known before are omitted. It is complete with the first "beat".

    Args:
        since: Position at which it began.

    Attributes:
        rows: New rows, by index.
        position: Position for the next connection; equal to `since` until `settled`.
        settled: All rows up to `position` were read.
    """

    def __init__(self, since: Position) -> None:
        self._since = since.index
        self._content: list[ServiceRow] = []
        self._content_index: int | None = None
        self._after: list[ServiceRow] = []  # changes after the catalog was copied
        self.rows: list[ServiceRow] = []
        self.position = Position(since.index, since.epoch)
        self.settled = False

    def take(self, frame: Frame) -> None:
        """Process the next frame."""
        match frame.kind:
            case "reset":
                self.settled = False
                self.position.epoch = frame.epoch
                self._content, self._content_index, self._after = [], None, []
            case "resume":
                self.settled = True
            case "deltas":
                self._take_rows(frame)
            case "beat":
                self._settle()
            case _:
                pass  # content that the harness does not check
        if self.settled:
            self.position.index = frame.index

    def _take_rows(self, frame: Frame) -> None:
        """Add the services of a frame.

        Before the stream has settled, old content and changes are separate.
        """
        rows = [
            (service.id, service.meta, service.modify_index)
            for kind, _, _, _, raw in frame.deltas
            if kind == "service" and (service := _services.decode(raw)) is not None
        ]
        if self.settled:
            self.rows.extend(rows)
            return
        if self._content_index is None:
            self._content_index = frame.index
        (self._content if frame.index == self._content_index else self._after).extend(rows)

    def _settle(self) -> None:
        if self.settled:
            return
        self.settled = True
        rows = [*sorted(self._content, key=_modify_index), *self._after]
        self.rows.extend(row for row in rows if row[2] > self._since)


def _modify_index(row: ServiceRow) -> int:
    return row[2]
