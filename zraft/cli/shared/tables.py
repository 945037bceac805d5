"""Tables that fit a narrow terminal. A pipe and `-o wide` get them whole."""

from collections.abc import Sequence

from zraft.cli.output import Cell, Output, cell_text, text_width, wrapped

GAP = 2
MIN_WRAPPED_WIDTH = 28
"""Columns are dropped before a text is wrapped to less than this."""


def print_fitted(
    out: Output,
    columns: Sequence[str],
    rows: Sequence[Sequence[Cell]],
    *,
    drop: Sequence[str],
    wrap: str,
) -> None:
    """Leave out the columns `drop`, in that order, until the table fits with `wrap` wrapped."""
    if not (limit := out.width):
        out.table(columns, rows)
        return
    records = [dict(zip(columns, row, strict=True)) for row in rows]
    widths = {
        name: max([len(name), *(text_width(cell_text(record[name])) for record in records)])
        for name in columns
    }
    if wrap in widths:
        widths[wrap] = min(widths[wrap], MIN_WRAPPED_WIDTH)
    spare = limit - sum(widths.values()) - GAP * (len(widths) - 1)
    for name in drop:
        if spare < 0:
            spare += widths.pop(name) + GAP
    lines: list[dict[str, Cell]] = []
    for record in records:
        first, *rest = wrapped(cell_text(record.get(wrap, "")), widths.get(wrap, 0) + spare)
        lines.append(record | {wrap: first})
        lines.extend({wrap: text} for text in rest)
    out.table([*widths], [[line.get(name, "") for name in widths] for line in lines])
