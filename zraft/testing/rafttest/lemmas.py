"""Safety checks that need no history: of one member's step, and of all members at one moment.

Two are properties of the paper's Figure 3. The others are the lemmas on which its argument for
safety rests (Raft §5.4.3). A bug breaks one of them some elections before a client could notice,
so a search within fixed bounds finds more. A broken one is an AssertionError that names it.
"""

from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import combinations

from zraft.client.engine.pending import Inquiry
from zraft.core.model import NOBODY, Configuration, HardState, MemberId
from zraft.protocol.client import Code, Reply
from zraft.protocol.voters import Voters
from zraft.testing.rafttest.notation import configuration_text
from zraft.testing.rafttest.views import (
    Log,
    View,
    common_length,
    configurations_in,
    entry_name,
    is_quorum,
    members_text,
    starts_with,
)


def check_step(before: View, after: View, base: Configuration) -> None:
    """Check what one input, or a restart, did to a member."""
    me = after.member
    if before.leading is not None and after.leading is not None and before.term == after.term:
        assert starts_with(after.log, before.log), f"Leader Append-Only: {me} replaced entries"
    old, new = before.stored_hard_state, after.stored_hard_state
    assert new.term > old.term or new == old or old == HardState(new.term, NOBODY), (
        f"a stored vote has changed: {me} had {_vote_text(old)}, and now has {_vote_text(new)}"
    )
    if after.is_idle:
        assert after.hard_state == new, (
            f"memory and disk differ: {me} has {_vote_text(after.hard_state)},"
            f" but its disk has {_vote_text(new)}"
        )
        assert after.log == after.stored_log, (
            f"memory and disk differ: the log of {me} differs from its disk"
            f" at index {common_length(after.log, after.stored_log) + 1}"
        )
    newest = configurations_in(after.log, base)[-1]
    assert after.configuration == newest, (
        f"a wrong configuration is in force: {me} uses that of index"
        f" {after.configuration.index}, but its log says index {newest.index}"
    )


def _vote_text(hard_state: HardState) -> str:
    vote = f"a vote for {hard_state.voted_for}" if hard_state.voted_for else "no vote"
    return f"term {hard_state.term} and {vote}"


def check_cluster(views: Sequence[View], committed: Log, base: Configuration) -> None:
    """Check the members against each other, and against the entries that were committed."""
    for a, b in combinations(views, 2):
        if a.log != b.log:
            _check_log_matching(a.member, a.log, b.member, b.log)
    for view in views:
        if view.leading is not None:
            _check_votes(view, views, base)
            _check_matches(view, views)
            _check_confirmed_reads(view, views, committed)
    _check_disks(tuple((view.member, view.stored_log) for view in views), committed, base)


@lru_cache(maxsize=1 << 16)
def _check_disks(
    disks: tuple[tuple[MemberId, Log], ...], committed: Log, base: Configuration
) -> None:
    logs = dict(disks)
    _check_durable(logs, committed, base)
    for member in logs:
        _check_electable(member, logs, committed, base)


@lru_cache(maxsize=1 << 16)
def _check_log_matching(a: MemberId, log_a: Log, b: MemberId, log_b: Log) -> None:
    start = common_length(log_a, log_b)
    pairs = zip(log_a[start:], log_b[start:], strict=False)
    for index, ((term, _), (other, _)) in enumerate(pairs, start + 1):
        assert term != other, (
            f"Log Matching: {a} and {b} both have {index}/{term}, but differ at index {start + 1}"
        )


def _check_votes(leader: View, views: Sequence[View], base: Configuration) -> None:
    """Check that a quorum has stored its vote for a leader, or a later term."""
    assert leader.leading is not None
    vote = HardState(leader.term, leader.member)
    voters = {
        view.member
        for view in views
        if view.stored_hard_state == vote or view.stored_hard_state.term > vote.term
    }
    electing = configurations_in(leader.log[: leader.leading.noop_index - 1], base)[-1]
    assert is_quorum(voters, electing), (
        f"a leader without a quorum of votes: {leader.member} leads term {vote.term},"
        f" but only {members_text(voters)} stored a vote for it ({configuration_text(electing)})"
    )


def _check_matches(leader: View, views: Sequence[View]) -> None:
    """Check that a peer has stored what it is counted for, unless it has entered a later term."""
    assert leader.leading is not None
    matches = dict(leader.leading.matches)
    for view in views:
        index = matches.get(view.member, 0)
        if index and view.stored_hard_state.term <= leader.term:
            is_stored = starts_with(view.stored_log, leader.log[:index])
            assert is_stored and view.stored_hard_state.term == leader.term, (  # noqa: PT018
                f"a false match index: leader {leader.member} counts {view.member} for"
                f" {entry_name(leader.log, index)}, which it has not stored in term {leader.term}"
            )


def _check_confirmed_reads(leader: View, views: Sequence[View], committed: Log) -> None:
    """Check that no client could confirm a stale answer (ADR 18).

    Each member that is not in a later term could still come to follow this leader.
    """
    assert leader.leading is not None
    stable = leader.leading.stable
    if stable is None or leader.commit_index >= len(committed):
        return
    inquiry = Inquiry(Voters(stable.index, frozenset(stable.voters)), 0)
    for view in views:
        follows = view if view.term > leader.term else leader
        inquiry.count(Reply(0, Code.OK, view.member, follows.term, 0, follows.leader_id, b""))
        assert inquiry.proven != (leader.member, leader.term), (
            f"a stale client-confirmed read: {leader.member} would answer from index"
            f" {leader.commit_index}, but index {len(committed)} is committed"
        )


def _check_durable(logs: Mapping[MemberId, Log], committed: Log, base: Configuration) -> None:
    """Check that each committed entry is on the disks of a quorum."""
    lengths = {member: common_length(log, committed) for member, log in logs.items()}
    for index in range(1, len(committed) + 1):
        holders = {member for member, length in lengths.items() if length >= index}
        in_force = configurations_in(committed[:index], base)[-1]
        if in_force.index < index:  # the entry that ends a joint configuration may commit it
            in_force = in_force._replace(outgoing=())
        assert is_quorum(holders, in_force), (
            f"a commit without a quorum of disks: only {members_text(holders)} stored"
            f" {entry_name(committed, index)} ({configuration_text(in_force)})"
        )


def _check_electable(
    candidate: MemberId, logs: Mapping[MemberId, Log], committed: Log, base: Configuration
) -> None:
    """Check that a member without all committed entries cannot win the next election."""
    log = logs[candidate]
    if starts_with(log, committed):
        return
    voters = {member for member, other in logs.items() if _end(other) <= _end(log)}
    assert not is_quorum(voters, configurations_in(log, base)[-1]), (
        f"Leader Completeness: {members_text(voters)} could elect {candidate}, which lacks"
        f" the committed entry {entry_name(committed, common_length(log, committed) + 1)}"
    )


def _end(log: Log) -> tuple[int, int]:
    """Return what makes a log up to date: its last term, then its length."""
    return (log[-1][0] if log else 0), len(log)
