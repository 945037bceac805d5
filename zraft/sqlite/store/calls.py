"""Counts the calls from SQLite to Python that have failed, so that nothing builds on them.

SQLite rolls back after an I/O error. But Ctrl-C, or a task's time limit, is no I/O error, and can
leave half a statement in its memory, which the next commit would store.

A signal's exception can strike before the first line of a function, where no `try` helps. So C code
counts the calls that begin, and Python counts those that end well. That must be the last step of
the outermost function: with a hook for frames, as of `-X perf`, a signal can strike after any call.
"""

import operator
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
        # It only counts its misses, and does so in C. A writer asks for them at each page, so `max`
        # stands in for the slow named tuple of `cache_info`, whose other numbers stay 0.
        self._begin = _LruCache(operator.call, 0, False, max)
        self.ended = 0

    def counted(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return the function to give to SQLite. It also translates the client's errors."""
        return partial(self._begin, self.run, function)

    def begun(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Do the same for a function that ends its call itself, by adding 1 to `ended`."""
        return partial(self._begin, function)

    @property
    def failures(self) -> int:
        """How many calls have failed so far. Ask from within a call."""
        begun: int = self._begin.cache_info()
        return begun - 1 - self.ended

    def run[Result](
        self, function: Callable[..., Result], *arguments: Any, ends: bool = True
    ) -> Result:
        """Do the work of a call that has begun. Without `ends`, the caller counts a success."""
        try:
            result = function(*arguments)
        except _REFUSALS:
            self.ended += 1
            raise
        except ZraftError as error:
            raise self._explain(error) from error
        if ends:
            self.ended += 1
        return result
