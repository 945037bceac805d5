"""The speed of one core: simulator events per second, and a plain Python loop as a baseline.

Both use processor time, which other processes affect far less than wall time. A core that does half
as many additions in the plain loop also handles half as many events.
"""

import resource
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

SEEDS = (0, 1, 2, 3)
WORLD = "leases,sessions,snapshots,store"
TIME_S = 8.0
ADDITIONS = 2_000_000


class CpuRound(NamedTuple):
    """One round: simulated events and plain additions, each per second of one core."""

    events_per_s: float
    additions_per_s: float


def cpu_s() -> float:
    """Return the processor time of this process so far, in seconds."""
    used = resource.getrusage(resource.RUSAGE_SELF)
    return used.ru_utime + used.ru_stime


def children_cpu_s() -> float:
    """Return the processor time of all children that have ended, in seconds."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def threads_cpu_ns(pids: Iterable[int]) -> int:
    """Return the processor time of all threads so far, more exactly than in ticks of 10 ms."""
    files = [file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/schedstat")]
    return sum(int(file.read_text().split()[0]) for file in files)


def additions_per_s() -> float:
    """Return how many additions a plain loop does in a second of one core."""
    began_s, number = cpu_s(), 0
    for step in range(ADDITIONS):
        number += step & 3
    assert number
    return ADDITIONS / (cpu_s() - began_s)


def measure_round() -> CpuRound:
    """Run some seeds with every invariant on, and the plain loop before them.

    The first call in a process also pays for imports: make one that does not count.
    """
    from zraft.testing.sim.runner import run_seed  # helpers import this module, too

    plain = additions_per_s()
    began_s, events = cpu_s(), 0
    for seed in SEEDS:
        outcome = run_seed(seed, time_s=TIME_S, world=WORLD)
        assert not outcome.violations, outcome.violations
        events += outcome.events
    return CpuRound(events / (cpu_s() - began_s), plain)
