"""Fit an answer into the size limit of a DNS message.

Additional records are dropped first, then answers from the end.
"""

import struct
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Any

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.rdatatype
import dns.renderer
import dns.rrset
import msgspec

from raftreg.runtime.steps import Steps


class Fitted(msgspec.Struct, frozen=True):
    """A rendered message. `truncated`: some answers were left out."""

    packet: bytes
    truncated: bool

    def with_flag(self, flag: dns.flags.Flag) -> bytes:
        """Return the message with one more header flag."""
        flags = struct.unpack_from("!H", self.packet, 2)[0] | flag
        return self.packet[:2] + struct.pack("!H", flags) + self.packet[4:]


def fit(
    reply: dns.message.Message,
    answers: Sequence[dns.rrset.RRset],
    extras: Sequence[Sequence[dns.rrset.RRset]],
    additional: Sequence[dns.rrset.RRset],
    bytes_max: int,
    answers_max: int,
    *,
    compress: bool = True,
) -> Steps[Fitted]:
    """Render as many answers as fit, a record in each step.

    Args:
        reply: Reply with its question, authority and OPT; the other sections are set here.
        answers: Records, the most important first.
        extras: Additional records of the answer at the same position. TXT records are dropped
            before any answer, addresses only together with their answer.
        additional: More records of the additional section.
        bytes_max: Size limit of the message.
        answers_max: Largest number of answers.
        compress: Use name compression (RFC 1035, 4.1.4).
    """
    total = min(len(answers), answers_max)

    def rendered(count: int, *, with_txt: bool, with_extras: bool = True) -> Steps[bytes | None]:
        """Render the first `count` answers; None if the message is too large."""
        reply.answer = list(answers[:count])
        more = chain(additional, *extras[:count]) if with_extras else ()
        reply.additional = yield from _unique(more, with_txt=with_txt)
        return (yield from _rendered(reply, bytes_max, compress=compress))

    packet = (yield from rendered(total, with_txt=True)) or (
        yield from rendered(total, with_txt=False)
    )
    if packet is not None:
        return Fitted(packet, total < len(answers))
    low, best = 0, None
    high = total
    while low < high:  # binary search: `low` answers fit
        middle = (low + high + 1) // 2
        found = yield from rendered(middle, with_txt=False)
        if found is None:
            high = middle - 1
        else:
            low, best = middle, found
    if best is None:  # no answer fits with its additional records
        best = yield from rendered(min(total, 1), with_txt=False, with_extras=False)
        best = best or (yield from rendered(0, with_txt=False, with_extras=False))
    if best is None:
        reply.authority = []
        best = yield from rendered(0, with_txt=False, with_extras=False)
    assert best is not None  # a question has 271 bytes at most, and 512 always fit
    return Fitted(best, True)


def _unique(records: Iterable[dns.rrset.RRset], *, with_txt: bool) -> Steps[list[dns.rrset.RRset]]:
    """Return each record once."""
    found = {}
    for one in records:
        if with_txt or one.rdtype != dns.rdatatype.TXT:
            found[one.name, one.rdtype, one[0]] = one
        yield
    return list(found.values())


_Renderer: Any = dns.renderer.Renderer  # its methods carry no types


class _NoNames(dict[dns.name.Name, int]):
    """A compression table that stays empty, so that every name is written in full."""

    def __setitem__(self, name: dns.name.Name, offset: int) -> None:
        del name, offset


def _rendered(reply: dns.message.Message, bytes_max: int, *, compress: bool) -> Steps[bytes | None]:
    """Render the message; None when it is too large."""
    renderer: Any = _Renderer(reply.id, reply.flags, bytes_max)
    if not compress:
        renderer.compress = _NoNames()
    try:
        for one in reply.question:
            renderer.add_question(one.name, one.rdtype, one.rdclass)
        for number, section in enumerate((reply.answer, reply.authority, reply.additional), 1):
            for rrset in section:
                renderer.add_rrset(number, rrset)
                yield
        if reply.opt is not None:
            renderer.add_opt(reply.opt)
    except dns.exception.TooBig:
        return None
    renderer.write_header()
    return bytes(renderer.get_wire())
