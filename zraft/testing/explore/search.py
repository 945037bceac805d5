"""Breadth-first search of one profile, so that the first violation has the fewest moves.

A state is a world, the budget that is left, and the messages that were sent on the way there, each
of which may still arrive late. They are a set of bits. While at most one more message may be late,
the sets of all ways to the same world are merged: each message has a way of its own.
"""

from collections.abc import Iterator
from functools import cache
from typing import NamedTuple

from zraft.testing.explore.inputs import elections
from zraft.testing.explore.members import Input, Members
from zraft.testing.explore.moves import Moves, Options, Result, Trail, Violation, World, part_in
from zraft.testing.explore.profiles import Budget, Kind, Profile, covers, spend

type Way = tuple[Budget, int]
"""How a world was reached: the budget that is left, and the messages that were sent, as bits."""

type Level = dict[World, list[Way]]


class Finding(NamedTuple):
    """A violation, and the moves that lead to it. The first one is the first election."""

    text: str
    trails: list[Trail]


class Search:
    """The search of one profile. Call `deepen` once for each move, or until there is a finding."""

    def __init__(self, profile: Profile) -> None:
        self.profile = profile
        self.members = Members(profile)
        self.depth = 0
        """All runs with up to so many moves after the first election were checked."""
        self.states = 0
        """How many states had all their moves checked."""
        self.finding: Finding | None = None
        self._moves = Moves(self.members)
        self._levels: list[Level] = []
        self._election: Trail = None
        self._elect()

    @property
    def width(self) -> int:
        """How many worlds the next call of `deepen` starts from."""
        return len(self._levels[-1])

    @property
    def worlds(self) -> set[World]:
        """The worlds that were reached, apart from those after a run's last move."""
        return {world for level in self._levels for world in level}

    def _elect(self) -> None:
        """Let member 1 win the first election, with every message delivered."""
        (commands,) = elections(1, self.profile.settings)
        number = self.members.number(Input(1, commands))
        try:
            world, _, self._election = self._moves.results(self._moves.empty, number, Options())[0]
        except Violation as violation:
            self.finding = Finding(str(violation), [violation.trail])
            return
        self._levels.append({world: [(self.profile.budget, _sent(self._election))]})

    def deepen(self) -> Iterator[None]:
        """Check all runs with one more move. Yields after each world, for the caller's limits."""
        left = self.profile.moves - self.depth - 1
        following: Level = {}
        for world, ways in self._levels[-1].items():
            options = _options(ways, left)
            for kind, number, able in self._inputs(world, ways):
                try:
                    results = self._moves.results(world, number, options[kind])
                except Violation as violation:
                    self.finding = self._trace_back(world, kind, number, able, violation)
                    return
                if not left:
                    continue
                if not self.depth:
                    results = [one for one in results if self._is_first_of_its_kind(one[2])]
                for after, way, _, _ in _edges(results, kind, able, left):
                    _add(following.setdefault(after, []), way)
            self.states += len(ways)
            yield
        self._drop_known(following)
        self._levels.append(following)
        self.depth += 1

    def _is_first_of_its_kind(self, trail: Trail) -> bool:
        """Return whether to go on after a first move: not if another only swaps its followers."""
        for equals in self.profile.voters[1:], self.profile.learners:
            parts = [part_in(trail, member, self.members) for member in equals]
            if parts != sorted(parts, reverse=True):
                return False
        return True

    def _inputs(self, world: World, ways: list[Way]) -> Iterator[tuple[Kind, int, list[Way]]]:
        """Yield each input that can come next, and the ways that allow it."""
        members = self.members
        able = [[way for way in ways if way[0][kind]] for kind in _INPUTS]
        top_term = max(members.view_of(state).term for state in world[1:])
        for state in world[1:]:
            for kind, number in members.offers(state, top_term):
                if able[kind]:
                    yield kind, number, able[kind]
        late, messages = able[Kind.LATE], 0
        for _, sent in late:
            messages |= sent
        for state in world[1:] if messages else ():
            messages &= ~members.ignored[state]
        for number in _bits(messages):
            yield Kind.LATE, number, [way for way in late if way[1] >> number & 1]

    def _drop_known(self, level: Level) -> None:
        """Drop the ways that allow nothing new, because a shorter one led to the same world."""
        for earlier in self._levels:
            for world in earlier.keys() & level.keys():
                ways = [way for way in level[world] if not _is_covered(way, earlier[world])]
                if ways:
                    level[world] = ways
                else:
                    del level[world]

    def _trace_back(
        self, world: World, kind: Kind, number: int, able: list[Way], violation: Violation
    ) -> Finding:
        """Find the moves that lead to a violation, from the last to the first."""
        trails = [violation.trail]
        needed = 1 << number if kind is Kind.LATE else 0  # messages that an earlier move must send
        budgets = {budget for budget, _ in able}
        for depth in reversed(range(self.depth)):
            world, budget, needed, trail = self._step_back(depth, world, budgets, needed)
            budgets = {budget}
            trails.append(trail)
        return Finding(str(violation), [self._election, *reversed(trails)])

    def _step_back(
        self, depth: int, target: World, budgets: set[Budget], needed: int
    ) -> tuple[World, Budget, int, Trail]:
        left = self.profile.moves - depth - 1
        for world, ways in self._levels[depth].items():
            options = _options(ways, left)
            for kind, number, able in self._inputs(world, ways):
                results = self._moves.results(world, number, options[kind])
                results = [result for result in results if result[0] == target]
                for _, way, before, trail in _edges(results, kind, able, left):
                    if way[0] in budgets and not needed & ~way[1]:
                        needed &= ~_sent(trail)
                        needed |= 1 << number if kind is Kind.LATE else 0
                        return world, before[0], needed, trail
        raise AssertionError("no move leads to a state that the search has reached")


_INPUTS = tuple(kind for kind in Kind if kind <= Kind.LATE)


def _options(ways: list[Way], left: int) -> list[Options]:
    """Return, for each kind of input, what its moves can pay for."""
    return _options_of(frozenset(budget for budget, _ in ways), left > 0)


@cache
def _options_of(budgets: frozenset[Budget], goes_on: bool) -> list[Options]:
    def allows(kind: Kind, extra: Kind) -> bool:
        return any(budget[kind] and budget[extra] for budget in budgets)

    return [
        Options(
            cuts=goes_on and allows(kind, Kind.CUTS),  # every hop is checked anyway
            crashes=allows(kind, Kind.CRASHES),
            busy=goes_on and allows(kind, Kind.BUSY),
        )
        for kind in _INPUTS
    ]


def _edges(
    results: list[Result], kind: Kind, able: list[Way], left: int
) -> Iterator[tuple[World, Way, Way, Trail]]:
    """Yield each world that moves lead to, the way there, the way before, and the move."""
    is_late_possible = any(budget[Kind.LATE] > (kind is Kind.LATE) for budget, _ in able)
    for world, spent, trail in results:
        sent = _sent(trail) if is_late_possible else 0
        for before in able:
            budget = spend(before[0], (kind, *spent), left)
            if budget is not None:
                yield world, (budget, before[1] | sent if budget[Kind.LATE] else 0), before, trail


def _add(ways: list[Way], new: Way) -> None:
    """Add a way to those of a world, unless another one allows as much."""
    budget, sent = new
    if budget[Kind.LATE] <= 1:
        for position, (other, known) in enumerate(ways):
            if other == budget:
                ways[position] = budget, known | sent
                return
    if not _is_covered(new, ways):
        ways[:] = [*(way for way in ways if not _is_covered(way, [new])), new]


def _is_covered(way: Way, others: list[Way]) -> bool:
    budget, sent = way
    return any(covers(other, budget) and known | sent == known for other, known in others)


def _sent(trail: Trail) -> int:
    """Return the messages of a move, as bits."""
    messages = 0
    while trail is not None:
        trail, _, _, sent = trail
        for number in sent:
            messages |= 1 << number
    return messages


def _bits(value: int) -> Iterator[int]:
    while value:
        number = value.bit_length() - 1
        yield number
        value ^= 1 << number
