"""The time of a call, and the ratio of two contenders."""

from statistics import median

from zraft import clock


def median_ms(call, seconds):
    """Return the median time of a call. At most 300 run, so that the table stays small."""
    times, ends_ms = [], clock.now_ms() + 1000 * seconds
    while not times or (len(times) < 300 and clock.now_ms() < ends_ms):
        began_ns = clock.now_ns()
        call()
        times.append((clock.now_ns() - began_ns) / 1e6)
    return median(times)


def ratio_of(ours, theirs):
    """Divide the times of each round, and return the median and the range as text."""
    ratios = [mine / other for mine, other in zip(ours, theirs, strict=True)]
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
