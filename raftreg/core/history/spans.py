"""The stretches of the log for which a history file has all records, and the gaps between them."""

from collections.abc import Iterator
from typing import NamedTuple


class Span(NamedTuple):
    """The commands after one index, up to and with another.

    Attributes:
        from_ms, to_ms: Wall times of its ends. The gap before the oldest record has `from_ms` 0.
    """

    after: int
    last: int
    from_ms: int
    to_ms: int


#: In order; no two of them touch.
Spans = tuple[Span, ...]


def joined(spans: Spans, new: Span) -> Spans:
    """Return spans with a further span."""
    if new.after >= new.last:
        return spans
    touching = [each for each in spans if each.after <= new.last and new.after <= each.last]
    after, last, from_ms, to_ms = zip(new, *touching, strict=True)
    whole = Span(min(after), max(last), min(from_ms), max(to_ms))
    return tuple(sorted((whole, *(each for each in spans if each not in touching))))


def cut(spans: Spans, index: int, time_ms: int) -> Spans:
    """Return spans without the commands up to an index, which had this time."""
    return tuple(
        each if each.after >= index else each._replace(after=index, from_ms=time_ms)
        for each in spans
        if each.last >= index
    )


def missing(spans: Spans, after: int, last: int, now_ms: int) -> Iterator[Span]:
    """Yield the gaps that have a command after one index, up to and with another."""
    index, time_ms = 1, 0  # an empty registry has the index 1
    for span in (*spans, Span(last, last, now_ms, now_ms)):
        if max(index, after) < min(span.after, last):
            yield Span(index, span.after, time_ms, span.from_ms)
        index, time_ms = span.last, span.to_ms
