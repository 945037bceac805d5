"""Figure 16 of the paper, measured: how long is a cluster without a leader after a crash?

One trial, as in §9.3: the leader replicates an entry to all followers, and crashes at a random
moment of the next heartbeat interval, which is half of the shortest timeout. The time ends when
another node has won an election. `measure` works on the simulated and the real cluster.
"""

import bisect
import math
import random
from collections.abc import Callable, Generator

import msgspec

from zraft.lab.world import Settings, Setup, World

LIMIT_MS = 4_000
"""When a trial is given up. The paper waited longer than 10 s for timeouts without randomness."""

FIRST_MS = 2
"""Where the drawn time begins. It ends at `LIMIT_MS`, and is logarithmic."""

MARKS = {10: "10 ms", 100: "100 ms", 1_000: "1 s", LIMIT_MS: "4 s"}
BARS = " ▁▂▃▄▅▆▇█"
COLUMNS = 40


class Curve(msgspec.Struct, frozen=True, kw_only=True):
    """The trials of one range of timeouts. `times_ms` is sorted, and lacks those over the limit.

    `median_ms` and `worst_ms` are None if they exceed the limit, or if too few trials have run.
    """

    low_ms: int
    high_ms: int
    hint: bool
    trials: int
    times_ms: list[float]
    median_ms: float | None
    worst_ms: float | None


def measure(
    make_world: Callable[[Setup], World],
    low_ms: int,
    high_ms: int,
    *,
    hint: bool,
    trials: int,
    scale: int = 1,
) -> Generator[Curve]:
    """Crash leaders of five nodes whose election timeouts are from `low_ms` to `high_ms`.

    Yield the curve so far after each crash. The last one is complete.

    Args:
        make_world: makes a cluster.
        low_ms: the shortest timeout, without the scale.
        high_ms: the longest one.
        hint: whether nodes notice that a process is gone (this also enables pre-votes).
        trials: how many leaders to crash.
        scale: how much slower all times are in this world; the result is without it.
    """
    rng = random.Random(low_ms * 1000 + high_ms)
    heartbeat_ms = low_ms * scale // 2
    settings: Settings = {
        "timing.election_min_ms": low_ms * scale,
        "timing.election_max_ms": high_ms * scale,
        "timing.heartbeat_ms": heartbeat_ms,
        "timing.pre_vote": hint,
        "timing.disconnect_hint": hint,
    }
    times_ms: list[float] = []
    middle = trials // 2
    world: World | None = None
    try:
        for trial in range(trials):
            if world is None:
                world = make_world(Setup(settings=settings, seed=trial))
            took_ms = _crash(world, rng.uniform(0, heartbeat_ms), LIMIT_MS * scale)
            if took_ms is None:  # recovery may take very long: use a new cluster
                world.close()
                world = None
            else:
                bisect.insort(times_ms, round(took_ms / scale, 1))
            yield Curve(
                low_ms=low_ms,
                high_ms=high_ms,
                hint=hint,
                trials=trials,
                times_ms=times_ms.copy(),
                median_ms=times_ms[middle] if middle < len(times_ms) else None,
                worst_ms=times_ms[-1] if len(times_ms) == trials else None,
            )
    finally:
        if world is not None:
            world.close()


def _crash(world: World, after_ms: float, limit_ms: int) -> float | None:
    """Crash the leader; return the time to the next one, None if it is over the limit."""
    answer = world.put("trial", "yes", at=None, timeout_ms=limit_ms)
    leader = answer["served_by"]
    world.wait(after_ms)
    first = len(world.events)
    world.act("kill", [leader], None)
    began_ms, end_ms = None, world.now_ms + limit_ms
    while world.now_ms < end_ms:
        world.step()
        for event in world.events[first:]:
            if event["event"] == "process.exited" and event["name"] == leader:
                began_ms = event["t"]
            elif event["event"] == "election.won" and not event["pre_vote"] and began_ms:
                world.act("start", [leader], None)
                return float(event["t"] - began_ms)
        first = len(world.events)
    return None


def across(time_ms: float) -> float:
    """Return where a time is between `FIRST_MS` (0) and `LIMIT_MS` (1), on a logarithmic axis."""
    return math.log(max(time_ms, FIRST_MS) / FIRST_MS) / math.log(LIMIT_MS / FIRST_MS)


def outline(curve: Curve) -> list[tuple[float, float]]:
    """Return a point per finished election: its time (see `across`) and the cumulative share."""
    return [
        (across(time_ms), count / curve.trials) for count, time_ms in enumerate(curve.times_ms, 1)
    ]


def draw(curve: Curve) -> str:
    """Draw the cumulative share of finished elections, from 2 ms to 4 s, as one line of text."""
    times = [position for position, _ in outline(curve)]
    line = ""
    for column in range(1, COLUMNS + 1):
        over = bisect.bisect_right(times, column / COLUMNS)
        line += BARS[round(over / curve.trials * (len(BARS) - 1))]
    return line
