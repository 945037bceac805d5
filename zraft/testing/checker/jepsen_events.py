"""Parsers for Jepsen events in EDN, JSON lines and log lines.

    {:process 0, :type :invoke, :f :cas, :value [1 4]}
    {"process": 0, "type": "invoke", "f": "cas", "value": [1, 4]}
    INFO  jepsen.util - 0   :invoke   :cas   [1 4]

Porcupine's test data uses the first and the last. `jepsen` gives the events their meaning.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import msgspec

from zraft.testing.checker.edn import MAX_DEPTH, EdnError, read_forms, spell
from zraft.testing.checker.history import LineError, check_text

Lines = Iterable[tuple[int, str]]
"""Lines with their numbers."""

TYPES = ("invoke", "ok", "fail", "info")
EXAMPLE = "{:process 0, :type :invoke, :f :write, :value 1}"
_LOG_EVENT = re.compile(r"(?<!\S)([0-9]{1,18}|:nemesis)[ \t]++:(invoke|ok|fail|info)(?!\S)\s*+(.*)")
_LOG_PREFIX = re.compile(r"jepsen\.(?:util|print|core)\b[ \t:-]*$")


class JepsenEvent(NamedTuple):
    """The invocation or the completion of an operation. `key` is None if it has no such field."""

    line: int
    process: Any
    type: str
    f: Any
    value: Any
    key: Any = None
    has_error: bool = False


def shown(value: Any) -> str:
    """Return a value as EDN, cut to fit into a message."""
    text = spell(value)
    return text if len(text) <= 60 else f"{text[:60]}…"


def edn_events(lines: Lines) -> Iterator[JepsenEvent]:
    """Yield the events in maps, which follow each other or are in one vector or list."""
    try:
        for number, form in read_forms(lines, unwrap=True):
            yield _event(number, form)
    except EdnError as error:
        raise LineError(error.line, "this is not EDN", str(error)) from None


def json_events(lines: Lines) -> Iterator[JepsenEvent]:
    """Yield the events in lines of JSON."""
    for number, text in lines:
        try:
            if text.strip():
                yield _event(number, _as_edn(msgspec.json.decode(text), MAX_DEPTH))
        except (msgspec.DecodeError, RecursionError) as error:
            raise LineError(number, "this is not an event in JSON", str(error)) from None


def log_events(lines: Lines) -> Iterator[JepsenEvent]:
    """Yield the events in jepsen.log or history.txt; a log has many other lines."""
    for number, text in lines:
        found = _LOG_EVENT.search(text)
        if found is None:
            continue
        prefix = text[: found.start()]
        if prefix.strip() and not _LOG_PREFIX.search(prefix[-100:]):
            continue  # another logger quotes an operation
        process, kind, rest = found.groups()
        if process == ":nemesis":
            yield JepsenEvent(number, "nemesis", kind, None, None)
            continue
        # Anything after the value is an error message.
        columns = re.split(r"\t+", rest.strip(), maxsplit=2)
        forms = (form for _, form in read_forms([(number, " ".join(columns[:2]))]))
        try:
            f, value = next(forms), next(forms)
        except (EdnError, StopIteration) as error:
            why = str(error) or "a line has a process, a type, a function and a value"
            raise LineError(number, "this is not an operation of Jepsen", why) from None
        if not text.isascii():
            check_text(number, spell((f, value)))
        has_error = len(columns) > 2 or _has_more(forms)
        yield JepsenEvent(number, int(process), kind, f, value, has_error=has_error)


def _has_more(forms: Iterator[Any]) -> bool:
    try:
        return any(True for _ in forms)
    except EdnError:
        return True


def _event(number: int, form: Any) -> JepsenEvent:
    if not isinstance(form, dict):
        why = f"it is {shown(form)}, and no map"
    elif missing := [name for name in ("process", "type", "f") if name not in form]:
        why = f"it has no :{missing[0]}"
    elif form["type"] not in TYPES:
        why = f"its :type is {shown(form['type'])}, and none of :{', :'.join(TYPES)}"
    else:
        process, kind, f = form["process"], form["type"], form["f"]
        has_error = form.get("error") is not None or "exception" in form
        return JepsenEvent(number, process, kind, f, form.get("value"), form.get("key"), has_error)
    raise LineError(number, "this is not an operation of Jepsen", why, f"a map like {EXAMPLE}")


def _as_edn(value: Any, depth: int) -> Any:
    if depth < 0:
        raise RecursionError(f"values are nested more than {MAX_DEPTH} deep")
    if isinstance(value, dict):
        return {key: _as_edn(item, depth - 1) for key, item in value.items()}
    return tuple(_as_edn(item, depth - 1) for item in value) if isinstance(value, list) else value
