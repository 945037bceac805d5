"""Clocks and sleeping. No other module reads a clock.

Raft's timers use CLOCK_BOOTTIME. It keeps running during suspend, so leases and election timers
have expired when a laptop resumes. Log lines carry CLOCK_MONOTONIC, which all processes of a host
share, so that they can be merged. Wall time is only for display.
"""

from __future__ import annotations

import time


def now_ms() -> int:
    """Return the time of Raft's timers: CLOCK_BOOTTIME in whole milliseconds."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000


def now_ns() -> int:
    """Return CLOCK_BOOTTIME in nanoseconds, to measure how long something took."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def monotonic_ns() -> int:
    """Return CLOCK_MONOTONIC in nanoseconds, by which lines of telemetry are merged."""
    return time.monotonic_ns()


def monotonic_ms() -> int:
    """Return CLOCK_MONOTONIC in whole milliseconds."""
    return time.monotonic_ns() // 1_000_000


def wall_time_ns() -> int:
    """Return the wall clock in nanoseconds since the epoch: for display, never for decisions."""
    return time.time_ns()


def boot_wall_ns() -> int:
    """Return the wall time of the last boot."""
    return wall_time_ns() - now_ns()


def pause(ms: float) -> None:
    """Sleep for `ms` milliseconds, between polls of a condition that has no notification."""
    time.sleep(ms / 1000)
