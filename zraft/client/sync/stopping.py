"""Watches that another thread, a greenlet or a signal handler may `close`.

A generator refuses that while it runs, and a watch runs whenever it waits. So the client's waits
for a change go through `wait_for_news`, where `close` can end them. Other requests cost nothing.
"""

from collections.abc import Callable, Generator, Iterator
from contextlib import suppress
from contextvars import ContextVar
from functools import wraps
from typing import Any, cast

from zraft.client.engine.timers import NEVER_MS
from zraft.errors import ZraftError
lazy from zraft.client.engine.pending import Inbox
lazy from zraft.client.net.driver import Caller, Driver


_advancing: ContextVar[_Watch[Any] | None] = ContextVar("zraft_watch", default=None)


class _Stopped(BaseException):
    """Unwinds the generators of a watch that was closed."""


class _Watch[Item](Generator[Item]):
    """A generator whose `close` also ends a `next` that is waiting."""

    def __init__(self, items: Generator[Item]) -> None:
        self.is_closed = False
        self.waiting: tuple[Driver, Inbox[Any]] | None = None
        self._items = items

    def __next__(self) -> Item:
        outer = _advancing.get()
        try:
            _advancing.set(_current() or self)  # a recipe's watch is made of watches of keys
            if not self.is_closed:
                return next(self._items)
        except _Stopped, ZraftError:
            if not self.is_closed:
                raise
        finally:
            _advancing.set(outer)
        self.close()
        raise StopIteration

    def send(self, value: None) -> Item:
        return next(self)

    def throw(self, *error: Any) -> Item:
        return self._items.throw(*error)

    def close(self) -> None:
        self.is_closed = True  # first: `wait_for_news` sets `waiting`, then reads this
        if (waiting := self.waiting) is not None:
            driver, inbox = waiting
            driver.interrupt(inbox)
        else:
            with suppress(ValueError):  # it is running, and ends before its next wait
                self._items.close()


def stoppable[**Arguments, Item](
    watch: Callable[Arguments, Iterator[Item]],
) -> Callable[Arguments, Generator[Item]]:
    """Make a function that returns a generator return a watch that any thread may `close`."""

    @wraps(watch)
    def begin(*args: Arguments.args, **kwargs: Arguments.kwargs) -> Generator[Item]:
        return _Watch(cast("Generator[Item]", watch(*args, **kwargs)))

    return begin


def _current() -> _Watch[Any] | None:
    """Return the watch that the caller works for. While that waits, it is a signal handler."""
    watch = _advancing.get()
    return None if watch is None or watch.waiting is not None else watch


def end_if_stopped() -> None:
    """Leave the current watch, if there is one and it was closed."""
    if (watch := _current()) is not None and watch.is_closed:
        raise _Stopped


def wait_for_news(driver: Driver, caller: Caller, inbox: Inbox[Any]) -> None:
    """Wait until the inbox is filled; leave the current watch if that is closed first."""
    if (watch := _current()) is None:
        driver.wait(caller, inbox, NEVER_MS)
        return
    try:
        watch.waiting = driver, inbox
        if not watch.is_closed:
            driver.wait(caller, inbox, NEVER_MS)
    finally:
        watch.waiting = None
    if watch.is_closed:
        raise _Stopped


class Stop:
    """The request that a worker stop, which ends its waits for a change."""

    def __init__(self, _client: object) -> None:
        self.is_requested = False
        self.is_forced = False
        """Whether the running jobs are to be released."""
        self._waits: set[_Watch[None]] = set()

    def request(self) -> None:
        """Ask for the stop, from any thread or from a signal handler."""
        self.is_requested = True  # first: `cut_short` adds its watch, then reads this
        for watch in self._waits.copy():
            watch.close()

    def cut_short(self, wait: Callable[[], None]) -> None:
        """Call a function that waits for a change, and leave it at the stop."""

        def steps() -> Generator[None]:
            wait()
            yield

        self._waits.add(watch := _Watch(steps()))
        try:
            if not self.is_requested:
                next(watch, None)
        finally:
            self._waits.remove(watch)
