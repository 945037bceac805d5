"""A move: one input at one member, and all the messages that follow from it.

The messages arrive hop by hop, in the order in which they were sent. The network chooses

- the members that they reach; messages to the others are lost,
- perhaps a hop after which all messages are lost (a *cut*),
- perhaps a step in which a member crashes before its sync.

Each lost message can be the input of a later move. So longer runs cover more and more orders of
single messages, while the usual ones take only a few moves.
"""

import re
from typing import NamedTuple

from zraft._pickling import PicklableError
from zraft.core.model import MemberId
from zraft.testing.explore.members import Ending, Members, Table
from zraft.testing.explore.profiles import Kind
from zraft.testing.rafttest import lemmas
from zraft.testing.rafttest.history import History, after_step
from zraft.testing.rafttest.playing import FAILURES, describe

MAX_HOPS = 100
MAX_MESSAGES = 100  # in one hop

type World = tuple[int, ...]
"""The number of the history, and then the state of each member: its id is its position."""

type Trail = "tuple[Trail, int, Ending, tuple[int, ...]] | None"
"""The steps of a move, as a linked list: the steps before; the input, its ending, what it sent."""

type Result = tuple[World, tuple[Kind, ...], Trail]
"""One way in which a move can end, and what it spends beside its input."""

_FLUSH, _CRASH, _BUSY = Ending
_CUT = (Kind.CUTS,)


class Violation(PicklableError):
    """A move broke a property. `trail` ends with the step that did."""

    def __init__(self, text: str, trail: Trail) -> None:
        super().__init__(text)
        self.trail = trail


class Options(NamedTuple):
    """What a move may do beside losing the messages to some members."""

    cuts: bool = False
    crashes: bool = False
    busy: bool = False


def steps_of(trail: Trail) -> list[tuple[int, Ending, tuple[int, ...]]]:
    """Return input, ending and sent messages of each step, in order."""
    steps = []
    while trail is not None:
        steps.append(trail[1:])
        trail = trail[0]
    return steps[::-1]


def part_in(trail: Trail, member: MemberId, members: Members) -> tuple[object, ...]:
    """Return what a move chose for a member, without its id, in a form that can be sorted.

    What the cores then do is left out, because they break ties by id.
    """
    steps = steps_of(trail)
    first = members.inputs.values[steps[0][0]]
    message = first.message
    named = [str(member) in re.findall(r"\d+", word) for word in " ".join(first.commands).split()]
    is_reached = any(members.receiver[number] == member for number, _, _ in steps)
    has_sent = message is not None and message.src == member
    return first.member == member, has_sent, named, is_reached


class Moves:
    """Makes moves, and checks every step and the cluster after every hop."""

    def __init__(self, members: Members) -> None:
        self.members = members
        self._histories: Table[History] = Table()
        self._after: list[dict[int, int]] = []  # for each history, by what was observed
        self._committed: list[int] = []  # for each history, the number of its committed log
        self._logs: Table[object] = Table()
        self._checked: set[tuple[int, ...]] = set()
        self.empty: World = (self._remember(History()), *members.empty)

    def results(self, world: World, number: int, options: Options) -> list[Result]:
        """Return every end of the move that begins with an input, or raise `Violation`.

        Without options, the first result is that of a network that loses nothing.
        """
        members = self.members
        results: list[Result] = []
        cuts, crashes, busy = options
        known, receiver, after = members.known, members.receiver, self._after
        # A branch: the world; the inputs of this hop and of the next; the members that messages
        # reach and do not reach, as bits; the hops so far; what was spent; the trail.
        branches: list[_Branch] = [([*world], (number,), (), 1 << receiver[number], 0, 0, (), None)]
        if busy and members.inputs.values[number].snapshot is None:
            now = [*world]
            trail = self._unusual_step(now, number, _BUSY, None)
            results.append((self._check(now, trail), (Kind.BUSY,), trail))
        while branches:
            now, hop, following, inside, outside, hops, spent, trail = branches.pop()
            while True:
                for position, one in enumerate(hop):
                    member = receiver[one]
                    bit = 1 << member
                    if bit & outside:
                        continue
                    if not bit & inside:
                        rest = hop[position + 1 :]
                        lost = [*now], rest, following, inside, outside | bit, hops, spent, trail
                        branches.append(lost)
                        inside |= bit
                    try:
                        outcome = known[now[member]].get(one)
                        state, observed, sent, has_synced = outcome or members.step(
                            now[member], one, _FLUSH
                        )
                        history = after[now[0]].get(observed)
                        if history is None:
                            history = self._observe(now[0], observed)
                    except FAILURES as error:
                        raise Violation(describe(error), (trail, one, _FLUSH, ())) from None
                    if crashes and has_synced and not spent:
                        other = [*now]
                        crashed = self._unusual_step(other, one, _CRASH, trail)
                        assert crashed is not None
                        rest, early = hop[position + 1 :], following + crashed[3]
                        paid = (Kind.CRASHES,)
                        branches.append((other, rest, early, inside, outside, hops, paid, crashed))
                    now[0], now[member] = history, state
                    following += sent
                    trail = trail, one, _FLUSH, sent
                ended = self._check(now, trail)
                if not following:
                    results.append((ended, spent, trail))
                    break
                if cuts:
                    results.append((ended, spent + _CUT, trail))
                hop, following, hops = following, (), hops + 1
                if hops > MAX_HOPS or len(hop) > MAX_MESSAGES:
                    raise Violation("the messages never end", trail)
        return results

    def _unusual_step(self, now: list[int], number: int, ending: Ending, trail: Trail) -> Trail:
        member = self.members.receiver[number]
        try:
            now[member], observed, sent, _ = self.members.step(now[member], number, ending)
            history = self._after[now[0]].get(observed)
            now[0] = self._observe(now[0], observed) if history is None else history
        except FAILURES as error:
            raise Violation(describe(error), (trail, number, ending, ())) from None
        return trail, number, ending, sent

    def _observe(self, history: int, observed: int) -> int:
        members, before = self.members, self._histories.values[history]
        view, reads = members.observed.values[observed]
        following = after_step(before, members.views.values[view], reads, members.base)
        number = self._after[history][observed] = self._remember(following)
        return number

    def _remember(self, history: History) -> int:
        number = self._histories.number(history)
        if number == len(self._after):
            self._after.append({})
            self._committed.append(self._logs.number(history.committed))
        return number

    def _check(self, now: list[int], trail: Trail) -> World:
        members = self.members
        key = self._committed[now[0]], *map(members.view.__getitem__, now[1:])
        if key not in self._checked:
            views = [members.views.values[number] for number in key[1:]]
            try:
                lemmas.check_cluster(views, self._histories.values[now[0]].committed, members.base)
            except FAILURES as error:
                raise Violation(describe(error), trail) from None
            self._checked.add(key)
        return tuple(now)


type _Branch = (
    "tuple[list[int], tuple[int, ...], tuple[int, ...], int, int, int, tuple[Kind, ...], Trail]"
)
