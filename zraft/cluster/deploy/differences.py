"""Finds running nodes whose states differ, before the nodes themselves compare them.

They do that when any of them starts. If no majority agrees then, as after a command that has read a
clock, even the leader may stop. So a deploy replaces such nodes before it restarts any.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from zraft.cluster.access.view import ClusterView, NotYet
from zraft.cluster.health.conditions import Statuses, leader_status, settled_index
from zraft.errors import Unavailable
from zraft.inputs.text import join_and
from zraft.protocol.node import NodeStatus
from zraft.transport.deadlines import Deadline

WAIT_MS = 1_000  # under steady writes, nodes seldom answer at one index, but soon compare anyway


class _Comparison(NamedTuple):
    leader: NodeStatus
    hashes: dict[str, str | None]  # of the nodes that follow it, and its own
    differing: list[str]


def differing_followers(cluster: ClusterView, *, then: str = "") -> list[str]:
    """Return those whose state is not the leader's; none if a majority has another state.

    Replace them in this order. `then` is what a refusal advises instead of a plain deploy.

    Raises:
        Unavailable: a replacement would cost the quorum, or the leader's state.
    """
    try:
        found = cluster.watch(_compare, Deadline(WAIT_MS), "the states were not compared")
    except Unavailable:
        return []
    if names := _voters_to_demote(found):
        raise _refusal(found, names, cluster.name, then)
    return sorted(found.differing, key=lambda name: name not in found.leader.voters)


def _compare(statuses: Statuses) -> _Comparison | NotYet:
    leader = leader_status(statuses)
    if leader is None:
        return NotYet("there is no leader")
    peers = [one for one in statuses.values() if one and one.leader == leader.name]
    if any(one.applied != leader.applied or one.state_hash is None for one in peers):
        return NotYet("the nodes are at different indices")
    hashes = {one.name: one.state_hash for one in peers}
    # A node with another build, or with an unsettled result, compares and repairs itself.
    alike = [
        one for one in peers if one.build == leader.build and settled_index(one) == one.applied
    ]
    differing = [one.name for one in alike if one.state_hash != leader.state_hash]
    votes = Counter(hashes[name] for name in leader.voters if name in hashes)
    del votes[leader.state_hash]
    is_outvoted = 2 * max(votes.values(), default=0) > len(leader.voters)
    return _Comparison(leader, hashes, differing if leader.build and not is_outvoted else [])


def _voters_to_demote(found: _Comparison) -> list[str]:
    """A node stops if a quorum contradicts it, even one whose members do not agree either.

    So the voters with the leader's state must be a majority. One of three is enough if the others
    run, and differ from each other: the two that remain during a replacement stop nobody.
    """
    voters = found.leader.voters
    equal = [name for name in voters if found.hashes.get(name) == found.leader.state_hash]
    differing = [name for name in voters if name in found.differing]
    if not differing or 2 * len(equal) > len(voters):
        return []
    unknown = [name for name in voters if name not in equal + differing]
    others = unknown + differing  # in this order, each demotion has a quorum
    may_stay = len(equal) - 1
    if len(equal) == 1 and len({found.hashes[name] for name in differing[-2:]}) == 2:
        may_stay = 2
    return others[: len(others) - may_stay]


def _refusal(found: _Comparison, names: list[str], cluster: str, then: str) -> Unavailable:
    def each(verb: str, nodes: Iterable[str]) -> str:
        return " && ".join(f"zraft node {verb} {name} -C {cluster}" for name in nodes)

    why = "too few voters have it; if any node starts now, another state may win"
    if down := [name for name in names if name not in found.hashes]:
        why += (
            f"\nif {' or '.join(down)} has led before, it may be alone with the results that"
            " clients got; copy its directory before it starts"
        )
    return Unavailable(
        f"the leader's state differs from that of {join_and(found.differing)}",
        why=why,
        try_=(
            f"first: {each('demote', names)}",
            f"then: {then or f'zraft cluster deploy -C {cluster}'}",
            f"once they run: {each('promote', reversed(names))}",
        ),
    )
