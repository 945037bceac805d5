"""Lets the threads that share one lock object use it one after the other, in order of arrival."""

import asyncio
import threading
from collections.abc import Callable
from typing import NamedTuple

from zraft.client.net.threads import Process, make_event


class _Entry(NamedTuple):
    thread: threading.Thread
    task: object
    is_first: threading.Event | None  # None: it did not have to wait


def _current_task() -> object:
    try:
        return asyncio.current_task()
    except RuntimeError:  # no loop is running
        return None


class Turnstile:
    """A queue of threads whose first may pass. Any thread may end its turn; a fork starts empty."""

    def __init__(self) -> None:
        self._queue: list[_Entry] = []
        self._process = Process.current

    @property
    def is_taken(self) -> bool:
        """Whether a thread of this process has its turn."""
        return bool(self._queue) and self._process is Process.current

    def is_taken_by_caller(self) -> bool:
        """Return whether the current thread, and in it the current task, has its turn."""
        caller = threading.current_thread(), _current_task()
        return self.is_taken and any((one.thread, one.task) == caller for one in self._queue[:1])

    def has_this_thread(self) -> bool:
        """Return whether the current thread has its turn, or waits for it."""
        thread = threading.current_thread()
        return self.is_taken and any(entry.thread is thread for entry in [*self._queue])

    def enter(self, left_s: Callable[[], float]) -> bool:
        """Wait for this thread's turn, for at most `left_s()`; return whether it has come."""
        entry, is_first = None, False
        try:
            with Process.lock:
                if self._process is not Process.current:
                    self._queue, self._process = [], Process.current
                event = make_event() if self._queue else None
                entry = _Entry(threading.current_thread(), _current_task(), event)
                self._queue.append(entry)
            is_first = entry.is_first is None or entry.is_first.wait(left_s())
            return is_first
        finally:
            if not is_first:
                self._remove(entry)

    def leave(self) -> None:
        """End the current turn, if there is one."""
        with Process.lock:
            if self.is_taken:
                self._remove(self._queue[0])

    def _remove(self, entry: _Entry | None) -> None:
        with Process.lock:
            self._queue = [*(other for other in self._queue if other is not entry)]  # see `Mutex`
            if self._queue and self._queue[0].is_first is not None:
                self._queue[0].is_first.set()
