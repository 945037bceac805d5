"""Finds running nodes whose states differ, before the nodes themselves compare them.

They do that when any of them starts. If no majority agrees then, as after a command that has read a
clock, even the leader may stop. So a deploy replaces such nodes before it restarts any.
"""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from zraft.cluster.access.view import ClusterView, NotYet
from zraft.cluster.health.conditions import Statuses, leader_status
from zraft.errors import Unavailable
from zraft.inputs.text import join_and
from zraft.transport.deadlines import Deadline

WAIT_MS = 1_000  # under steady writes, nodes seldom answer at one index, but soon compare anyway


class _Comparison(NamedTuple):
    voters: list[str]
    equal: list[str]  # the leader, and the nodes with its state
    differing: list[str]


def differing_followers(cluster: ClusterView) -> list[str]:
    """Return those whose state is not the leader's; none if the nodes would outvote the leader.

    Replace them in this order.

    Raises:
        Unavailable: a replacement would cost the quorum, or the leader's state.
    """
    try:
        found = cluster.watch(_compare, Deadline(WAIT_MS), "the states were not compared")
    except Unavailable:
        return []
    if names := _voters_to_demote(found):

        def each(verb: str) -> str:
            return " && ".join(f"zraft node {verb} {name} -C {cluster.name}" for name in names)

        raise Unavailable(
            f"the leader's state differs from that of {join_and(found.differing)}",
            why="too few voters have it; if any node starts now, another state may win",
            try_=(
                f"first: {each('demote')}",
                f"then: zraft cluster deploy -C {cluster.name}",
                f"once they run: {each('promote')}",
            ),
        )
    return sorted(found.differing, key=lambda name: name not in found.voters)


def _compare(statuses: Statuses) -> _Comparison | NotYet:
    leader = leader_status(statuses)
    if leader is None:
        return NotYet("there is no leader")
    peers = [one for one in statuses.values() if one and one.leader == leader.name]
    if any(one.applied != leader.applied or one.state_hash is None for one in peers):
        return NotYet("the nodes are at different indices")
    equal = [one.name for one in peers if one.state_hash == leader.state_hash]
    votes = Counter(one.state_hash for one in peers if one.name in leader.voters)
    if votes[leader.state_hash] < max(votes.values(), default=0):
        return _Comparison(leader.voters, equal, [])
    # Nodes with different builds compare all the time, and repair themselves.
    alike = [one.name for one in peers if one.build == leader.build]
    return _Comparison(leader.voters, equal, [name for name in alike if name not in equal])


def _voters_to_demote(found: _Comparison) -> list[str]:
    """A node stops if a quorum contradicts it, even one whose members do not agree either.

    So the voters with the leader's state must be a majority. One of three is enough if the others
    run: the two that remain during a replacement cannot stop each other.
    """
    equal = [name for name in found.voters if name in found.equal]
    differing = [name for name in found.voters if name in found.differing]
    if not differing:
        return []
    unknown = [name for name in found.voters if name not in equal + differing]
    others = unknown + differing  # in this order, each demotion has a quorum
    if len(others) < len(equal):
        return []
    may_stay = 2 if len(equal) == 1 and len(differing) >= 2 else len(equal) - 1
    return others[: len(others) - may_stay]
