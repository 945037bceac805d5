"""Durations in flags and in output. The program uses ms.

A number without a unit is an error, because 10 could mean seconds or milliseconds.
"""

from __future__ import annotations

from zraft.errors import ControlError
from zraft.inputs import units

_LIMIT_MS = 100 * 86_400_000


def parse_duration_ms(text: str, flag: str) -> int:
    """Return the milliseconds that `text` means; ControlError names the flag and the rule."""
    try:
        total_ms = units.parse_duration_ms(text)
    except ValueError as error:
        number = text.strip()
        is_bare = number.replace(".", "", 1).isdecimal()
        raise ControlError(
            f'{flag}: "{text}" is not a duration',
            why=str(error),
            try_=f"{flag} {number}s   or   {flag} {number}ms" if is_bare else f"{flag} 10s",
        ) from None
    if total_ms > _LIMIT_MS:
        raise ControlError(f'{flag}: "{text}" is too long', why="the limit is 100 days")
    return total_ms


def format_ms(value_ms: float) -> str:
    """Return a duration for people: 142ms, 12.3s, 1m02s, 2h05m, 3d04h."""
    if value_ms < 1000:
        return f"{value_ms:.0f}ms"
    seconds = value_ms / 1000
    if seconds < 60:
        return f"{seconds:.1f}s"
    whole = int(seconds)
    if whole < 3600:
        return f"{whole // 60}m{whole % 60:02d}s"
    if whole < 86_400:
        return f"{whole // 3600}h{whole % 3600 // 60:02d}m"
    return f"{whole // 86_400}d{whole % 86_400 // 3600:02d}h"
