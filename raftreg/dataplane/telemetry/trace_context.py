"""`traceparent` header, which connects the spans of a request. Pure.

W3C Trace Context, https://www.w3.org/TR/trace-context/#traceparent-header.
"""

import re
from random import Random
from typing import Final

import msgspec

#: Later versions may append fields. Version ff is invalid.
_HEADER: Final = re.compile(
    r"(?!ff)([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?"
)
_SAMPLED: Final = 0x01
#: All known flags; unknown ones must not be forwarded.
_FLAGS: Final = 0x03


class TraceParent(msgspec.Struct, frozen=True):
    """Position in a trace.

    Attributes:
        trace_id: Id of the trace, 128 bits, not 0.
        span_id: Id of the span, 64 bits, not 0.
        flags: 1: the trace is sampled; 2: its id is random.
    """

    trace_id: int
    span_id: int
    flags: int

    @property
    def sampled(self) -> bool:
        """True if the spans of the trace are recorded."""
        return bool(self.flags & _SAMPLED)

    def header(self) -> str:
        """Return the value of the header, in version 00."""
        return f"00-{self.trace_id:032x}-{self.span_id:016x}-{self.flags:02x}"


def parse(header: str) -> TraceParent | None:
    """Parse a header; None if it is invalid or empty, so that a new trace begins."""
    found = _HEADER.fullmatch(header)
    if found is None or (found[1] == "00" and found[5]):
        return None
    trace_id, span_id = int(found[2], 16), int(found[3], 16)
    if not trace_id or not span_id:
        return None
    return TraceParent(trace_id, span_id, int(found[4], 16) & _FLAGS)


def child(parent: TraceParent | None, rng: Random, new_share: float) -> TraceParent:
    """Create the next span of a trace.

    Args:
        parent: Span that the request came from; None begins a new trace.
        rng: Source of ids.
        new_share: Share of new traces that are sampled, 0 to 1.
    """
    span_id = rng.getrandbits(64) or 1
    if parent is not None:
        return TraceParent(parent.trace_id, span_id, parent.flags)
    sampled = _SAMPLED if rng.random() < new_share else 0
    return TraceParent(rng.getrandbits(128) or 1, span_id, sampled)
