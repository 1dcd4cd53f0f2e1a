"""The picture of a report: what callers saw before, during and after a fault. Pure.

Three groups of twelve columns each; a column has the worst of its windows.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

COLUMNS: Final = 12
PHASES: Final = ("Before", "During", "After")
_ROWS: Final = 3
_LABEL: Final = 17  #: width of the labels


def columns(points: Sequence[Mapping[str, Any]], count: int = COLUMNS) -> list[tuple[float, float]]:
    """Return the share of errors in percent and the latency in ms of each column.

    Fewer points than columns give fewer columns.
    """
    size = _points_per_column(points, count)
    parts = [points[at : at + size] for at in range(0, len(points), size)]
    return [
        (
            max(100 * each["Errors"] / each["Calls"] if each["Calls"] else 0.0 for each in part),
            max(each["P99Ms"] for each in part),
        )
        for part in parts
    ]


def _points_per_column(points: Sequence[object], count: int = COLUMNS) -> int:
    return max(-(-len(points) // count), 1)


def _scale(report: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return for each phase its begin, counted from that of the fault, and the time of a column."""
    step_s = report["StepSeconds"]
    begins = (-len(report["Before"]), 0, len(report["During"]))
    return [
        (f"{begin * step_s:g} s", f"{_points_per_column(report[phase]) * step_s:g} s")
        if report[phase]
        else ("", "")
        for begin, phase in zip(begins, PHASES, strict=True)
    ]


def _labelled(label: str, cells: Iterable[str]) -> str:
    """Return a line with a text at the begin of each phase."""
    return f"{label:<{_LABEL}}{' '.join(f'{each:<{COLUMNS}}' for each in cells)}".rstrip()


def lines(report: Mapping[str, Any]) -> Iterator[str]:
    """Yield the lines of the text picture."""
    phases = [columns(report[phase]) for phase in PHASES]
    yield _labelled("", map(str.lower, PHASES))
    for at, (name, unit) in enumerate((("errors", "%"), ("p99", "ms"))):
        values = [[column[at] for column in phase] for phase in phases]
        yield from _chart(name, unit, values)
    begins, widths = zip(*_scale(report), strict=True)
    yield _labelled("time", begins)
    yield _labelled("one column", widths)


def _chart(name: str, unit: str, phases: Sequence[Sequence[float]]) -> Iterator[str]:
    """Yield a chart; the highest row is the greatest value, the lowest row the least."""
    every = [value for phase in phases for value in phase]
    low, high = min(every, default=0.0), max(every, default=0.0)
    step = (high - low) / (_ROWS - 1)
    for row in range(_ROWS - 1, -1, -1):
        label = f"{name if row == _ROWS - 1 else '':<6}{f'{low + row * step:.3g} {unit}':>9}"
        cells = (
            "".join("#" if _row(value, low, step) == row else "." for value in phase)
            for phase in phases
        )
        yield f"{label} |{'|'.join(f'{each:<{COLUMNS}}' for each in cells)}|"
        if not step:
            return


def _row(value: float, low: float, step: float) -> int:
    return round((value - low) / step) if step else _ROWS - 1


# -- SVG -------------------------------------------------------------------------------------------

_PLOT_HEIGHT: Final = 90
_COLUMN_WIDTH: Final = 14
_LEFT: Final = 70


def svg(report: Mapping[str, Any]) -> str:
    """Return the picture as an SVG document. It has no text that a user has chosen."""
    phases = [columns(report[phase]) for phase in PHASES]
    width = _LEFT + 3 * COLUMNS * _COLUMN_WIDTH + 10
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="265" '
        'font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="white"/>',
    ]
    for at, (phase, (begin, column)) in enumerate(zip(PHASES, _scale(report), strict=True)):
        x = _LEFT + at * COLUMNS * _COLUMN_WIDTH
        parts.append(f'<text x="{x + 4}" y="16">{phase.lower()}</text>')
        parts.append(f'<line x1="{x}" y1="20" x2="{x}" y2="240" stroke="#bbb"/>')
        if begin:
            parts.append(f'<text x="{x}" y="255">{begin}, one bar: {column}</text>')
    for at, (name, unit) in enumerate((("errors", "%"), ("p99", "ms"))):
        parts += _plot(
            name, unit, [[each[at] for each in phase] for phase in phases], 25 + 110 * at
        )
    return "\n".join((*parts, "</svg>\n"))


def _plot(name: str, unit: str, phases: Sequence[Sequence[float]], top: int) -> Iterator[str]:
    """Yield the bars of one quantity, from 0 to its greatest value."""
    high = max((value for phase in phases for value in phase), default=0.0)
    yield f'<text x="4" y="{top + 12}">{name}</text>'
    yield f'<text x="4" y="{top + 28}">{high:.3g} {unit}</text>'
    for number, phase in enumerate(phases):
        colour = "#c0392b" if number == 1 else "#5b7fa6"
        for at, value in enumerate(phase):
            height = max(_PLOT_HEIGHT * value / high, 1) if high else 1
            x = _LEFT + (number * COLUMNS + at) * _COLUMN_WIDTH + 1
            yield (
                f'<rect x="{x}" y="{top + _PLOT_HEIGHT - height:.1f}" width="{_COLUMN_WIDTH - 2}" '
                f'height="{height:.1f}" fill="{colour}"/>'
            )
