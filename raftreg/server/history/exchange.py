"""Fills the gaps of the history from other servers, so that it outlasts their replacement.

Each follower talks to the leader. Both sides do the same with a message: they store its records,
and respond with their own gaps and with records for the other side's gaps. The newest records come
first, so that a full file ends the exchange. A repeated or lost message does no harm.
"""

import asyncio
from functools import partial
from typing import Final

import msgspec
import structlog

from raftreg.core.history.ages import Mark
from raftreg.core.history.records import END, PARTS, Part, Stored
from raftreg.core.history.spans import Span, joined
from raftreg.errors import RaftregError
from raftreg.raft.api import ReplicaAPI, Role
from raftreg.runtime.slices import Busy
from raftreg.server.cluster.leader_channel import LeaderChannel, LeaderRequest
from raftreg.server.history.file import SPANS_MAX, HistoryFile
from raftreg.server.history.folder import Folder
from raftreg.server.history.recorder import Recorder
from raftreg.server.history.table import between

PERIOD_S: Final = 5.0
BYTES_PER_S: Final = 1_000_000
PARCEL_BYTES: Final = 128 * 1024
_PARCEL_RECORDS: Final = 1000

_log = structlog.get_logger(__name__)


class Parcel(msgspec.Struct, frozen=True):
    """All records of a span, the newest first, and perhaps the last ones of the command before.

    Attributes:
        below: Of the span's last command, only the records below this position are included.
        erased_index: The erasures up to this index were applied.
        marks: The sender's `Ages`, so that a copy expires no later than its original.
    """

    part: Part
    span: Span
    below: int
    erased_index: int
    records: list[Stored]
    marks: tuple[Mark, ...] = ()


class Message(msgspec.Struct, frozen=True):
    """A request or a response. A gap is part, `Span.after`, `Span.last` and `Parcel.below`."""

    gaps: list[tuple[Part, int, int, int]] = []
    parcel: Parcel | None = None


_EXCHANGE: Final = LeaderRequest(b"history-exchange\n", Message, Message)


class Exchange:
    """Exchanges records with the leader, and with the followers while this server leads."""

    def __init__(self, replica: ReplicaAPI, leader: LeaderChannel, recorder: Recorder) -> None:
        self._replica, self._leader, self._recorder = replica, leader, recorder
        leader.handle(_EXCHANGE, self._respond)

    async def run(self) -> None:
        """Exchange regularly, until cancelled."""
        while True:
            await asyncio.sleep(PERIOD_S)
            try:
                if self._recorder.is_on and self._replica.status().role is Role.FOLLOWER:
                    await self._exchange()
            except RaftregError as error:
                _log.debug("history_not_exchanged", reason=error.message)

    async def _exchange(self) -> None:
        own = await self._respond(Message())
        while True:
            other = await self._leader.send(_EXCHANGE, own)
            own = await self._respond(other)
            if own.parcel is None and other.parcel is None:
                return
            await asyncio.sleep(len(msgspec.msgpack.encode((own, other))) / BYTES_PER_S)

    async def _respond(self, message: Message) -> Message:
        return await self._recorder.run(partial(respond, message, self._recorder.coverage().index))


def respond(message: Message, index: int, folder: Folder) -> Message:
    """Store the records of a message, and return the response of a server that is at an index."""
    if message.parcel is not None and folder.may_grow:
        _store(folder, message.parcel)
    gaps = [
        (part, max(gap.after, file.head.floor), gap.last, file.partial.get(gap.last, END))
        for part in reversed(PARTS)
        for file in (folder.files[part],)
        for gap in reversed(file.gaps(file.head.floor, index, 0))
        if folder.may_grow
    ]
    parcels = (_parcel(folder.files[gap[0]], *gap) for gap in message.gaps)
    parcel = next(filter(None, parcels), None)
    return Message(gaps, parcel and msgspec.structs.replace(parcel, marks=folder.ages.marks))


def _parcel(file: HistoryFile, part: Part, after: int, last: int, below: int) -> Parcel | None:
    """Return the newest records that a file has for a gap; None if it has no span there."""
    after = max(after, file.head.missed_index)
    found = [each for each in file.head.spans if max(each.after, after) < min(each.last, last)]
    if not found:
        return None
    own = found[-1]
    if own.last < last:
        last, below = own.last, END
    after = max(after, own.after)
    where = between((after, END), (last, below))
    records, has_more = file.table.select(
        where, "by_place", "idx DESC, pos DESC", _PARCEL_RECORDS, PARCEL_BYTES
    )
    if has_more:
        after = records[-1][0].index
    # An end inside of the own span gets a time that is known to lie within the parcel.
    from_ms = (
        own.from_ms if after == own.after else records[-1][0].time_ms if records else own.to_ms
    )
    to_ms = own.to_ms if last == own.last else records[0][0].time_ms if records else own.from_ms
    return Parcel(part, Span(after, last, from_ms, to_ms), below, file.head.done_index, records)


def _store(folder: Folder, parcel: Parcel) -> None:
    file, span = folder.files[parcel.part], parcel.span
    if file.partial.get(span.last, END) > parcel.below:
        return  # a repetition, or the records above were lost with their file
    done, rules = max(parcel.erased_index, span.after), folder.rules.of(parcel.part)
    if parcel.part != "other" and (folder.is_ahead or done < rules.dropped_index):
        raise Busy("one of the two servers has yet to apply erasures")
    if len(joined(file.head.spans, span)) > SPANS_MAX:
        raise Busy("the history has too many gaps to split one")
    folder.ages.add(parcel.marks)
    file.begin(rules.after(done))
    file.add(parcel.records)
    file.cover(span)
    file.partial.pop(span.last, None)
    if parcel.records and (oldest := parcel.records[-1][0]).index == span.after:
        file.partial[oldest.index] = oldest.position
