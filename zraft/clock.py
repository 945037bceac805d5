"""Clocks and sleeping. No other module reads a clock.

Raft's timers use CLOCK_BOOTTIME. It keeps running during suspend, so leases and election timers
have expired when a laptop resumes. Log lines carry CLOCK_MONOTONIC, which all processes of a host
share, so that they can be merged. Wall time is only for display.

A clock fault replaces the timers' clock and the wall clock of one node. What that node shares with
other processes of its host, such as the end of a fault, is on the `host_` clocks, which stay true.
"""

import time
from collections.abc import Callable
from types import BuiltinFunctionType, SimpleNamespace
from typing import Protocol


class _Source(Protocol):
    """The two functions of `time` that a clock fault replaces."""

    def clock_gettime_ns(self, clock_id: int, /) -> int: ...
    def time_ns(self) -> int: ...


_source: _Source = time
# On macOS, CLOCK_MONOTONIC_RAW counts from the boot, with sleep. Windows has none of these.
_CLOCKS = ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC_RAW", "CLOCK_MONOTONIC")
_BOOTTIME: int = next((getattr(time, name) for name in _CLOCKS if hasattr(time, name)), 0)


def now_ms() -> int:
    """Return the time of Raft's timers: CLOCK_BOOTTIME in whole milliseconds."""
    return _source.clock_gettime_ns(_BOOTTIME) // 1_000_000


def now_ns() -> int:
    """Return CLOCK_BOOTTIME in nanoseconds, to measure how long something took."""
    return _source.clock_gettime_ns(_BOOTTIME)


monotonic_ns = time.monotonic_ns
"""Return CLOCK_MONOTONIC in nanoseconds, by which lines of telemetry are merged.

It also ends time slices. That takes a reading after each applied entry, so it has no wrapper.
"""


def monotonic_ms() -> int:
    """Return CLOCK_MONOTONIC in whole milliseconds."""
    return time.monotonic_ns() // 1_000_000


def is_mocked() -> bool:
    """Return whether a test has replaced `time.monotonic`. That leaves `now_ms` true."""
    return type(time.monotonic) is not BuiltinFunctionType


def wall_time_ns() -> int:
    """Return the wall clock in nanoseconds since the epoch: for display, never for decisions."""
    return _source.time_ns()


def thread_time_ns() -> int:
    """Return this thread's processor time in nanoseconds."""
    return time.thread_time_ns()


def thread_usage() -> tuple[int, int]:
    """Return this thread's processor time in nanoseconds, and how often it has blocked."""
    import resource  # not at the top: the playground's Python lacks it

    who = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)  # macOS counts all threads
    return time.thread_time_ns(), resource.getrusage(who).ru_nvcsw


def boot_wall_ns() -> int:
    """Return the wall time of the last boot."""
    return wall_time_ns() - now_ns()


def pause(ms: float) -> None:
    """Sleep for `ms` milliseconds, between polls of a condition that has no notification."""
    time.sleep(ms / 1000)


def host_now_ns() -> int:
    """Return what `now_ns` would without clock faults."""
    return time.clock_gettime_ns(_BOOTTIME)


def host_now_ms() -> int:
    """Return what `now_ms` would without clock faults."""
    return host_now_ns() // 1_000_000


def host_wall_time_ns() -> int:
    """Return what `wall_time_ns` would without clock faults."""
    return time.time_ns()


def replace(*, loop_ns: Callable[[], int] | None, wall_ns: Callable[[], int] | None) -> None:
    """Read the timers' clock and the wall clock from these functions; None is the host's."""
    global _source  # noqa: PLW0603  # exchanging the source keeps a branch out of every reading
    if loop_ns is None and wall_ns is None:
        _source = time
    else:
        read_ns = loop_ns or host_now_ns
        _source = SimpleNamespace(
            clock_gettime_ns=lambda _clock_id: read_ns(), time_ns=wall_ns or host_wall_time_ns
        )
