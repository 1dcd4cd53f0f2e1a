"""Draws the samples of a run as one SVG image, with a chart for each measure."""

from collections.abc import Iterator, Sequence
from typing import Final

from bench.soak.verdict import Measure, Sample, names
from jepsen_like.report.axis import BOTTOM, LEFT, TOP, WIDTH, TimeAxis
from jepsen_like.report.charts import HEIGHT

_LEGEND_WIDTH: Final = 90
_S: Final = 1_000_000_000
_COLOURS: Final = ("#036", "#27c", "#7be", "#c40", "#f93", "#888", "#a3a", "#163", "#6b4", "#000")


def draw(samples: Sequence[Sample]) -> str:
    """Return the image. The two quarters that the verdict compares are shaded."""
    everyone = dict.fromkeys(name for each in Measure for name in names(samples, each))
    colours = {name: _COLOURS[k % len(_COLOURS)] for k, name in enumerate(everyone)}
    charts = "\n".join(
        f'<g transform="translate(0 {k * HEIGHT})">{"".join(_chart(samples, each, colours))}</g>'
        for k, each in enumerate(Measure)
    )
    return (
        '<svg xmlns="http://www.w3.org/2000/svg" font-family="sans-serif" font-size="11" '
        f'viewBox="0 0 {WIDTH + _LEGEND_WIDTH} {HEIGHT * len(Measure)}">\n'
        f'<rect width="100%" height="100%" fill="#fff"/>\n{charts}\n</svg>\n'
    )


def _chart(samples: Sequence[Sample], measure: Measure, colours: dict[str, str]) -> Iterator[str]:
    axis, base = TimeAxis(round(samples[-1].at_s * _S)), HEIGHT - BOTTOM
    rows = [(axis.x(each.at_s * _S), each.totals(measure)) for each in samples]
    highest = max((value for _, row in rows for value in row.values()), default=0) or 1

    def y(value: float) -> float:
        return round(base - (base - TOP) * value / highest, 1)

    yield f'<text x="{LEFT}" y="{TOP - 8}" font-size="14" font-weight="bold">{measure}</text>'
    quarter = axis.width / 4
    for left in (LEFT + quarter, LEFT + 3 * quarter):
        yield f'<path d="M{left} {TOP}h{quarter}V{base}H{left}" fill="#f2f2f2"/>'
    for tick in axis.ticks():
        yield f'<text x="{tick.at}" y="{base + 14}" text-anchor="middle">{tick.text}</text>'
    for value in (highest * k / 4 for k in range(5)):
        yield f'<path d="M{LEFT} {y(value)}h{axis.width}" stroke="#ddd"/>'
        yield f'<text x="{LEFT - 4}" y="{y(value)}" text-anchor="end">{measure.text(value)}</text>'
    for k, name in enumerate(names(samples, measure)):
        points = " ".join(f"{x:.0f},{y(row[name])}" for x, row in rows if name in row)
        yield f'<polyline points="{points}" fill="none" stroke="{colours[name]}"/>'
        yield f'<text x="{WIDTH}" y="{TOP + 10 + 14 * k}" fill="{colours[name]}">{name}</text>'
