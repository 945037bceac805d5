"""The steps of single members. Each runs once, on a real core, and is then looked up.

A step is a pure function of a state and an input. So states, inputs and what the observer sees
become small numbers, and a search spends most of its time in tables.
"""

from collections import defaultdict
from collections.abc import Hashable, Sequence
from enum import IntEnum
from random import Random
from typing import NamedTuple

from zraft.core import invariants
from zraft.core.messages import InstallSnapshot, Message, RequestVote
from zraft.core.model import Entries, MemberId
from zraft.testing.explore.frozen import Frozen, freeze, thaw
from zraft.testing.explore.inputs import Commands, offered
from zraft.testing.explore.profiles import Kind, Profile
from zraft.testing.rafttest import counts, lemmas
from zraft.testing.rafttest.core_cluster import Member
from zraft.testing.rafttest.core_disk import StoredSnapshot
from zraft.testing.rafttest.history import Reads
from zraft.testing.rafttest.interaction import Interaction
from zraft.testing.rafttest.safety import Safety
from zraft.testing.rafttest.sending import CheckedSenders
from zraft.testing.rafttest.strict_cluster import take_reads
from zraft.testing.rafttest.views import View, view_of


class Table[T: Hashable]:
    """Gives each distinct value a number, counted from 0."""

    def __init__(self) -> None:
        self.values: list[T] = []
        self._numbers: dict[T, int] = {}

    def get(self, value: T) -> int | None:
        """Return the number of a value, if it has one."""
        return self._numbers.get(value)

    def number(self, value: T) -> int:
        """Return the number of a value; a new value gets the next one."""
        number = self._numbers.setdefault(value, len(self.values))
        if number == len(self.values):
            self.values.append(value)
        return number


class Input(NamedTuple):
    """What happens to a member: commands, and then perhaps a message."""

    member: MemberId
    commands: Commands
    frozen_message: Frozen = ()
    snapshot: StoredSnapshot | None = None  # the file that an InstallSnapshot carries

    @property
    def message(self) -> Message | None:
        """The message, if there is one."""
        return thaw(self.frozen_message) if self.frozen_message else None


class Ending(IntEnum):
    """What a member does after an input."""

    FLUSH = 0  # it handles all its Readys
    CRASH = 1  # it crashes before its first sync, and restarts
    BUSY = 2  # nothing, until its next input


class Outcome(NamedTuple):
    """The result of a step, in numbers."""

    state: int
    observed: int  # the view afterwards, and what became of reads
    sent: tuple[int, ...]  # the inputs that its messages are to their receivers
    has_synced: bool


class _NoChance(Random):
    """Timers run out when the search says so, so their random lengths must not split states."""

    def random(self) -> float:
        return 0.5


class _Unwatched(Safety):
    """Checks nothing: a member is run on its own here, and the search checks the whole."""

    def on_committed(self, member_id: MemberId, entries: Entries) -> None:
        pass

    def on_restored(self, member_id: MemberId, payloads: Sequence[bytes]) -> None:
        pass


class _Bench(CheckedSenders):
    """Runs one member at a time, with the code that also replays a counterexample."""

    thorough = False  # each new state is checked once instead

    def _check(self, member_id: MemberId) -> None:
        pass


class Members:
    """The states that members have reached, and the steps between them."""

    def __init__(self, profile: Profile) -> None:
        """Begin with the empty members of a profile."""
        self._bench = bench = _Bench(
            profile.nodes,
            voters=profile.voters,
            learners=profile.learners,
            settings=profile.settings,
        )
        bench.safety = _Unwatched()
        self._script = Interaction(bench)
        self._random = _NoChance()
        self._states: Table[Frozen] = Table()
        self._offers: dict[tuple[int, int], list[tuple[Kind, int]]] = {}
        self.ids = tuple(bench.members)
        self.base = bench.configuration
        self.inputs: Table[Input] = Table()
        self.views: Table[View] = Table()
        self.observed: Table[tuple[int, Reads]] = Table()
        self.receiver: list[MemberId] = []
        """For each input, the member that gets it."""
        self.view: list[int] = []
        """For each state, its view."""
        self.known: list[dict[int, Outcome]] = []
        """For each state, the outcomes of `step` with `Ending.FLUSH` so far, by input."""
        self.ignored: list[int] = []
        """For each state, the inputs that are known to have no effect, as bits."""
        self._spare: tuple[int, Member] | None = None  # the last member that ran, and its state
        self._checked: set[tuple[int, int]] = set()  # pairs of views
        self._unusual: dict[tuple[int, int, Ending], Outcome] = {}
        self.empty = tuple(self._start(member) for member in bench.members.values())

    def _start(self, member: Member) -> int:
        member.raft, member.incarnation, member.random = None, 0, self._random
        self._bench.restart(member.member_id)
        return self._store(member)

    def _store(self, member: Member) -> int:
        """Return the number of a member's state. A new one must meet the core's invariants."""
        raft = member.raft
        assert raft is not None
        raft.state.ask_took_ms = 0  # it only sets the length of a timer; see `_NoChance`
        fetched = [[*answer] for answer in member.fetched]  # a tuple would not be copied
        frozen = freeze((raft, member.disk, member.incarnation, member.applied, fetched))
        number = self._states.get(frozen)
        if number is None:
            view = view_of(member)
            invariants.check_full(raft.state)
            if not raft.has_work:
                raft.check_idle()
            number = self._states.number(frozen)
            self.view.append(self.views.number(view))
            self.known.append({})
            self.ignored.append(0)
        return number

    def _load(self, state: int) -> Member:
        spare, self._spare = self._spare, None
        if spare is not None and spare[0] == state:
            return spare[1]
        raft, disk, incarnation, applied, fetched = thaw(self._states.values[state])
        member = Member(raft.state.me, self._random, disk, raft, incarnation, applied=applied)
        member.fetched = [(fetch, entries) for fetch, entries in fetched]
        return member

    def view_of(self, state: int) -> View:
        """Return the view of a state."""
        return self.views.values[self.view[state]]

    def number(self, one: Input) -> int:
        """Return the number of an input."""
        number = self.inputs.number(one)
        if number == len(self.receiver):
            self.receiver.append(one.member)
        return number

    def offers(self, state: int, top_term: int) -> list[tuple[Kind, int]]:
        """Return the inputs other than messages that a member could get in a state."""
        offers = self._offers.get((state, top_term))
        if offers is None:
            member = self._load(state)
            raft, has_fetched = member.raft, bool(member.fetched)
            assert raft is not None
            offers = self._offers[state, top_term] = [
                (kind, self.number(Input(raft.state.me, commands)))
                for kind, commands in offered(raft.state, self.ids, top_term, has_fetched)
            ]
        return offers

    def step(self, state: int, number: int, ending: Ending) -> Outcome:
        """Return what an input does to a member. A broken invariant is an AssertionError."""
        if ending is Ending.FLUSH:
            outcome = self.known[state].get(number)
            if outcome is None:
                outcome = self.known[state][number] = self._run(state, number, ending)
        else:
            outcome = self._unusual.get((state, number, ending))
            if outcome is None:
                outcome = self._unusual[state, number, ending] = self._run(state, number, ending)
        return outcome

    def _run(self, state: int, number: int, ending: Ending) -> Outcome:
        bench, one, member = self._bench, self.inputs.values[number], self._load(state)
        me = member.member_id
        bench.members[me], bench.in_flight = member, []
        member.read_floors = defaultdict(int)  # the history checks reads
        files = filter(None, (member.disk.snapshot, one.snapshot))
        bench.snapshots = {stored.meta.last_id: stored for stored in files}
        begun: tuple[int, ...] = ()
        for command in one.commands:
            if command.startswith("read "):
                read_id = bench.raft(me).read(now_ms=0)
                begun = () if read_id is None else (read_id,)
            else:
                self._script.run(command)
        if (message := one.message) is not None:
            bench.receive(message)
        if ending is Ending.CRASH:
            bench.crash_before_sync(me)
            bench.restart(me)
            begun = ()
        readys = [] if ending is Ending.BUSY else bench.flush(me)
        after = self._store(member)
        views, reads = (self.view[state], self.view[after]), take_reads(member, begun)
        if views not in self._checked:
            lemmas.check_step(self.view_of(state), self.view_of(after), self.base)
            self._checked.add(views)
        if ending is not Ending.BUSY:
            counts.check(bench.raft(me), readys)
        if after == state and not bench.in_flight and not any(reads):
            self.ignored[state] |= 1 << number
        self._spare = after, member
        return Outcome(
            state=after,
            observed=self.observed.number((views[1], reads)),
            sent=tuple(map(self._arrival, bench.in_flight)),
            has_synced=any(ready.must_persist for ready in readys),
        )

    def _arrival(self, message: Message) -> int:
        """Return the input that a message is to its receiver.

        A follower that sticks to its leader refuses a vote, which has the effect of a lost request.
        So its contact always expires first, and so does its promise.
        """
        commands: Commands = ()
        snapshot = None
        if isinstance(message, RequestVote):
            if self._bench.settings.pre_vote:
                commands += (f"expire {message.dst} contact",)
            if self._bench.settings.lease:
                commands += (f"expire {message.dst} promise",)
        elif isinstance(message, InstallSnapshot):
            snapshot = self._bench.snapshots[message.last_included]
        return self.number(Input(message.dst, commands, freeze(message), snapshot))
