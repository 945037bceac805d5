"""The bounds of each search, and the two fixed sets of them.

The sets follow from the kinds of moves, not from known bugs. *Broad* profiles combine many kinds
for a few moves. Together they have all but fetches, withholds and silences. Each *deep* profile
combines one feature, which is a part of the core, with one fault scenario, and every combination is
there. *Mixed* ones combine two features. The window, withheld acknowledgements and the counting of
quorums have small profiles of their own. The numbers of moves are as high as the time allows.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from enum import IntEnum
from functools import cache
from typing import NamedTuple

from zraft.core.model import Settings

PLAIN = Settings(
    pre_vote=False,  # any member can then run for election at any time
    check_quorum=False,
    trailing_entries=0,  # so that a snapshot compacts the log
    trailing_bytes=0,
    held_bytes=0,
)
PRODUCTION = PLAIN._replace(pre_vote=True, check_quorum=True, thrifty=True, burst_commits=0)
SINGLE_ENTRIES = PLAIN._replace(max_batch_bytes=1, apply_batch_entries=1)
LEASES = PRODUCTION._replace(lease=True)
THRIFTY = PLAIN._replace(thrifty=True, burst_commits=0)
WINDOW = PLAIN._replace(window_bytes=0)  # only the last entry stays in memory once it is applied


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


class Profile(NamedTuple):
    """The bounds of one search: runs of up to `moves` moves after the first election."""

    name: str
    moves: int
    budget: Budget
    nodes: int = 3
    spares: int = 0  # how many of the nodes have no vote at first
    settings: Settings = PLAIN
    has_learners: bool = False  # the spares begin as learners, and not outside of the cluster

    @property
    def voters(self) -> range:
        """The members that vote at first."""
        return range(1, self.nodes - self.spares + 1)

    @property
    def learners(self) -> range:
        """The members that are learners at first."""
        return range(self.voters.stop, self.nodes + 1) if self.has_learners else range(0)

    @property
    def counts(self) -> dict[str, int]:
        """How often each kind may occur in a run, without those that may not."""
        return {kind.name.lower(): self.budget[kind] for kind in Kind if self.budget[kind]}

    @property
    def options(self) -> list[str]:
        """Whether it has learners, and how its settings differ from `PLAIN`, in words."""
        is_on = {
            "learners": self.has_learners,
            "pre-vote": self.settings.pre_vote,
            "leases": self.settings.lease,
            "thrifty": self.settings.thrifty,
            "single entries": self.settings.max_batch_bytes == 1,
            "window": self.settings.window_bytes is not None,
        }
        return [word for word in is_on if is_on[word]]

    def with_nodes(self, voters: int) -> Profile:
        """Return the same bounds for another number of voters."""
        return self._replace(nodes=voters + self.spares)


def budget(moves: int, **counts: int) -> Budget:
    """Return the budget with these counts, by the names of `Kind` in lower case."""
    by_kind = {Kind[name.upper()]: count for name, count in counts.items()}
    return tuple(min(by_kind.get(kind, 0), moves) for kind in Kind)


def _every_input(count: int) -> dict[str, int]:
    """Return this count for each input, except for those that have profiles of their own."""
    apart = Kind.FETCHES, Kind.WITHHOLDS, Kind.SILENCES
    inputs = (kind for kind in Kind if kind <= Kind.LATE and kind not in apart)
    return {kind.name.lower(): count for kind in inputs}


FEATURES: dict[str, tuple[Settings, dict[str, int]]] = {
    "log": (SINGLE_ENTRIES, {"writes": 2, "heartbeats": 1}),
    "reads": (PLAIN, {"reads": 2}),
    "snapshots": (PLAIN, {"writes": 2, "snapshots": 1}),
    "members": (PLAIN, {"changes": 1, "writes": 1}),
    "transfers": (PRODUCTION, {"transfers": 1, "writes": 1, "timeouts": 1}),
    "prevotes": (PRODUCTION, {"elections": 1, "timeouts": 1, "writes": 1}),
    "thrift": (THRIFTY, {"writes": 2, "reads": 1}),
}

SCENARIOS: dict[str, dict[str, int]] = {
    "leaders": {"elections": 2, "cuts": 2},
    "delays": {"elections": 1, "late": 2},
    "restarts": {"restarts": 1, "late": 2, "cuts": 1},
    "crashes": {"elections": 1, "late": 1, "crashes": 1, "busy": 1},
}

MOVES = {  # of the standard set, in the order of SCENARIOS
    "log": (4, 4, 4, 3),
    "reads": (3, 5, 5, 3),
    "snapshots": (4, 4, 6, 3),
    "members": (3, 3, 3, 3),
    "transfers": (3, 3, 4, 3),
    "prevotes": (3, 4, 3, 3),
    "thrift": (3, 3, 4, 3),
}


def _deep(more_moves: int) -> Iterator[Profile]:
    """Yield every feature under every scenario. Where the counts leave no room, add heartbeats."""
    for feature, (settings, counts) in FEATURES.items():
        for (scenario, others), usual in zip(SCENARIOS.items(), MOVES[feature], strict=True):
            moves, both = usual + more_moves, Counter(counts) + Counter(others)
            both["heartbeats"] += max(0, moves - sum(both[name] for name in _every_input(0)))
            yield Profile(f"{feature}-{scenario}", moves, budget(moves, **both), settings=settings)


def _mixed(first: str, second: str, moves: int) -> Profile:
    """Return two features in one term: each of their inputs once, a heartbeat, a late message."""
    settings, counts = FEATURES[second]
    both = dict.fromkeys([*FEATURES[first][1], *counts, "heartbeats", "late"], 1)
    return Profile(f"{first}-{second}", moves, budget(moves, **both), settings=settings)


def _window(name: str, moves: int, **counts: int) -> Profile:
    """Return a profile in which entries leave memory. Two writes let a follower lag behind that."""
    return Profile(f"window-{name}", moves, budget(moves, writes=2, **counts), settings=WINDOW)


def _withheld(name: str, moves: int, **counts: int) -> Profile:
    """Return a profile in which a follower withholds its acknowledgements."""
    return Profile(f"withheld-{name}", moves, budget(moves, **counts))


def _quorums(
    name: str, moves: int, voters: int, spares: int, settings: Settings, **counts: int
) -> Profile:
    """Return a profile with learners, in which it matters who counts towards a quorum."""
    bounds, nodes = budget(moves, **counts), voters + spares
    return Profile(f"quorums-{name}", moves, bounds, nodes, spares, settings, has_learners=True)


def _changing(name: str, settings: Settings, **counts: int) -> Profile:
    """Return a decision before, during or after a change. A cut stops that at any of its stages."""
    return _quorums(name, 2, 3, 1, settings, learners=1, cuts=1, **counts)


_PAIRS = budget(2, **_every_input(2), cuts=1)
_ONCE_EACH = _every_input(1) | {"timeouts": 0, "learners": 0}

STANDARD = (
    Profile("all-pairs", 2, budget(2, **_every_input(2), cuts=1, crashes=1, busy=1)),
    Profile("all-four", 2, _PAIRS, nodes=4, settings=PRODUCTION),
    Profile("all-joining", 2, _PAIRS, nodes=4, spares=1),
    Profile("all-triples", 3, budget(3, **_ONCE_EACH)),
    Profile("all-cuts", 3, budget(3, **_ONCE_EACH | {"transfers": 0, "changes": 0}, cuts=2)),
    *_deep(0),
    _mixed("reads", "snapshots", 5),
    _mixed("snapshots", "members", 4),
    # Only with four voters can the target of a transfer hold a change that is not committed.
    Profile("transfers-members", 3, budget(3, changes=1, transfers=1, timeouts=1), nodes=4),
    _window("snapshots", 5, snapshots=1, fetches=2),
    _window("leaders", 4, elections=1, fetches=1),
    _window("restarts", 4, elections=1, restarts=1, fetches=1),
    _window("delays", 5, fetches=2, late=2),
    _window("crashes", 4, elections=1, fetches=1, crashes=1, busy=1),
    _withheld("leaders", 4, withholds=1, writes=1, elections=1, heartbeats=1, cuts=1),
    _withheld("snapshots", 5, withholds=2, writes=2, snapshots=1, heartbeats=1),
    _withheld("reads", 4, withholds=1, writes=1, reads=1, elections=1),
    _quorums("learners", 2, 3, 2, PLAIN, reads=2, elections=1, writes=1, late=1, cuts=1),
    _changing("votes", PLAIN, elections=1),
    _changing("prevotes", PRODUCTION, elections=1),
    _changing("commits", THRIFTY, writes=1),
    _changing("reads", PLAIN, reads=1),
    _changing("leases", LEASES, silences=1, changes=1),  # the broad profiles have no leases
    _quorums("alone", 3, 1, 2, PRODUCTION, silences=1, learners=2),
)
"""What `zraft sim explore` and CI search."""

LONG = (
    Profile("all-triples", 3, budget(3, **_every_input(3))),
    Profile("all-five", 2, _PAIRS, nodes=5, settings=PRODUCTION),
    Profile("five-leaders", 3, budget(3, elections=2, writes=1, reads=1, late=1), nodes=5),
    Profile("five-joining", 3, budget(3, changes=2, elections=1), nodes=5, spares=2),
    Profile("all-cuts", 3, budget(3, **_every_input(1), cuts=2)),
    Profile("all-four", 3, budget(3, **_ONCE_EACH), nodes=4, settings=PRODUCTION),
    Profile("all-joining", 3, budget(3, **_every_input(1) | {"timeouts": 0}), nodes=4, spares=1),
    Profile("all-faults", 3, budget(3, **_every_input(1), cuts=1, crashes=1, busy=1)),
    Profile("all-quadruples", 4, budget(4, **_every_input(1) | {"learners": 0})),
    Profile("five-triples", 3, budget(3, **_ONCE_EACH), nodes=5),
    *_deep(1),
    _mixed("reads", "snapshots", 6),
    _mixed("snapshots", "members", 5),
    _mixed("reads", "members", 5),
    _mixed("reads", "transfers", 5),
    _window("snapshots", 6, snapshots=1, fetches=2, heartbeats=1, late=1),
    _window("leaders", 5, elections=2, fetches=1),
    _window("restarts", 5, elections=1, restarts=1, fetches=2),
)
"""What `zraft sim explore --long` searches: one more move, and five nodes."""


def named(profiles: Sequence[Profile], name: str) -> list[Profile]:
    """Return the profile with this name, or all that have this word in theirs."""
    return [one for one in profiles if name == one.name or name in one.name.split("-")]
