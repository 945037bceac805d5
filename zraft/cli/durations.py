"""Durations in flags and in output. The program uses ms.

A number without a unit is an error, because 10 could mean seconds or milliseconds.
"""

from zraft.errors import ControlError
from zraft.inputs import units
from zraft.inputs.units import format_ms as format_ms  # noqa: PLC0414  # commands take it from here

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
