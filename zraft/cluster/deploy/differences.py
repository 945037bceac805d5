"""Finds running nodes whose states differ, before the nodes themselves compare them.

They do that at a restart. If no majority agrees then, as after a command that has read a clock,
even the leader may stop. So a deploy replaces such nodes before it restarts any.
"""

from __future__ import annotations

import contextlib
from collections import Counter

from zraft.cluster.access.view import ClusterView, NotYet
from zraft.cluster.health.conditions import Statuses, leader_status
from zraft.errors import Unavailable
from zraft.transport.deadlines import Deadline

WAIT_MS = 1_000  # under steady writes, nodes seldom answer at one index, but soon compare anyway


def differing_followers(cluster: ClusterView) -> list[str]:
    """Return those whose state is not the leader's; none if the nodes would outvote the leader."""
    with contextlib.suppress(Unavailable):
        return cluster.watch(_compare, Deadline(WAIT_MS), "the states were not compared")
    return []


def _compare(statuses: Statuses) -> list[str] | NotYet:
    leader = leader_status(statuses)
    if leader is None:
        return NotYet("there is no leader")
    peers = [one for one in statuses.values() if one and one.leader == leader.name]
    if any(one.applied != leader.applied or one.state_hash is None for one in peers):
        return NotYet("the nodes are at different indices")
    votes = Counter(one.state_hash for one in peers if one.name in leader.voters)
    if votes[leader.state_hash] < max(votes.values(), default=0):
        return []
    # Nodes with different builds compare all the time, and repair themselves.
    alike = [one for one in peers if one.build == leader.build]
    return [one.name for one in alike if one.state_hash != leader.state_hash]
