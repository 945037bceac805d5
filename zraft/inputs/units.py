"""Sizes, durations, counts and percentages in their usual spellings.

    sizes        4096   64 MiB   64Mi   64M (all three 64 × 2²⁰)   64MB (64 × 10⁶)   1.5 GiB
    durations    150ms   2s   .5s   2min   1h 30m   1m30s   7 days
    counts       10000   10,000   10_000   10k   1.5M   1e6
    percentages  90   90%

Case and spaces before a unit do not matter. Ambiguous input is refused: `1,5`, `1.000`, and a
duration without a unit. Each function raises a ValueError that gives the reason, and the caller
adds which flag or setting it was.
"""

import re

_MAX_LENGTH = 200  # keeps the arithmetic cheap, whatever is passed
_NUMBER = r"(?:\d+(?:_\d+)*(?:\.\d*)?|\.\d+)"
_QUANTITY = re.compile(rf"([+-]?)({_NUMBER})(?:e\+?(\d\d?))?\s*([^\d\s.,]*)")
_GROUPED = re.compile(r"([+-]?[1-9]\d{0,2}(?:,\d{3})+)(\s*(?:b|bytes)?)")
_DURATION_PART = re.compile(rf"({_NUMBER})\s*([^\W\d_]+)\s*")

_NS_PER_MS = 1_000_000
_DURATIONS_NS = {
    name: size
    for names, size in (
        ("ns", 1),
        ("us µs μs usec", 1000),
        ("ms msec msecs millisecond milliseconds", _NS_PER_MS),
        ("s sec secs second seconds", 10**9),
        ("m min mins minute minutes", 60 * 10**9),
        ("h hr hrs hour hours", 3600 * 10**9),
        ("d day days", 86_400 * 10**9),
        ("w week weeks", 7 * 86_400 * 10**9),
    )
    for name in names.split()
}
_SIZES = {"": 1, "b": 1, "byte": 1, "bytes": 1} | {
    prefix + suffix: base**power
    for power, prefix in enumerate("kmgt", 1)
    for suffix, base in (("", 1024), ("i", 1024), ("ib", 1024), ("b", 1000))
}
_COUNTS = {"": 1, "k": 1000, "m": 1_000_000}
_PERCENTAGES = {"": 1, "%": 1}


def parse_size(text: str) -> int:
    """Return the bytes that `text` means, to the nearest byte."""
    return _quantity(text, _SIZES, "write a size such as 4096, 64 KiB or 1.5 GB", rounds=True)


def parse_count(text: str) -> int:
    """Return the whole number that `text` means; it may be negative."""
    return _quantity(text, _COUNTS, "write a whole number such as 500 or 10k")


def parse_percentage(text: str) -> int:
    """Return the whole percentage that `text` means."""
    return _quantity(text, _PERCENTAGES, "write a whole percentage such as 90 or 90%")


def parse_duration_ms(text: str) -> int:
    """Return the milliseconds that `text` means. A positive duration is at least 1 ms."""
    rule = "a duration is a number and a unit, such as 150ms, 2s, 5min or 1h 30m"
    words = _cleaned(text, rule)
    if re.fullmatch(_NUMBER, words):
        if _fraction(words)[0]:
            raise ValueError("it has no unit")
        return 0
    total_ns, position = 0, 0
    while part := _DURATION_PART.match(words, position):
        if part[2] not in _DURATIONS_NS:
            raise ValueError(rule)
        numerator, denominator = _fraction(part[1])
        total_ns -= -numerator * _DURATIONS_NS[part[2]] // denominator  # rounded up
        position = part.end()
    if position != len(words):
        raise ValueError(rule)
    return max(_nearest(total_ns, _NS_PER_MS), min(total_ns, 1))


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


def format_size(size_bytes: int) -> str:
    """Return a size in the largest binary unit that shows it exactly."""
    for power, unit in ((40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")):
        if size_bytes and size_bytes % (1 << power) == 0:
            return f"{size_bytes >> power} {unit}"
    return f"{size_bytes} bytes"


def rounded_size(size_bytes: int) -> str:
    """Return a size for a line of progress, such as "1,907 MiB"."""
    for power, unit in ((20, "MiB"), (10, "KiB")):
        if size_bytes >= 10 << power:
            return f"{size_bytes >> power:,} {unit}"
    return f"{size_bytes} bytes"


def _quantity(text: str, units: dict[str, int], rule: str, *, rounds: bool = False) -> int:
    words = _cleaned(text, rule)
    if grouped := _GROUPED.fullmatch(words):
        words = grouped[1].replace(",", "") + grouped[2]
    found = _QUANTITY.fullmatch(words)
    if found is None or found[4] not in units:
        raise ValueError(rule)
    sign, number, exponent, unit = found.groups()
    scale = units[unit] * 10 ** int(exponent or 0)
    if scale == 1 and re.fullmatch(r"[1-9]\d{0,2}\.\d{3}", number):
        raise ValueError(f"{number} could mean {number.replace('.', '')}; leave out the point")
    numerator, denominator = _fraction(number)
    if numerator * scale % denominator and not (rounds and scale > 1):
        raise ValueError(rule)
    value = _nearest(numerator * scale, denominator)
    return -value if sign == "-" else value


def _cleaned(text: str, rule: str) -> str:
    words = text.strip().lower()
    if not 0 < len(words) <= _MAX_LENGTH:
        raise ValueError(rule)
    return words


def _fraction(number: str) -> tuple[int, int]:
    """Return a decimal number as numerator and denominator: floats would lose digits."""
    whole, _, decimals = number.replace("_", "").partition(".")
    return int(whole + decimals), 10 ** len(decimals)


def _nearest(numerator: int, denominator: int) -> int:
    return (2 * numerator + denominator) // (2 * denominator)
