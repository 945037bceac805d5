"""Interrupts a query only where its code expects an exception (ADR 42).

A signal's handler runs between any two instructions, such as after a library has taken a lock and
before its `try`. An exception there would leave that lock held, in the process that also runs the
commands. So a timer only *requests* the interruption, which then strikes at the next of these:

- a call of `self.db`, a row that it returns, or SQLite's progress handler;
- in the user's own code, the head of a loop, or the start of a recursive function or a lambda;
- a function in C that the user's own code has called, and that waits, such as `time.sleep`.

The last two never count during a clean-up, an import or a finalizer. Python's tracing finds them.
It is switched on by the request, so a short query pays nothing.
"""

import gc
import sys
import weakref
from collections.abc import Collection, Iterator
from contextlib import suppress
from types import FrameType
from typing import Any, NamedTuple, NoReturn

from zraft.machine.own_modules import is_own_module, namespace_of, own_modules

# Libraries call the last three in the middle of an update of their own.
_UNINTERRUPTED = frozenset({"__enter__", "__exit__", "__del__", "__hash__", "__eq__", "__lt__"})
_FINALIZE = weakref.finalize.__call__.__code__
_CO_GENERATORS = 0x2A0  # also coroutines. Their "call" may be a resumption, inside a `with`


class QueryTimeout(BaseException):
    """Interrupts a query. It is not an `Exception`, so the query's own handlers do not catch it."""


class _Lines(NamedTuple):
    """Of one file of the user's."""

    heads: set[int]  # of loops
    loops: set[int]
    clean_ups: set[int]


class Interrupter:
    """Delivers a requested interruption to the main thread."""

    def __init__(self) -> None:
        self.reason = ""
        """That of the interruption which is due, or ""."""
        self.count = 0
        """How many have struck."""
        self._packages: set[str] = set()
        self._sources: dict[str, str] = {}  # by file
        self._own_files: dict[str, bool] = {}
        self._lines: dict[str, _Lines] = {}
        self._has_traced = False
        self._earlier_trace: Any = None
        self._last_seen: tuple[int, int] | None = None  # a frame, and its instruction

    def load_sources(self, class_modules: Collection[str]) -> None:
        """Read the user's code now, because an installation may change its files at any time."""
        self._packages = {name.partition(".")[0] for name in class_modules}
        for namespace in map(namespace_of, own_modules(class_modules).values()):
            self._sources[namespace["__file__"]] = _source_of(namespace)

    def request(self, reason: str, frame: FrameType | None) -> None:
        """Call this from a signal's handler, and again at each signal until it has struck."""
        if not self._has_traced:
            self._has_traced = True
            self._earlier_trace = sys.gettrace()  # a debugger's, or that of coverage.py
        self.reason = self.reason or reason
        own = [*filter(self._is_own, _stack(frame))]
        for running in own:
            running.f_trace = self._on_line
        if frame is None or frame not in own:
            # Tracing makes a library several times slower, which pays only if a loop will follow.
            is_in_loop = any(one.f_lineno in self._lines_of(one).loops for one in own)
            sys.settrace(self._on_call if is_in_loop else None)
            return
        sys.settrace(self._on_call)
        is_waiting = self._last_seen == (id(frame), frame.f_lasti)
        self._last_seen = id(frame), frame.f_lasti
        # `acquire` may have just succeeded, and its `try` has not begun yet.
        if is_waiting and "acquire" not in frame.f_code.co_names and self._may_strike(frame):
            self.strike()

    def strike(self) -> NoReturn:
        """Raise the interruption that is due."""
        reason, self.reason = self.reason, ""
        self.count += 1
        self._last_seen = None
        sys.settrace(None)
        raise QueryTimeout(reason)

    def end(self) -> None:
        """Call this after a query. It withdraws the request, if that has not struck."""
        self.reason = ""
        self._last_seen = None
        if self._has_traced:  # not in `strike`: Python ends all tracing if a trace function raises
            self._has_traced = False
            sys.settrace(self._earlier_trace)

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> Any:
        if not (self.reason and self._is_own(frame)):
            return None
        self._last_seen = None
        code, caller = frame.f_code, frame.f_back
        if caller is not None and self._is_own(caller) and not code.co_flags & _CO_GENERATORS:
            repeats = code.co_name == "<lambda>" or any(f.f_code is code for f in _stack(caller))
            if repeats and self._may_strike(frame):
                self.strike()
        return self._on_line

    def _on_line(self, frame: FrameType, event: str, _argument: object) -> Any:
        self._last_seen = None
        is_at_loop = event == "line" and frame.f_lineno in self._lines_of(frame).heads
        if self.reason and is_at_loop and self._may_strike(frame):
            self.strike()
        return self._on_line

    def _may_strike(self, frame: FrameType) -> bool:
        """A half-imported library could fail later commands, and a finalizer may be the node's."""
        callbacks = [getattr(callback, "__code__", None) for callback in gc.callbacks]
        for running in _stack(frame):
            code = running.f_code
            if code.co_name in _UNINTERRUPTED or code is _FINALIZE or code in callbacks:
                return False
            if code.co_filename.startswith("<frozen importlib"):
                return False
            if self._is_own(running) and running.f_lineno in self._lines_of(running).clean_ups:
                return False
        return True

    def _is_own(self, frame: FrameType) -> bool:
        file = frame.f_code.co_filename
        if file not in self._own_files:  # a library that is being traced comes here for each call
            variables = frame.f_globals
            is_module = file == variables.get("__file__")  # else it is generated, as by a dataclass
            name = str(variables.get("__name__"))
            self._own_files[file] = is_module and is_own_module(name, file, self._packages)
        return self._own_files[file]

    def _lines_of(self, frame: FrameType) -> _Lines:
        file = frame.f_code.co_filename
        if file not in self._lines:
            self._lines[file] = _find_lines(self._sources.get(file) or _source_of(frame.f_globals))
        return self._lines[file]


def _stack(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _source_of(variables: dict[str, Any]) -> str:
    """Return the source of the module with these variables; "" if it has none."""
    import linecache

    # A module that was made by hand has no loader to ask, and Python would warn of that.
    with_loader = variables if variables.get("__spec__") else None
    return "".join(linecache.getlines(variables["__file__"], with_loader))


def _find_lines(source: str) -> _Lines:
    import ast
    import warnings

    def lines(first: Any, last: Any) -> range:
        return range(first.lineno, last.end_lineno + 1)

    found = heads, loops, clean_ups = _Lines(set(), set(), set())
    with (
        suppress(SyntaxError, ValueError, RecursionError),
        warnings.catch_warnings(action="ignore"),
    ):
        for node in ast.walk(ast.parse(source)):
            match node:
                case ast.For() | ast.While():
                    heads.add(node.lineno)
                    loops.update(lines(node, node))
                case ast.ListComp() | ast.SetComp() | ast.DictComp() | ast.GeneratorExp():
                    heads.update(lines(node, node))
                    loops.update(lines(node, node))
                case ast.Try(finalbody=[*body]) | ast.TryStar(finalbody=[*body]) if body:
                    clean_ups.update(lines(body[0], body[-1]))
                case ast.ExceptHandler(body=[*_, ast.Raise(exc=None)]):
                    clean_ups.update(lines(node, node))
                case ast.With(items=items):  # Python returns to these lines to call `__exit__`
                    clean_ups.update(lines(node, items[-1].context_expr))
                case _:
                    pass
    return found


interrupter = Interrupter()
"""The interrupter of this process."""
