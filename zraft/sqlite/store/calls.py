"""Counts the calls from SQLite to Python that have failed, so that nothing builds on them.

SQLite rolls back after an I/O error. But Ctrl-C, or a task's time limit, is no I/O error, and can
leave half a statement in its memory, which the next commit would store.

A signal's exception can strike before the first line of a function, where no `try` helps. So C code
counts the calls that begin, and Python counts those that end well.
"""

from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any

import apsw

from zraft.errors import ZraftError

_LruCache: Any = type(lru_cache(maxsize=0)(max))

_REFUSALS = (apsw.BusyError, apsw.LockedError, apsw.ReadOnlyError, apsw.CantOpenError)
"""These come before anything has changed, and SQLite expects them."""


class Calls:
    """The calls of one connection, which SQLite makes one at a time."""

    def __init__(self, explain: Callable[[ZraftError], apsw.Error]) -> None:
        self._explain = explain
        # It only counts its misses, and does so in C. Each read of a page asks for them, so `max`
        # stands in for the slow named tuple of `cache_info`, whose other numbers stay 0.
        self._begin = _LruCache(self._run, 0, False, max)
        self._ended = 0

    def counted(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return the function to give to SQLite. It also translates the client's errors."""
        return partial(self._begin, function)

    @property
    def failures(self) -> int:
        """How many calls have failed so far. Ask from within a call."""
        begun: int = self._begin.cache_info()
        return begun - 1 - self._ended

    def _run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        try:
            result = function(*arguments)
        except _REFUSALS:
            self._ended += 1
            raise
        except ZraftError as error:
            raise self._explain(error) from error
        self._ended += 1
        return result
