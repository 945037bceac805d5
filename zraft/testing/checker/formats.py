"""Detects the format of a history from its first lines, and reads it."""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import Any, Literal

import msgspec

from zraft.inputs.files import Source, name_of
from zraft.testing.checker import jepsen, jepsen_events, store_history
from zraft.testing.checker.history import (
    EXAMPLE,
    LineError,
    Operation,
    check_text,
    decode_lines,
    decode_operation,
    numbered_lines,
)

Format = Literal["zraft", "zraft-store", "jepsen-edn", "jepsen-json", "jepsen-log"]

_HEAD_LINES = 8
_HEAD_LENGTH = 200
_JSON_OBJECT = re.compile(r'\{\s*["\']')
_JSON_ARRAY = re.compile(r'\[\s*\{\s*"')
_EDN = re.compile(r"[{;]|#\S|[\[(]\s*(?:[{#;\])]|$)")
_EVENTS = {
    "jepsen-edn": jepsen_events.edn_events,
    "jepsen-json": jepsen_events.json_events,
    "jepsen-log": jepsen_events.log_events,
}


@dataclass(slots=True)
class ParsedHistory:
    """A parsed history file: either single-key operations or store lines.

    `succeeded` counts what has an outcome to check. With Jepsen's formats, `model` and
    `assumptions` say how the file was read, and `initial` gives registers their first values.
    `by_other_model` is the whole history as `other_model` reads it; empty if that is the same.
    """

    format: Format
    succeeded: int
    operations: list[Operation] = field(default_factory=list)
    store_lines: list[store_history.Line] = field(default_factory=list)
    initial: list[Operation] = field(default_factory=list)
    model: str = ""
    assumptions: list[str] = field(default_factory=list)
    is_empty: bool = False
    other_model: str = ""
    by_other_model: list[Operation] = field(default_factory=list)


def read_any_history(
    source: Source, *, model: jepsen.Model | None = None, initial: tuple[Any, ...] | None = None
) -> ParsedHistory:
    """Read a file, a pipe or `-`, once.

    Args:
        source: where the history is.
        model: for Jepsen's formats. By default Porcupine's for log lines, otherwise Knossos's.
        initial: the values that a register may begin with, if not those of the model.

    Raises:
        HistoryError: it is not a history; names file, line and cause (exit 65).
        ControlError: it cannot be opened.
    """
    lines = numbered_lines(source)
    head = _head(lines)
    if not head:
        return ParsedHistory("zraft", 0, is_empty=True)
    try:
        if _JSON_ARRAY.match(_start(head)):
            lines = _array_items(_as_text(chain(head, lines)))
            head = [next(lines)]
        kind = _format_of(head)
        all_lines = chain(head, lines) if kind == "jepsen-log" else _as_text(chain(head, lines))
        if kind == "zraft":
            operations = [*decode_lines(all_lines, decode_operation)]
            return ParsedHistory(kind, sum(op.status == "ok" for op in operations), operations)
        if kind == "zraft-store":
            found = [*decode_lines(all_lines, store_history.decode_line)]
            return ParsedHistory(
                kind, sum(map(store_history.has_outcome, found)), store_lines=found
            )
        model = model or (jepsen.PORCUPINE if kind == "jepsen-log" else jepsen.KNOSSOS)
        model = model._replace(initial=initial or model.initial)
        other = next(one for one in jepsen.MODELS.values() if one.name != model.name)
        other = other._replace(initial=initial or other.initial)
        read = jepsen.convert(_EVENTS[kind](all_lines), model, other)
        if kind == "jepsen-log" and not read.events:
            check_text(*head[0])
            raise LineError(
                head[0][0],
                "this is not a history",
                f"it begins with {jepsen_events.shown(head[0][1])}, which is neither JSON nor EDN, "
                "and has none of Jepsen's log lines",
                f"lines like {EXAMPLE}",
            )
    except LineError as error:
        raise error.in_file(name_of(source)) from None
    return ParsedHistory(
        kind,
        read.succeeded,
        read.operations,
        initial=read.initial,
        model=model.name,
        assumptions=read.assumptions,
        is_empty=not read.events,
        other_model=other.name,
        by_other_model=read.by_other_model,
    )


def _head(lines: Iterator[tuple[int, str]]) -> list[tuple[int, str]]:
    """Take enough non-blank lines to detect the format."""
    head: list[tuple[int, str]] = []
    for number, text in lines:
        if text.strip():
            head.append((number, text))
            if len(head) == _HEAD_LINES or len(text) > _HEAD_LENGTH:
                break
    return head


def _start(head: list[tuple[int, str]]) -> str:
    return " ".join(text.lstrip()[:_HEAD_LENGTH] for _, text in head)


def _as_text(lines: Iterable[tuple[int, str]]) -> Iterator[tuple[int, str]]:
    for line in lines:
        check_text(*line)
        yield line


def _array_items(lines: Iterable[tuple[int, str]]) -> Iterator[tuple[int, str]]:
    """Yield the items of one JSON array like lines, each with the line on which it begins."""
    data, last = bytearray(), 1
    for number, text in lines:
        data += b"\n" * (number - last) + text.encode()
        last = number
    try:
        items = msgspec.json.decode(data, type=list[msgspec.Raw])
    except (msgspec.DecodeError, RecursionError) as error:
        byte = re.search(r"\(byte (\d+)\)", str(error))
        number = 1 + data.count(b"\n", 0, int(byte[1])) if byte else last
        raise LineError(number, "this is not a JSON array", str(error)) from None
    number, counted, end = 1, 0, 0
    for item in map(bytes, items):
        start = data.index(item, end)
        number += data.count(b"\n", counted, start)
        counted, end = start, start + len(item)
        yield number, item.decode()


def _format_of(head: list[tuple[int, str]]) -> Format:
    (number, first), start = head[0], _start(head)
    if not _JSON_OBJECT.match(start):
        return "jepsen-edn" if _EDN.match(start) else "jepsen-log"
    check_text(number, first)
    if first.strip() == "{":
        why = "a history in JSON has one object on each line"
        raise LineError(number, "this object spans several lines", why, "convert it: jq -c . FILE")
    try:
        fields = msgspec.json.decode(first, type=_FormatFields)
    except msgspec.DecodeError, RecursionError:
        return "zraft"  # its reader reports the error
    if fields.op is None and fields.f is not None:
        return "jepsen-json"
    return "zraft-store" if fields.op in store_history.OPS else "zraft"


class _FormatFields(msgspec.Struct):
    """The fields that distinguish the JSON formats."""

    op: str | None = None
    f: str | None = None
