"""A statement's rows as a table, as JSON or as CSV. In each form, a text stays a text."""

import csv
import math
import re
from base64 import b64encode
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

from zraft.cli.output import Cell, Output, document_of
from zraft.cli.shared.values import write_value
from zraft.machine.objects.shell import Selected

# Some spreadsheets skip white space before a formula, or take the full-width signs too.
_SIGN = r"[=+\-@\uff1d\uff0b\uff0d\uff20]"
_FORMULA = re.compile(rf"[\t\r\n']|\s*{_SIGN}")
# A reader that splits at semicolons or tabs sees no quotes around a field after the first comma.
# For it, a cell also begins after each of these characters in a text.
_INNER_SIGN = re.compile(rf"""(?<=[;\t\r\n])(?='*+(?:"|[^\S\t\r\n])*+{_SIGN})""")
# So begins an item of a list, a signature, a phone number, an arrow or a ruler.
_PROSE = re.compile(r"\s*+(?:[+\-@\uff0b\uff0d\uff20]|=[=>])")
_CALL = re.compile(
    r"""
    (?<!\w) \d*+ \w++ [^\w(\uff08]*+ [(\uff08]  # a function; a number before a bracket is none
    | [|\uff5c]                                 # a program, by DDE
    | ![\w$] | '[!#]                            # a cell of another file
    """,
    re.VERBOSE,
)
# csv quotes a field that has a character of its line terminator. Those readers need that for these.
_SEPARATORS = ";\t\r\n"


def print_rows(out: Output, selected: Selected) -> None:
    """Print a table for people, or one JSON document."""
    values = [[*map(_in_json, row)] for row in selected.rows] if out.machine else []

    def human() -> None:
        if selected.columns:
            rows = [[*map(_in_table, row)] for row in selected.rows]
            out.table(selected.columns, rows)

    out.result(document_of("zraft.sql/1", columns=selected.columns, rows=values), human)


def print_csv(out: Output, selected: Selected) -> None:
    """Print CSV as in RFC 4180, in UTF-8, with the columns' names in the first line."""
    if out.quiet or not selected.columns:
        return
    rows: list[Sequence[Any]] = [selected.columns, *selected.rows]
    written: list[str] = []
    writer = csv.writer(SimpleNamespace(write=written.append), lineterminator=_SEPARATORS)
    writer.writerows(map(_in_csv, row) for row in rows)
    lines = (line.removesuffix(_SEPARATORS) for line in written)
    write_value(out, "\r\n".join(map(_without_inner_formulas, lines)).encode(), None, end=b"\r\n")


def _in_table(value: object) -> Cell:
    if value is None:
        return "NULL", "dim"
    return _blob(value) if isinstance(value, bytes) else str(value)


def _in_json(value: object) -> object:
    if isinstance(value, bytes):
        return {"base64": b64encode(value).decode()}
    if isinstance(value, float) and math.isinf(value):
        return {"real": str(value)}  # JSON has no such number, and null would look like NULL
    return value


def _in_csv(value: object) -> object:
    """Put an apostrophe before a formula. One before an apostrophe keeps that reversible."""
    if isinstance(value, bytes):
        return _blob(value)
    return f"'{value}" if isinstance(value, str) and _FORMULA.match(value) else value


def _without_inner_formulas(row: str) -> str:
    """Put an apostrophe before each sign after a separator, unless that is only prose.

    A formula there could go on in the next fields, up to the end of the line.
    """
    if not _INNER_SIGN.search(row):
        return row
    return "".join(map(_protect_line, re.split(r"(?=\n)", row)))


def _protect_line(line: str) -> str:
    calls_end = max((call.end() for call in _CALL.finditer(line)), default=0)

    def apostrophe(place: re.Match[str]) -> str:
        return "" if place.start() >= calls_end and _PROSE.match(line, place.start()) else "'"

    return _INNER_SIGN.sub(apostrophe, line)


def _blob(value: bytes) -> str:
    return f"x'{value.hex()}'"
