"""Draw measurements: as bars in a terminal, and as line charts in an SVG file."""

import math
from collections.abc import Iterator, Mapping, Sequence
from html import escape
from typing import NamedTuple

BAR_COLUMNS = 40
WIDTH, HEIGHT = 440, 270  # of one chart
LEFT, RIGHT, TOP, BOTTOM = 65, 405, 55, 220  # of the area with its lines
MAX_LABELS = 8
COLORS = ("#0072b2", "#d55e00", "#009e73")  # Okabe and Ito's: safe for the colour-blind


class Chart(NamedTuple):
    """A line chart over evenly spaced x values (`places`). The y axis starts at zero."""

    title: str
    axis: str  # the label of the x axis
    places: Sequence[str]
    lines: Mapping[str, Sequence[float]]


def figure(value: float) -> str:
    """Format a measured value: 0.412, 12.3, 21,480."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def bars(chart: Chart) -> list[str]:
    """Return the first series of a chart as text, with a bar for each x value."""
    values = next(iter(chart.lines.values()))
    longest, width = max(values) or 1, max(map(len, chart.places))
    rows = [
        f"  {label:>{width}} {'█' * math.ceil(BAR_COLUMNS * value / longest)} {figure(value)}"
        for label, value in zip(chart.places, values, strict=True)
    ]
    return [chart.title, *rows]


def svg(charts: Sequence[Chart]) -> str:
    """Return a picture with the charts side by side."""
    size = f'width="{WIDTH * len(charts)}" height="{HEIGHT}"'
    font = 'font-family="sans-serif" font-size="12" fill="#222"'
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" {size} {font}>']
    parts.append(f'<rect {size} fill="#fff"/>')
    for number, chart in enumerate(charts):
        parts += [f'<g transform="translate({number * WIDTH})">', *_shapes(chart), "</g>"]
    return "\n".join([*parts, "</svg>\n"])


def _shapes(chart: Chart) -> Iterator[str]:
    ticks = _ticks(max(max(values) for values in chart.lines.values()))
    count = len(chart.places)
    xs = [LEFT + (RIGHT - LEFT) * position // max(1, count - 1) for position in range(count)]

    def y_of(value: float) -> int:
        return round(BOTTOM - (BOTTOM - TOP) * value / ticks[-1])

    yield _text(LEFT, 22, chart.title, 'font-weight="bold"')
    yield _text((LEFT + RIGHT) // 2, BOTTOM + 38, chart.axis)
    for tick in ticks:
        yield f'<path d="M{LEFT} {y_of(tick)}H{RIGHT}" stroke="#ddd"/>'
        yield _text(LEFT - 8, y_of(tick) + 4, figure(tick), 'text-anchor="end"')
    for position in range(0, count, math.ceil(count / MAX_LABELS)):
        yield _text(xs[position], BOTTOM + 18, chart.places[position])
    for number, (name, values) in enumerate(chart.lines.items()):
        color, points = COLORS[number], [*zip(xs, map(y_of, values), strict=True)]
        path = " ".join(f"{x},{y}" for x, y in points)
        yield _text(LEFT + 130 * number, 41, name, f'fill="{color}"')
        yield f'<polyline points="{path}" fill="none" stroke="{color}" stroke-width="2"/>'
        yield from (f'<circle cx="{x}" cy="{y}" r="3" fill="{color}"/>' for x, y in points)


def _text(x: int, y: int, text: str, style: str = 'text-anchor="middle"') -> str:
    return f'<text x="{x}" y="{y}" {style}>{escape(text)}</text>'


def _ticks(highest: float) -> list[float]:
    """Return up to six round values, from zero to at least `highest`."""
    highest = highest or 1
    unit = 10.0 ** math.floor(math.log10(highest))
    step = next(unit * factor for factor in (0.2, 0.5, 1, 2) if 5 * unit * factor >= highest)
    return [number * step for number in range(math.ceil(highest / step) + 1)]
