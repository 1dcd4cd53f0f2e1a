"""Build DNS packets from records that are rendered already. Pure.

Each record is rendered once. A packet is the bytes of its records in some order, with names
compressed by pointers to earlier ones (RFC 1035, 4.1.4). `raftreg.dns.fit` puts the same records
into a packet by means of dnspython.
"""

import struct
from collections.abc import Sequence

import dns.name
import dns.rdatatype
import dns.rrset
import msgspec

from raftreg.dns.drafts import Draft
from raftreg.runtime.steps import Steps

HEADER_BYTES = 12
_QUESTION_POINTER = b"\xc0\x0c"
_POINTER = 0xC000
_POINTER_MAX = 0x3FFF  #: a pointer has 14 bits
_SRV_TARGET_AT = 18  #: in an SRV record with a pointer for an owner: 2 + 10 + 6 bytes before it


class WireName(msgspec.Struct, frozen=True):
    """A name as bytes, with its suffixes.

    Attributes:
        wire: The whole name.
        suffixes: Each suffix except the root, in lower case, with its offset in `wire`.
    """

    wire: bytes
    suffixes: tuple[tuple[bytes, int], ...]


class ExtraRecord(msgspec.Struct, frozen=True):
    """A record of the additional section.

    Attributes:
        owner: Its name.
        rest: The bytes behind the name.
        is_txt: It is a TXT record, which is dropped before any answer.
    """

    owner: WireName
    rest: bytes
    is_txt: bool


class AnswerRecord(msgspec.Struct, frozen=True):
    """An answer with its additional records.

    Attributes:
        record: The record; its owner is a pointer to the question.
        target: Target of an SRV record, to which other names can point; None for other types.
        extras: Additional records of this answer.
    """

    record: bytes
    target: WireName | None
    extras: tuple[ExtraRecord, ...]

    @property
    def size_bytes(self) -> int:
        """Estimated memory. Target and additional records mostly have the same name."""
        name_bytes = 700 if self.target or self.extras else 0
        return (
            130 + len(self.record) + name_bytes + sum([110 + len(one.rest) for one in self.extras])
        )


class Body(msgspec.Struct, frozen=True):
    """The part of a packet that does not depend on the query.

    Attributes:
        counts: Record counts of answer, authority and additional section, as in the header.
        rest: The bytes behind the question.
        answers: Number of answers.
        truncated: Some answers were left out.
    """

    counts: bytes
    rest: bytes
    answers: int
    truncated: bool


def wire_name(name: dns.name.Name) -> WireName:
    """Convert a name to bytes."""
    wire = name.to_wire()
    assert wire is not None
    lower, at, suffixes = wire.lower(), 0, []
    while wire[at]:
        suffixes.append((lower[at:], at))
        at += wire[at] + 1
    return WireName(wire, tuple(suffixes))


def answer_records(draft: Draft, name: dns.name.Name) -> Steps[list[AnswerRecord] | None]:
    """Complete a draft, and convert its answers to bytes.

    None when the fast path can't send them: they can't be cached, some answer is for another name
    than the question, or there are other additional records.
    """
    for _ in draft.rest or ():
        if draft.topics is None:
            return None
        yield
    found = []
    for answer, extras in zip(draft.answers, draft.extras, strict=True):
        if answer.name != name:
            return None
        names = {one.name.labels: one.name for one in extras}
        owners = {labels: wire_name(owner) for labels, owner in names.items()}
        target = wire_name(answer[0].target) if answer.rdtype == dns.rdatatype.SRV else None
        if target is not None:
            target = owners.get(answer[0].target.labels, target)  # equal names share their memory
        more = (
            ExtraRecord(owners[one.name.labels], _rest(one), one.rdtype == dns.rdatatype.TXT)
            for one in extras
        )
        found.append(AnswerRecord(_QUESTION_POINTER + _rest(answer), target, tuple(more)))
        yield
    return None if draft.additional else found


def authority(record: dns.rrset.RRset) -> bytes:
    """Convert a record of the authority section to bytes, with its names in full."""
    return wire_name(record.name).wire + _rest(record)


def _rest(record: dns.rrset.RRset) -> bytes:
    """Convert a record to bytes, without its owner."""
    data: bytes = record[0].to_wire()
    return struct.pack("!HHIH", record.rdtype, record.rdclass, record.ttl, len(data)) + data


class Assembler:
    """Builds packets for one question and one set of limits.

    Args:
        question: Name of the question.
        opt: OPT record of the answer; empty for none.
        bytes_max: Size limit of the packet.
        answers_max: Largest number of answers.
    """

    def __init__(self, question: WireName, opt: bytes, bytes_max: int, answers_max: int) -> None:
        self._opt = opt
        self._bytes_max = bytes_max
        self._answers_max = answers_max
        self._start = HEADER_BYTES + len(question.wire) + 4  # with type and class
        self._names = {suffix: HEADER_BYTES + at for suffix, at in question.suffixes}

    def nodata(self, soa: bytes) -> Body:
        """Build a packet without answers."""
        counts = struct.pack("!HHH", 0, 1, 1 if self._opt else 0)
        return Body(counts, soa + self._opt, 0, truncated=False)

    def body(self, ordered: Sequence[AnswerRecord]) -> Body:
        """Build a packet with as many records as fit, from the first one on.

        The rules are those of `raftreg.dns.fit.fit`.
        """
        total = min(len(ordered), self._answers_max)
        found = self._render(ordered, total, with_txt=True) or self._render(
            ordered, total, with_txt=False
        )
        found = found or self._longest(ordered, total - 1)
        for count in (min(total, 1), 0):
            found = found or self._render(ordered, count, with_txt=False, with_extras=False)
        assert found is not None  # the question alone always fits
        return found

    def _longest(self, ordered: Sequence[AnswerRecord], high: int) -> Body | None:
        """Build the longest packet without TXT, of at most `high` records; None if none fits.

        A full packet of TCP takes milliseconds, so the search extrapolates from those that fit.
        """
        found, low, low_bytes, count = None, 0, 0, (high + 1) // 2
        while low < high:
            body = self._render(ordered, count, with_txt=False)
            if body is None:
                high, count = count - 1, (low + count) // 2
                continue
            size = len(body.rest)
            more = (
                (self._bytes_max - self._start - size) * (count - low) // max(size - low_bytes, 1)
            )
            found, low, low_bytes = body, count, size
            count = min(count + max(more, 1), high)
        return found

    def _render(
        self,
        ordered: Sequence[AnswerRecord],
        count: int,
        *,
        with_txt: bool,
        with_extras: bool = True,
    ) -> Body | None:
        """Build a packet with the first `count` records; None when it is too large."""
        chosen = ordered[:count]
        parts = [piece.record for piece in chosen]
        size = self._start + sum(map(len, parts)) + len(self._opt)
        extras = 0
        if with_extras and size <= self._bytes_max:
            extra_records = self._extras_section(chosen, size - len(self._opt), with_txt=with_txt)
            size += sum(map(len, extra_records))
            extras = len(extra_records)
            parts += extra_records
        if size > self._bytes_max:
            return None
        if self._opt:
            parts.append(self._opt)
            extras += 1
        counts = struct.pack("!HHH", count, 0, extras)
        return Body(counts, b"".join(parts), count, truncated=count < len(ordered))

    def _extras_section(
        self, chosen: Sequence[AnswerRecord], offset: int, *, with_txt: bool
    ) -> list[bytes]:
        """Build the additional section, which begins at an offset, without duplicates."""
        if not any(piece.extras for piece in chosen):
            return []
        names, at = dict(self._names), self._start
        for piece in chosen:
            if piece.target is not None:
                _note_suffixes(names, piece.target, at + _SRV_TARGET_AT, len(piece.target.suffixes))
            at += len(piece.record)
        found: list[bytes] = []
        seen: set[tuple[bytes, bytes]] = set()
        for extra in (extra for piece in chosen for extra in piece.extras):
            key = (extra.owner.wire, extra.rest)
            if key in seen or (extra.is_txt and not with_txt):
                continue
            if offset > self._bytes_max:
                break  # too large already
            seen.add(key)
            record = _owner(names, extra.owner, offset) + extra.rest
            offset += len(record)
            found.append(record)
        return found


def _owner(names: dict[bytes, int], name: WireName, offset: int) -> bytes:
    """Compress a name that is written at an offset."""
    for number, (suffix, at) in enumerate(name.suffixes):
        known = names.get(suffix)
        if known is not None:
            _note_suffixes(names, name, offset, number)
            return name.wire[:at] + (_POINTER | known).to_bytes(2, "big")
    _note_suffixes(names, name, offset, len(name.suffixes))
    return name.wire


def _note_suffixes(names: dict[bytes, int], name: WireName, offset: int, count: int) -> None:
    """Remember the offsets of the first suffixes of a name, as targets for pointers."""
    for suffix, at in name.suffixes[:count]:
        if offset + at <= _POINTER_MAX:
            names.setdefault(suffix, offset + at)
