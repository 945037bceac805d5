"""The stack and the processor time that a user's command or query may use."""

import signal
import sys
from collections.abc import Callable
from functools import cache, cached_property
from types import FrameType

from zraft import clock
from zraft.machine.interruptions import QueryTimeout, interrupter

OWN_FRAMES = 20
"""Added to the stack limit for zraft's frames between `with_full_stack` and the user's method."""

QUERY_FRAMES = 200
"""Added for all of zraft's frames above a query. Its result is not replicated, so this is ample."""

QUERY_LIMIT_S = 10.0

GRACE_S = 1.0
"""How long a query that is past its limit may take to reach a safe place, and to clean up."""

TICK_S = 0.01  # of processor time

_MAX_LIMIT = 2**31 - 1


def with_full_stack[T](function: Callable[..., T], *arguments: object) -> T:
    """Call a function with the whole recursion limit, however deep the caller is.

    A node reaches a command by several paths: when it commits, when it replays, in a recovery. If
    their frames counted, the same command could overflow on one path and succeed on another.
    """
    limit = sys.getrecursionlimit()
    try:
        raised = _depth() + OWN_FRAMES + limit
        sys.setrecursionlimit(raised if raised < _MAX_LIMIT else _MAX_LIMIT)  # `min` is slow
        return function(*arguments)
    finally:
        sys.setrecursionlimit(limit)


class BatchStack:
    """The stack for a batch of commands, which all begin at one depth. It measures that once."""

    def __init__(self) -> None:
        self._own_frames = 0

    @cached_property
    def nested(self) -> BatchStack:
        """The stack for those of the batch that begin deeper, in a durable machine's runner."""
        return BatchStack()

    def with_full_stack[T](self, function: Callable[..., T], *arguments: object) -> T:
        """Do what the function of that name does. Each call must come by the same path."""
        limit = sys.getrecursionlimit()
        try:
            if not self._own_frames:
                self._own_frames = _depth() + OWN_FRAMES
            raised = self._own_frames + limit
            sys.setrecursionlimit(raised if raised < _MAX_LIMIT else _MAX_LIMIT)
            return function(*arguments)
        finally:
            sys.setrecursionlimit(limit)


def with_ample_stack[T](function: Callable[..., T], *arguments: object) -> T:
    """Call a query with the whole recursion limit or more. This saves measuring the depth."""
    limit = sys.getrecursionlimit()
    try:
        sys.setrecursionlimit(min(QUERY_FRAMES + limit, _MAX_LIMIT))
        return function(*arguments)
    finally:
        sys.setrecursionlimit(limit)


def _depth() -> int:
    """Return the depth that Python compares with its limit.

    Counting frames would take longer. Only this refusal has the number:
    "cannot set the recursion limit to 1 at the recursion depth 3: the limit is too low".
    """
    try:
        sys.setrecursionlimit(1)
    except RecursionError as refusal:
        return _depth_in(refusal.args[0])
    raise AssertionError("Python accepted a recursion limit below the present depth")


@cache
def _depth_in(refusal: str) -> int:
    return int(refusal.partition(":")[0].rpartition(" ")[2])


class QueryTimer:
    """Interrupts a query that computes for too long. It is off until a process enables it.

    It first requests that, and after each `GRACE_S` strikes wherever the query is.
    """

    def __init__(self) -> None:
        self.has_expired = False
        """Whether the running query has exceeded the limit."""
        self.is_running = False
        """Whether the timer may raise now. An inner iteration suspends that."""
        self.on_tick: Callable[[FrameType | None], None] = lambda _frame: None
        """Called every `TICK_S` during a query, and during `tick`."""
        self._limit_s = 0.0
        self._due_ns = 0  # of the next request or strike

    @property
    def is_enabled(self) -> bool:
        """Whether this process has the timer. The simulator's has not."""
        return self._limit_s > 0

    @property
    def reason(self) -> str:
        """The text of the interruption."""
        return f"a query may use {self._limit_s:g} s of processor time"

    def enable(self, limit_s: float = QUERY_LIMIT_S) -> None:
        """Take over SIGVTALRM, which counts processor time; call this in the main thread."""
        signal.signal(signal.SIGVTALRM, self._interrupt)
        self._limit_s = limit_s

    def run[T](self, function: Callable[..., T], *arguments: object) -> T:
        """Call a function; QueryTimeout if it exceeds the limit."""
        if not self._limit_s:
            return function(*arguments)
        self._due_ns = clock.thread_time_ns() + int(self._limit_s * 1e9)
        self.is_running = True
        signal.setitimer(signal.ITIMER_VIRTUAL, TICK_S, TICK_S)
        try:
            return function(*arguments)
        finally:
            self.is_running = False
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
            if self.has_expired:
                self.has_expired = False
                interrupter.end()

    def tick(self, *, is_on: bool) -> None:
        """Start or stop the ticks for commands, which have no limit."""
        if self._limit_s:
            signal.setitimer(signal.ITIMER_VIRTUAL, TICK_S * is_on, TICK_S)

    def _interrupt(self, _number: int, frame: FrameType | None) -> None:
        try:
            self.on_tick(frame)
        except RecursionError:  # the call has used up its stack, so a later tick must do
            return
        if not self.is_running or (now_ns := clock.thread_time_ns()) < self._due_ns:
            return
        self._due_ns = now_ns + int(GRACE_S * 1e9)
        if self.has_expired:
            raise QueryTimeout(self.reason)
        self.has_expired = True
        interrupter.request(self.reason, frame)


query_timer = QueryTimer()
"""The timer of this process."""
