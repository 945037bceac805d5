"""Safety checks that need a run's history: its leaders, its commits and its open reads.

`History` is an immutable value, so a search can store it with each state. A broken property is an
AssertionError that names it. `zraft.testing.rafttest.lemmas` has the checks of the present.
"""

from typing import NamedTuple

from zraft.core.model import Configuration, MemberId
from zraft.core.ready import ReadState
from zraft.testing.rafttest.views import (
    Log,
    View,
    common_length,
    configurations_in,
    entry_name,
    is_quorum,
    starts_with,
)


class Reads(NamedTuple):
    """What became of a member's reads in one step."""

    begun: tuple[int, ...]
    answered: tuple[ReadState, ...]
    aborted: tuple[int, ...]


class OpenRead(NamedTuple):
    """A linearizable read that has no answer yet."""

    member: MemberId
    incarnation: int
    read_id: int
    term: int  # only the leader of this term may confirm it
    floor: int  # the last index that was committed anywhere when it began
    heard: frozenset[MemberId] | None  # members that took a step since; None once a quorum has


class Leader(NamedTuple):
    """The process that has led a term."""

    term: int
    member: MemberId
    incarnation: int
    configuration: Configuration  # in force there after its last step as the leader


class History(NamedTuple):
    """What an observer of the whole cluster remembers."""

    leaders: frozenset[Leader] = frozenset()
    committed: Log = ()
    committed_in: tuple[int, ...] = ()  # for each entry, the term in which that happened
    reads: frozenset[OpenRead] = frozenset()


def after_step(history: History, view: View, reads: Reads, base: Configuration) -> History:
    """Check a member after a step against the past; return the history that includes the step."""
    still_open = history.reads
    if still_open or any(reads):
        still_open = _open_reads(history, view, reads, base)
    committed = _committed(history, view)
    committed_in = history.committed_in + (view.term,) * (len(committed) - len(history.committed))
    leaders = history.leaders
    if view.leading is not None:
        _check_leader(history, view)
        leader = Leader(view.term, view.member, view.incarnation, view.configuration)
        if leader not in leaders:
            leaders = frozenset({leader, *(one for one in leaders if one.term != view.term)})
    return History(leaders, committed, committed_in, still_open)


def _check_leader(history: History, view: View) -> None:
    for term, member, incarnation, _ in history.leaders:
        assert term != view.term or (member, incarnation) == (view.member, view.incarnation), (
            f"Election Safety: {member} led term {term}, and now {view.member} was elected in it"
        )
    needed = history.committed[: sum(term < view.term for term in history.committed_in)]
    assert starts_with(view.log, needed), (
        f"Leader Completeness: {view.member} leads term {view.term} without the committed entry"
        f" {entry_name(needed, common_length(view.log, needed) + 1)}"
    )


def _committed(history: History, view: View) -> Log:
    """Return all committed entries, with those that this member adds."""
    mine, known = view.log[: view.commit_index], history.committed
    index = common_length(mine, known) + 1
    assert index > min(len(mine), len(known)), (
        f"State Machine Safety: {view.member} commits {entry_name(mine, index)},"
        f" but {entry_name(known, index)} was committed"
    )
    assert view.applied == tuple(payload for _, payload in mine[: len(view.applied)]), (
        f"State Machine Safety: {view.member} has applied other entries than it has committed"
    )
    return max(known, mine, key=len)


def _open_reads(
    history: History, view: View, step: Reads, base: Configuration
) -> frozenset[OpenRead]:
    """Check the reads that a step answers; return those that stay open."""
    me, floor = view.member, len(history.committed)
    reads = [
        read
        for read in history.reads
        if read.member != me or (read.incarnation == view.incarnation)
    ]
    reads += [
        OpenRead(me, view.incarnation, one, view.term, floor, frozenset()) for one in step.begun
    ]
    reads = [_hear(read, history, view, base) for read in reads]
    for read_id, index in step.answered:
        for read in reads:
            if (read.member, read.read_id) == (me, read_id):
                _check_answer(read, index)
    ended = {*step.aborted, *(read_id for read_id, _ in step.answered)}
    return frozenset(read for read in reads if read.member != me or read.read_id not in ended)


def _hear(read: OpenRead, history: History, view: View, base: Configuration) -> OpenRead:
    """Count a member's step for an open read.

    A leader confirms a read once a quorum has answered a round that began after it (thesis §6.4),
    and it counts by the newest configuration in its log (Raft §6). Each of those members took a
    step to answer. So before the answer, there is a moment at which the members that took a step
    are a quorum of the configuration in force at that leader. An older configuration proves
    nothing: its voters may all have left, while the new ones have elected another leader.
    """
    if read.heard is None:
        return read
    heard = read.heard | {view.member}
    leader = next((one for one in history.leaders if one.term == read.term), None)
    in_force = [] if leader is None else _in_force(leader, view, base)
    is_enough = any(is_quorum(heard, one) for one in in_force)
    return read._replace(heard=None if is_enough else heard)


def _in_force(leader: Leader, view: View, base: Configuration) -> list[Configuration]:
    """Return the configurations that a leader may have had in force during a member's step."""
    before = leader.configuration
    if view.member != leader.member:
        return [before]
    if view.incarnation != leader.incarnation:
        # It may have ended a joint configuration, and crashed before that entry was on its disk.
        return [before._replace(outgoing=())]
    if view.term != leader.term:
        return [before]
    return [one for one in configurations_in(view.log, base) if one.index >= before.index]


def _check_answer(read: OpenRead, index: int) -> None:
    assert index >= read.floor, (
        f"a stale read: {read.member} answers from index {index},"
        f" but index {read.floor} was committed before the read began"
    )
    assert read.heard is None, (
        f"a read that can be stale: {read.member} answers it, although no quorum was contacted"
        " after it began"
    )
