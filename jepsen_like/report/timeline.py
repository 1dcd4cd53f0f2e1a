"""Timeline of the operations: a row per worker, a bar per operation."""

from collections.abc import Iterator
from typing import Final

import msgspec

from jepsen_like.history import Operation, Type
from jepsen_like.report import formatting
from jepsen_like.report.axis import DRAWN_WINDOWS_MAX
from jepsen_like.report.survey import Survey

ROWS_MAX: Final = 64
ROW_HEIGHT: Final = 15
#: Smallest width of a bar, as a share of the timeline's width, so that it stays visible.
NARROWEST: Final = 1 / 900
#: (offset in the row, height), so that outcomes can be distinguished without colour.
_SHAPES: Final = {Type.OK: (2, 11), Type.FAIL: (6, 4), Type.INFO: (2, 11)}
_MS: Final = 1_000_000
TITLE_CHARS_MAX: Final = 160


class Bar(msgspec.Struct, frozen=True):
    """The bar of an operation; x and widths in milliseconds, y and height in pixels.

    Attributes:
        x, y, height: Position and height.
        width: Width without zoom.
        true_width: Duration of the operation.
        outcome: "ok", "fail" or "info".
        title: Full description.
    """

    x: float
    y: int
    width: float
    true_width: float
    height: int
    outcome: str
    title: str


class Stripe(msgspec.Struct, frozen=True):
    """A fault behind the bars, in milliseconds."""

    x: float
    width: float
    title: str


class Timeline(msgspec.Struct, frozen=True):
    """The complete timeline.

    Attributes:
        span: Width in milliseconds. (Microseconds of hours are too large for browsers.)
        height: Height; a row has `ROW_HEIGHT`.
        rows: Label of each row.
        bars, stripes: Operations and faults.
        note: Sentence about omitted operations; "" without any.
    """

    span: float
    height: int
    rows: list[str]
    bars: list[Bar]
    stripes: list[Stripe]
    note: str


def draw(survey: Survey, concurrency: int | None) -> Timeline:
    """Draw the timeline.

    Args:
        survey: Has the sample of operations to draw.
        concurrency: Number of workers; None: unknown. After an unknown outcome a worker continues
            under its process number plus this.
    """
    chosen = sorted(
        {o.invoke.index: o for o in _sample(survey)}.values(), key=lambda o: o.invoke.index
    )
    rows = min(concurrency or survey.processes or 1, ROWS_MAX)
    span = max(survey.end_ns / _MS, 1.0)
    return Timeline(
        span=span,
        height=rows * ROW_HEIGHT,
        rows=[str(row) for row in range(rows)],
        bars=[_bar(o, o.invoke.process % (concurrency or rows) % rows, span) for o in chosen],
        stripes=list(_stripes(survey, span)),
        note=_note(survey, rows, concurrency),
    )


def _sample(survey: Survey) -> Iterator[Operation]:
    yield from survey.acknowledged.kept
    yield from survey.others.kept
    yield from survey.found.values()


def _bar(operation: Operation, row: int, span: float) -> Bar:
    """Return the bar of an operation. One without an end reaches to the end of the timeline."""
    start = max(operation.invoke.time_ns, 0) / _MS
    completion = operation.completion
    stop = span if completion is None else max(completion.time_ns / _MS, start)
    offset, height = _SHAPES[operation.type]
    return Bar(
        x=round(start, 3),
        y=row * ROW_HEIGHT + offset,
        width=round(max(stop - start, span * NARROWEST), 3),
        true_width=round(stop - start, 3),
        height=height,
        outcome=operation.type.value,
        title=formatting.value(describe(operation), TITLE_CHARS_MAX),
    )


def describe(operation: Operation) -> str:
    """Describe an operation in a line: process, f, key, values, node, index, times."""
    invoke, completion = operation.invoke, operation.completion
    parts = [f"process {invoke.process}: {formatting.value(invoke.f, 40)}"]
    if invoke.key is not None:
        parts.append(formatting.value(invoke.key, 40))
    if invoke.value is not None:
        parts.append(formatting.value(invoke.value, 60))
    parts.append(f"→ {operation.type.value}")
    if completion is None:
        parts.append("(never ended)")
    else:
        parts += _ending(operation)
    return " ".join(parts)


def _ending(operation: Operation) -> Iterator[str]:
    """Yield the parts of the text about the end of an operation."""
    invoke, completion = operation.invoke, operation.completion
    assert completion is not None
    if completion.value is not None and completion.value != invoke.value:
        yield formatting.value(completion.value, 80)
    if (node := completion.node or invoke.node) is not None:
        yield f"at {formatting.value(node, 30)}"
    if completion.raft_index is not None:
        yield f"index {completion.raft_index}"
    if completion.error:
        yield f"({formatting.value(completion.error, 100)})"
    latency = formatting.duration(completion.time_ns - invoke.time_ns)
    yield f"· {formatting.moment(invoke.time_ns)}, {latency}"


def _stripes(survey: Survey, span: float) -> Iterator[Stripe]:
    for window in survey.windows[:DRAWN_WINDOWS_MAX]:
        stop = span if window.stop_ns is None else window.stop_ns / _MS
        start = window.start_ns / _MS
        yield Stripe(
            round(start, 3), round(max(stop - start, 1.0), 3), f"{window.number} {window.fault}"
        )


def _note(survey: Survey, rows: int, concurrency: int | None) -> str:
    """Describe what the timeline leaves out; "" if it shows everything."""
    parts = []
    for sample, what in ((survey.acknowledged, "acknowledged"), (survey.others, "other")):
        if sample.stride > 1:
            parts.append(f"one in {sample.stride} of the {what} operations")
    note = f"The timeline shows {' and '.join(parts)}." if parts else ""
    if (concurrency or survey.processes) > rows:
        note += f" Each row has every {rows}th worker."
    return note.strip()
