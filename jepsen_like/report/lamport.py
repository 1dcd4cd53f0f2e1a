"""Draws the operations of an anomaly, like Lamport's space-time diagrams.

Each process has a row, and each operation a bar from its invocation to its completion. The
horizontal axis shows order, not duration: each event has a position of its own, to the right of all
earlier ones, with space for the text in the bars. So the real-time order of the operations, which
decides about linearizability, is visible even if some take milliseconds and others minutes.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from jepsen_like.checkers.verdict import Anomaly
from jepsen_like.history import Operation, Type
from jepsen_like.report import formatting
from jepsen_like.report.survey import Survey, Window
from jepsen_like.report.timeline import describe

ROW_HEIGHT: Final = 58.0
BAR_HEIGHT: Final = 42.0
TOP: Final = 30.0
LEFT: Final = 104.0
STEP: Final = 26.0  #: smallest distance of two events
CHAR_WIDTH: Final = 7.3
PADDING: Final = 14.0
TAIL: Final = 46.0  #: length of a bar with unknown end beyond the last event
TEXT_CHARS_MAX: Final = 44


class Box(msgspec.Struct, frozen=True):
    """The bar of an operation.

    Attributes:
        x, y, width: Position and size, in units of the drawing.
        outcome: "ok", "fail" or "info".
        first, second: The two lines of text in it.
        title: Full description.
        open: Its end is unknown: it reaches to the right edge.
    """

    x: float
    y: float
    width: float
    outcome: str
    first: str
    second: str
    title: str
    open: bool


class Mark(msgspec.Struct, frozen=True):
    """A vertical line at an event, with its time if there is space."""

    x: float
    text: str


class Row(msgspec.Struct, frozen=True):
    """The row of a process."""

    y: float
    text: str


class Step(msgspec.Struct, frozen=True):
    """An event as a row of the table below the drawing."""

    index: int
    time: str
    process: str
    type: str
    what: str
    node: str
    raft_index: str
    error: str


class Drawing(msgspec.Struct, frozen=True):
    """The drawing of one anomaly.

    Attributes:
        number: Number of the anomaly, from 1.
        checker, kind, message: Name of the checker, and its anomaly.
        width, height: Size of the view box; 0 by 0 without a drawing.
        boxes, marks, rows: Parts of the drawing.
        steps: The events as a table.
        faults: Faults that were active at that time, as text.
        note: Text about events that are not drawn.
    """

    number: int
    checker: str
    kind: str
    message: str
    width: float
    height: float
    boxes: list[Box]
    marks: list[Mark]
    rows: list[Row]
    steps: list[Step]
    faults: str
    note: str


def draw(number: int, checker: str, anomaly: Anomaly, survey: Survey) -> Drawing:
    """Draw an anomaly.

    Args:
        number: Number of the anomaly on the page.
        checker: Name of the checker.
        anomaly: The anomaly.
        survey: Has the operations of its events.
    """
    found = {
        operation.invoke.index: operation
        for index in anomaly.events
        if (operation := survey.found.get(index)) is not None
    }
    chosen = [found[index] for index in sorted(found)]
    missing = sum(index not in survey.found for index in anomaly.events)
    places = _places(chosen)
    right = _right(chosen, places)
    processes = sorted({o.invoke.process for o in chosen})
    rows = {process: TOP + row * ROW_HEIGHT for row, process in enumerate(processes)}
    return Drawing(
        number=number,
        checker=checker,
        kind=anomaly.kind,
        message=anomaly.message,
        width=right + PADDING if chosen else 0.0,
        height=TOP + len(rows) * ROW_HEIGHT if chosen else 0.0,
        boxes=[_box(o, places, right, rows[o.invoke.process]) for o in chosen],
        marks=_marks(chosen, places),
        rows=[Row(y, f"process {process}") for process, y in rows.items()],
        steps=_steps(chosen),
        faults=_faults(chosen, survey),
        note=f"{formatting.counted(missing, 'event')} of it not drawn." if missing else "",
    )


def _texts(operation: Operation) -> tuple[str, str]:
    """Return the two lines in a bar: operation and result; outcome, node and index."""
    invoke, completion = operation.invoke, operation.completion
    key = "" if invoke.key is None else f" {formatting.value(invoke.key, 16)}"
    first = f"{formatting.value(invoke.f, 16)}{key}"
    if invoke.value is not None:
        first += f" {formatting.value(invoke.value, 24)}"
    if completion is not None and operation.type is Type.OK and completion.value != invoke.value:
        first += f" → {formatting.value(completion.value, 26)}"
    return formatting.value(first, TEXT_CHARS_MAX), formatting.value(
        _second(operation), TEXT_CHARS_MAX
    )


def _second(operation: Operation) -> str:
    """Return the second line of text in an operation's box."""
    invoke, completion = operation.invoke, operation.completion
    parts = [operation.type.value if completion is not None else "never ended"]
    if node := (completion.node if completion is not None else None) or invoke.node:
        parts.append(formatting.value(node, 16))
    if operation.raft_index is not None:
        parts.append(f"index {operation.raft_index}")
    return " · ".join(parts)


def _places(chosen: Sequence[Operation]) -> dict[int, float]:
    """Return the x coordinate of each event: in order, with space for the text of each bar."""
    events: list[tuple[int, Operation]] = []
    for operation in chosen:
        events.append((operation.invoke.index, operation))
        if operation.completion is not None:
            events.append((operation.completion.index, operation))
    places: dict[int, float] = {}
    x = LEFT - STEP
    for index, operation in sorted(events, key=lambda pair: pair[0]):
        x += STEP
        if index != operation.invoke.index:
            x = max(x, places[operation.invoke.index] + _text_width(operation))
        places[index] = x
    return places


def _text_width(operation: Operation) -> float:
    return max(map(len, _texts(operation))) * CHAR_WIDTH + PADDING


def _right(chosen: Sequence[Operation], places: dict[int, float]) -> float:
    """Return the right edge: beyond all events, and beyond the texts of operations with unknown
    end.
    """
    texts = (places[o.invoke.index] + _text_width(o) for o in chosen if o.type is Type.INFO)
    return max([0.0, *places.values(), *texts]) + TAIL


def _box(operation: Operation, places: dict[int, float], right: float, y: float) -> Box:
    """Return the box of an operation. With an unknown outcome it is open to the right."""
    first, second = _texts(operation)
    start = places[operation.invoke.index]
    completion = operation.completion
    known = operation.type is not Type.INFO
    stop = places[completion.index] if known and completion is not None else right
    return Box(
        x=start,
        y=y,
        width=stop - start,
        outcome=operation.type.value,
        first=first,
        second=second,
        title=describe(operation),
        open=not known,
    )


def _marks(chosen: Sequence[Operation], places: dict[int, float]) -> list[Mark]:
    """Return the times below the axis. Texts that would overlap are left out."""
    times = {o.invoke.index: o.invoke.time_ns for o in chosen}
    times |= {o.completion.index: o.completion.time_ns for o in chosen if o.completion is not None}
    marks: list[Mark] = []
    free_from = 0.0
    for index, x in places.items():
        text = formatting.moment(times[index])
        if x < free_from:
            text = ""
        else:
            free_from = x + len(text) * CHAR_WIDTH + 4
        marks.append(Mark(x, text))
    return marks


def _steps(chosen: Sequence[Operation]) -> list[Step]:
    """Return the events of the operations as a list in their order."""
    events = [event for o in chosen for event in (o.invoke, o.completion) if event is not None]
    return [
        Step(
            index=event.index,
            time=formatting.moment(event.time_ns),
            process=str(event.process),
            type=event.type.value,
            what=" ".join(
                formatting.value(part, 160)
                for part in (event.f, event.key, event.value)
                if part is not None
            ),
            node=formatting.value(event.node or "", 40),
            raft_index="" if event.raft_index is None else str(event.raft_index),
            error=formatting.value(event.error or "", 160),
        )
        for event in sorted(events, key=lambda event: event.index)
    ]


def _faults(chosen: Sequence[Operation], survey: Survey) -> str:
    """Name the faults that were active during the operations; "" without any."""
    if not chosen:
        return ""
    start = min(o.invoke.time_ns for o in chosen)
    stop = max(survey.end_ns if o.completion is None else o.completion.time_ns for o in chosen)
    meanwhile = [_named(w) for w in survey.windows if _overlap(w, start, stop)]
    shown = ", ".join(meanwhile[:6])
    return f"{shown} and {len(meanwhile) - 6} more" if len(meanwhile) > 6 else shown


def _named(window: Window) -> str:
    stop = "the end" if window.stop_ns is None else formatting.moment(window.stop_ns)
    return f"{window.number} {window.fault} ({formatting.moment(window.start_ns)} to {stop})"


def _overlap(window: Window, start_ns: int, stop_ns: int) -> bool:
    return window.start_ns <= stop_ns and (window.stop_ns is None or window.stop_ns >= start_ns)
