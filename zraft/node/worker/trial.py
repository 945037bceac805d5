"""Interrupts a query in the node once it has taken 50 ms or 16 MiB, so that the worker can run it.

A timer ticks while the query runs, so a short query pays nothing for each row. The timer follows
the wall clock, because a query that waits for the disk holds up the node too. Ticks that come while
the process is not scheduled count as one, so a busy host does not make short queries look long.
But so do those during one call into C. That is why each tick also looks at the processor time, and
at the wall clock if the query has blocked.

The interruption waits for a safe place (`zraft.machine.interruptions`). A method that keeps finding
none in time, as inside a library, gets no further trials until it has not been slow for a while.

A process has only one such timer. If the user's code uses it or its signal, trials end, and queries
run uninterrupted from then on.

A query may be filling a cache in a global variable, and its next run would take the half for the
whole. So a query that changes a variable between two of its ticks runs to its end.
"""

from _signal import getsignal  # type: ignore[import-not-found]  # that of `signal` is far slower
from collections.abc import Callable
from contextlib import suppress
from signal import ITIMER_REAL, SIGALRM, setitimer, signal
from types import FrameType
from typing import NamedTuple

from msgspec import MsgspecError

from zraft import clock
from zraft.machine.apply import LONG_QUERY
from zraft.machine.base import CommandError, Ctx
from zraft.machine.database.file_pins import RunQuery
from zraft.machine.interruptions import interrupter
from zraft.machine.objects.calls import decode_call
from zraft.system.memory import resident_bytes

TICK_S = 0.005
MAX_TICKS = 10
LOOK_TICK = 2  # of the first look at the variables, once the code is known to change them
MAX_NS = 50_000_000
MAX_GROWTH_BYTES = 16 << 20  # counted from the first tick
MAX_INTERRUPTS = 20  # a query that tries again after each one would otherwise never end
OVERRUN_FACTOR = 3  # a trial that takes so many times its limit has *overrun*
MAX_OVERRUNS = 2  # a single one may have loaded something for all later calls
MEMORY_NS = 600 * 10**9
"""For how long a method's overruns count after its last slow call. A short call proves nothing."""

_EVENTS_DIRECTORY = "/zraft/events/"


class _Reading(NamedTuple):
    wall_ns: int
    blocks: int
    size_bytes: int


class Trial:
    """Owns SIGALRM, unless the user's code does. There is one per process, in the main thread."""

    def __init__(
        self,
        on_signal_taken: Callable[[], None] = lambda: None,
        find_change: Callable[[], bool] = lambda: False,
    ) -> None:
        """`find_change` returns whether a variable of the user's has changed since it last ran."""
        self._on_signal_taken = on_signal_taken
        self._find_change = find_change
        self._expects_changes = False
        self._has_looked = False  # during this query
        self._handler = self._on_tick  # each lookup of a method would give another object
        self._has_timer = True
        self._is_running = False
        self._overruns: dict[str, tuple[int, int]] = {}  # by method: how many, and until when
        self._earlier_interrupts = 0
        self._ticks = 0  # of this query
        self._began_cpu_ns = 0
        self._counted_from = (0, 0)  # the ticks and the processor time at the last `_count_anew`
        self._first = _Reading(0, 0, 0)  # of the first tick after that
        self._is_over = False  # whether this query runs to its end
        if not callable(getsignal(SIGALRM)):
            signal(SIGALRM, self._handler)

    def run(self, query: RunQuery, ctx: Ctx, call: bytes) -> bytes:
        """Return a query's result, or raise `CommandError(LONG_QUERY)`."""
        if not self._has_timer or getsignal(SIGALRM) is not self._handler:
            self._on_signal_taken()
            return query(ctx, call)
        if self._overruns and self._overruns_of(_method_of(call)) >= MAX_OVERRUNS:
            raise CommandError(LONG_QUERY)
        self._has_looked = self._is_over = False
        self._earlier_interrupts = interrupter.count
        self._ticks = 0
        self._began_cpu_ns = clock.thread_time_ns()
        self._counted_from = 0, self._began_cpu_ns
        try:
            self._is_running = True
            setitimer(ITIMER_REAL, TICK_S, TICK_S)
            return query(ctx, call)
        finally:
            self._is_running = False  # first: Python runs no handler before this statement
            _, interval_s = setitimer(ITIMER_REAL, 0)
            self._has_timer = interval_s > 0  # a call of `alarm` has cleared the interval otherwise
            if self._ticks:
                self._end(call)

    def record_run(self, call: bytes, elapsed_ns: int) -> None:
        """Keep a method's overruns for longer if its run in the worker was slow."""
        method = _method_of(call)
        if elapsed_ns >= MAX_NS and (count := self._overruns_of(method)):
            self._overruns[method] = count, clock.monotonic_ns() + MEMORY_NS

    def _overruns_of(self, method: str) -> int:
        count, until_ns = self._overruns.get(method, (0, 0))
        if count and clock.monotonic_ns() >= until_ns:
            del self._overruns[method]
            return 0
        return count

    @property
    def _interrupts(self) -> int:
        return interrupter.count - self._earlier_interrupts

    def _end(self, call: bytes) -> None:
        interrupter.end()
        method = _method_of(call)
        cpu_ns = clock.thread_time_ns() - self._began_cpu_ns
        if method and max(self._ticks / MAX_TICKS, cpu_ns / MAX_NS) >= OVERRUN_FACTOR:
            # After a change of variables there is no worker, and a next run gets inner iterations.
            count = MAX_OVERRUNS if self._is_over else self._overruns_of(method) + 1
            self._overruns[method] = count, clock.monotonic_ns() + MEMORY_NS
        if self._interrupts:  # also if the query has caught the interruption, and returned
            raise CommandError(LONG_QUERY)

    def _on_tick(self, _number: int, frame: FrameType | None) -> None:
        if not self._is_running:
            return
        self._is_running = False  # the next tick may come while this one is handled
        try:
            self._ticks += 1
            if interrupter.reason or (not self._is_over and self._is_due(frame)):
                self._count_anew()  # the query's cleanup gets as long again
                interrupter.request(LONG_QUERY, frame)
        finally:
            self._is_running = True

    def _is_due(self, frame: FrameType | None) -> bool:
        """Return whether to interrupt the query."""
        is_long = self._is_long()
        if self._interrupts:
            return is_long and self._interrupts < MAX_INTERRUPTS
        wants_look = is_long or (self._expects_changes and self._ticks == LOOK_TICK)
        if not (wants_look and _may_look(frame)):
            return False
        has_changed = self._find_change()
        self._is_over = has_changed and self._has_looked  # the change is this query's own
        self._has_looked = True
        self._expects_changes |= has_changed
        if has_changed and is_long:
            self._count_anew()  # only a second look can tell which call made the change
        return is_long and not has_changed

    def _count_anew(self) -> None:
        self._counted_from = self._ticks, clock.thread_time_ns()

    def _is_long(self) -> bool:
        """Return whether the query has exceeded a limit."""
        cpu_ns, blocks = clock.thread_usage()
        now = _Reading(clock.monotonic_ns(), blocks, resident_bytes())
        earlier_ticks, earlier_cpu_ns = self._counted_from
        if self._ticks == earlier_ticks + 1:
            self._first = now
        first = self._first
        return (
            self._ticks - earlier_ticks >= MAX_TICKS
            or cpu_ns - earlier_cpu_ns >= MAX_NS
            or (now.blocks > first.blocks and now.wall_ns - first.wall_ns >= MAX_NS)
            or now.size_bytes - first.size_bytes > MAX_GROWTH_BYTES
        )


def _method_of(call: bytes) -> str:
    """Return the name of the called method; "" for `zraft sql`, and for a malformed call."""
    with suppress(CommandError, MsgspecError, UnicodeDecodeError, RecursionError):
        return decode_call(call).name
    return ""


def _may_look(frame: FrameType | None) -> bool:
    """An import changes variables, and a look may write to the node's log."""
    while frame is not None:
        file = frame.f_code.co_filename
        if file.startswith("<frozen importlib") or _EVENTS_DIRECTORY in file:
            return False
        frame = frame.f_back
    return True
