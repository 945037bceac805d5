"""The kinds of moves, and how many of each a run has left."""

from enum import IntEnum
from functools import cache


class Kind(IntEnum):
    """What a budget counts. A move spends one kind of input, and any of the last three."""

    ELECTIONS = 0
    WRITES = 1
    READS = 2
    HEARTBEATS = 3
    TIMEOUTS = 4  # any timer but those of elections and heartbeats; a peer-down hint
    RESTARTS = 5
    SNAPSHOTS = 6
    TRANSFERS = 7
    CHANGES = 8  # a voter is added or removed, or all but one are removed
    LEARNERS = 9  # one is added, promoted or removed, or a voter becomes one
    FETCHES = 10  # the entries that a member has asked its disk for arrive
    WITHHOLDS = 11  # a follower begins to withhold its acknowledgements, or ends that
    SILENCES = 12  # all answers to a leader grow old, and it sends a heartbeat
    LATE = 13  # a message that was sent earlier arrives, for the first time or again
    CUTS = 14  # the move's messages are lost after some hops
    CRASHES = 15  # in the move, a member crashes before a sync, and restarts
    BUSY = 16  # the member handles the move's input together with its next one


type Budget = tuple[int, ...]
"""A count for each `Kind`."""


@cache
def spend(budget: Budget, kinds: tuple[Kind, ...], moves_left: int) -> Budget | None:
    """Return what is left after a move; None if it cannot be paid.

    No count exceeds `moves_left`, so that budgets which allow the same runs are equal.
    """
    if not all(budget[kind] for kind in kinds):
        return None
    return tuple(min(budget[kind] - (kind in kinds), moves_left) for kind in Kind)


@cache
def covers(budget: Budget, other: Budget) -> bool:
    """Return whether `budget` allows all that `other` allows."""
    return all(mine >= theirs for mine, theirs in zip(budget, other, strict=True))
