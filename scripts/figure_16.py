"""Draw Figure 16 from a run on real processes: the picture and the table of docs/learn/lab.md.

zraft lab run figure-16 --real --trials 100 --json | .venv/bin/python scripts/figure_16.py
"""

import json
import re
import sys
from pathlib import Path
from typing import Any

import msgspec

from zraft.lab.figure_16 import MARKS, Curve, across, outline

DOCS = Path(__file__).resolve().parents[1] / "docs" / "learn"
COLORS = ("#cc3311", "#ee7733", "#bb9900", "#009988", "#0077bb", "#aa3377")
WIDTH, HEIGHT, LEFT, TOP, GAP = 720, 200, 60, 34, 70
TITLE = "Elections that are over, with timeouts only, as in the paper"
PAPER = {
    (150, 150): "longer than 10 s",
    (150, 155): "median 287 ms",
    (150, 200): "worst of 1,000: 513 ms",
}
"""The results that §9.3 of the paper states in its text."""


def main() -> None:
    """Read the run, and replace the picture and the table."""
    run: dict[str, Any] = json.load(sys.stdin)
    measured = [step["fields"] for step in run["steps"] if step["kind"] == "measure"]
    curves = msgspec.convert(measured, list[Curve])
    (DOCS / "figure-16.svg").write_text(picture(curves), encoding="utf-8")
    page = DOCS / "lab.md"
    text = page.read_text(encoding="utf-8")
    text = re.sub(
        r"(<!-- figure-16 -->\n).*?(?=<!-- end -->)",
        lambda match: match[1] + table(curves),
        text,
        flags=re.DOTALL,
    )
    page.write_text(text, encoding="utf-8")


def table(curves: list[Curve]) -> str:
    """Return one row per timeout range: without the hint, with it, and the paper's result."""
    lines = [
        f"{curves[0].trials} crashes of a leader for each number. `–`: longer than 4 s.",
        "",
        "| Timeouts | Median | Worst | In the paper | Median with hint | Worst with hint |",
        "|---|---|---|---|---|---|",
    ]
    hinted = {(c.low_ms, c.high_ms): c for c in curves if c.hint}
    for curve in curves:
        if not curve.hint:
            place = curve.low_ms, curve.high_ms
            both = [*numbers(curve), PAPER.get(place, ""), *numbers(hinted[place])]
            lines.append(f"| {place[0]}–{place[1]} ms | {' | '.join(both)} |")
    return "\n".join(lines) + "\n"


def numbers(curve: Curve) -> list[str]:
    """Return median and worst time."""
    values = curve.median_ms, curve.worst_ms
    return ["–" if value is None else f"{value:.0f} ms" for value in values]


def picture(curves: list[Curve]) -> str:
    """Return two plots: above as in the paper, below with the hint."""
    size = f"{WIDTH + LEFT + 150} {TOP + 2 * HEIGHT + GAP + 30}"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {size}" font-size="13">',
        "<style>text{fill:#56627a;font-family:system-ui,sans-serif}",
        ".grid{stroke:#8b96ab;stroke-opacity:.35}",
        "@media(prefers-color-scheme:dark){text{fill:#9aa8c3}}</style>",
    ]
    for place, hint in enumerate((False, True)):
        top = TOP + place * (HEIGHT + GAP)
        title = "The same, but nodes notice the crash" if hint else TITLE
        parts.append(f'<text x="{LEFT}" y="{top - 12}" font-weight="600">{title}</text>')
        parts += grid(top)
        for color, curve in zip(COLORS, [c for c in curves if c.hint is hint], strict=True):
            parts.append(steps(curve, color, top))
    for row, (color, curve) in enumerate(zip(COLORS, curves, strict=False)):
        y = TOP + 14 + 22 * row
        x = LEFT + WIDTH + 20
        parts.append(f'<path d="M{x} {y - 4}h22" stroke="{color}" stroke-width="3"/>')
        parts.append(f'<text x="{x + 30}" y="{y}">{curve.low_ms}–{curve.high_ms} ms</text>')
    return "\n".join([*parts, "</svg>\n"])


def grid(top: int) -> list[str]:
    """Return the axes: time on x, the share of completed elections on y."""
    parts = []
    for time_ms, label in MARKS.items():
        x = LEFT + WIDTH * across(time_ms)
        parts.append(f'<path class="grid" d="M{x:.1f} {top}v{HEIGHT}"/>')
        parts.append(
            f'<text x="{x:.1f}" y="{top + HEIGHT + 18}" text-anchor="middle">{label}</text>'
        )
    for share in (0, 0.5, 1):
        y = top + HEIGHT * (1 - share)
        parts.append(f'<path class="grid" d="M{LEFT} {y:.1f}h{WIDTH}"/>')
        parts.append(f'<text x="{LEFT - 8}" y="{y + 4:.1f}" text-anchor="end">{share:.0%}</text>')
    return parts


def steps(curve: Curve, color: str, top: int) -> str:
    """Return the cumulative distribution of election times, as a line."""
    path = f"M{LEFT} {top + HEIGHT}"
    for time, share in outline(curve):
        path += f"H{LEFT + WIDTH * time:.1f}V{top + HEIGHT * (1 - share):.1f}"
    return f'<path d="{path}H{LEFT + WIDTH}" fill="none" stroke="{color}" stroke-width="2"/>'


if __name__ == "__main__":
    main()
