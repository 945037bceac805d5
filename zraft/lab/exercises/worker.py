"""The process that runs a learner's file. It reads a `Source`, then the arguments of each call.

It answers each line of JSON with an `Outcome`. If the learner's code takes too long, a timer's
signal prints the stack instead, and ends the process. No handler in Python is involved, so that
code cannot catch it, and it also works when the parent is gone.
"""

import ast
import contextlib
import faulthandler
import io
import os
import reprlib
import signal
import sys
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

import msgspec

from zraft.lab.exercises.arguments import RESULTS, Argument
from zraft.system.search_path import search_in

FILENAME = "<answer>"
CALL_CPU_S = 1  # a call needs microseconds
LOAD_CPU_S = 5  # the file may import a large library
WAIT_S = 20  # for code that sleeps
TIMER_SIGNALS = (signal.SIGPROF, signal.SIGALRM)
MAX_CHARACTERS = 2000  # of what is printed or raised


class Source(msgspec.Struct):
    """A learner's file, its function, and the name of that function's type in `RESULTS`."""

    path: str
    text: str
    function: str
    returns: str


class Outcome(msgspec.Struct):
    """What the learner's code returned, or else the kind of `error`: see `texts/words.toml`."""

    value: Any = None
    printed: str = ""
    error: str | None = None
    detail: str = ""
    line: int | None = None


def main() -> None:
    """Serve the parent until it closes the pipe."""
    requests, replies = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb")
    for descriptor in (0, 1, 2):  # the learner's code must not reach the pipes
        os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
    for number in TIMER_SIGNALS:
        signal.signal(number, signal.SIG_DFL)
        faulthandler.register(number, replies, all_threads=False, chain=True)

    runner = Runner(_set_timers)
    for line in requests:
        replies.write(runner.reply(line) + b"\n")
        replies.flush()


def _set_timers(cpu_s: int) -> None:
    signal.setitimer(signal.ITIMER_PROF, cpu_s)
    signal.alarm(WAIT_S if cpu_s else 0)


class Runner:
    """Loads a learner's file, and calls its function."""

    def __init__(self, limit: Callable[[int], object]) -> None:
        """`limit` gets the seconds that the learner's code may take from now on, and 0 after it."""
        self._limit = limit
        self._source: Source | None = None
        self._module = sys.modules["answer"] = ModuleType("answer")  # dataclasses look it up

    def reply(self, request: bytes) -> bytes:
        """Return the `Outcome` of a `Source`, and from then on of arguments. All are JSON."""
        source, module, limit = self._source, self._module, self._limit
        if source is None:
            source = self._source = msgspec.json.decode(request, type=Source)
            return msgspec.json.encode(_guarded(partial(_load, source, module), limit, LOAD_CPU_S))
        call = partial(_call, getattr(module, source.function), request, source.returns)
        first, second = _guarded(call, limit, CALL_CPU_S), _guarded(call, limit, CALL_CPU_S)
        if first.error is None and (second.error or first.value != second.value):
            first.error = "impure"
        return msgspec.json.encode(first)


def _load(source: Source, module: ModuleType) -> Outcome:
    module.__file__ = source.path
    search_in(str(Path(source.path).parent))
    if (line := _line_of_empty_function(source)) is not None:
        return Outcome(error="blank", line=line)
    try:
        code = compile(source.text, FILENAME, "exec", dont_inherit=True)
    except SyntaxError as error:
        return Outcome(error="syntax", detail=error.msg, line=error.lineno)
    exec(code, vars(module))
    return Outcome(error=None if callable(getattr(module, source.function, None)) else "missing")


def _line_of_empty_function(source: Source) -> int | None:
    """Return the line of the learner's function, if its body has nothing but placeholders."""
    for text in (source.text, f"{source.text}\n    pass"):  # a body of comments alone is invalid
        with contextlib.suppress(SyntaxError):
            definitions = [
                node
                for node in ast.parse(text).body
                if isinstance(node, ast.FunctionDef) and node.name == source.function
            ]
            is_empty = definitions and all(map(_is_placeholder, definitions[-1].body))
            return definitions[-1].lineno if is_empty else None
    return None


def _is_placeholder(statement: ast.stmt) -> bool:
    if isinstance(statement, ast.Expr):
        return isinstance(statement.value, ast.Constant)  # a docstring, or `...`
    return ast.unparse(statement) in ("pass", "return")


def _call(function: Callable[..., object], arguments: bytes, returns: str) -> Outcome:
    value = function(*msgspec.json.decode(arguments, type=list[Argument]))
    try:
        return Outcome(msgspec.convert(value, RESULTS[returns]))
    except msgspec.ValidationError:
        return Outcome(error="type", detail=_short(reprlib.repr(value)))


def _guarded(action: Callable[[], Outcome], limit: Callable[[int], object], cpu_s: int) -> Outcome:
    """Run the learner's code under a limit, and keep what it prints or raises."""
    printed = io.StringIO()
    limit(cpu_s)
    try:
        with contextlib.redirect_stdout(printed), contextlib.redirect_stderr(printed):
            outcome = action()
    except BaseException as error:  # noqa: BLE001
        frames = traceback.extract_tb(error.__traceback__)
        line = next((one.lineno for one in reversed(frames) if one.filename == FILENAME), None)
        detail = _short(traceback.format_exception_only(error)[-1].strip())
        outcome = Outcome(error="exception", detail=detail, line=line)
    limit(0)
    outcome.printed = _short(printed.getvalue())
    return outcome


def _short(text: str) -> str:
    return text[:MAX_CHARACTERS].encode(errors="replace").decode()


if __name__ == "__main__":
    main()
