"""Quorum arithmetic: the index that a quorum has reached, and the result of a vote.

These are pure functions over plain values. A quorum belongs to a configuration: it is a majority of
the voters and, while the configuration is joint, also of the outgoing ones (Raft §6). Values and
votes are mappings by member id, never counters. So a reply that arrives twice counts once, and a
member without a vote counts for nothing, even if it is the leader. Every function sorts before it
counts: an implementation that scanned unsorted progress once committed with two of five
(openraft#1802).
"""

from collections.abc import Iterable, Mapping, Sequence
from enum import Enum

from zraft.core.model import Configuration, MemberId, quorum_size


class VoteResult(Enum):
    """The result of the answers so far."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def reached_by_quorum(values: Mapping[MemberId, int], configuration: Configuration) -> int:
    """Return the largest number that a quorum of `configuration` has reached.

    `values` has a number for each member of the electorate; other members' numbers do not count.
    For match indices, the result is the index that a quorum has (Raft §5.3). For rounds, it is the
    round that a quorum confirmed. For times, it is the time of the last contact with a quorum.
    """
    reached = reached_by_majority(map(values.__getitem__, configuration.voters))
    if not configuration.outgoing:
        return reached
    old = reached_by_majority(map(values.__getitem__, configuration.outgoing))
    return min(reached, old)


def reached_by_majority(values: Iterable[int]) -> int:
    """Return the largest number that more than half of `values` have reached."""
    ranked = sorted(values, reverse=True)
    return ranked[len(ranked) // 2]


def vote_result(votes: Mapping[MemberId, bool], configuration: Configuration) -> VoteResult:
    """Return whether `votes` decides an election in `configuration`.

    While the configuration is joint, both majorities must say yes. The election is lost as soon as
    one of them no longer can.
    """
    result = majority_result(votes, configuration.voters)
    if not configuration.outgoing or result is VoteResult.LOST:
        return result
    old = majority_result(votes, configuration.outgoing)
    return old if result is VoteResult.WON or old is VoteResult.LOST else result


def majority_result(votes: Mapping[MemberId, bool], voters: Sequence[MemberId]) -> VoteResult:
    """Return whether `votes` decides an election among `voters`; other votes do not count."""
    yes = sum(1 for voter in voters if votes.get(voter) is True)
    no = sum(1 for voter in voters if votes.get(voter) is False)
    needed = quorum_size(voters)
    if yes >= needed:
        return VoteResult.WON
    if len(voters) - no < needed:
        return VoteResult.LOST
    return VoteResult.PENDING


def holds_quorum(members: Iterable[MemberId], configuration: Configuration) -> bool:
    """Return whether `members` are a quorum of `configuration`."""
    return vote_result(dict.fromkeys(members, True), configuration) is VoteResult.WON
