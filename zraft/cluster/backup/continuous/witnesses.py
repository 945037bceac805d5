"""Checks with the nodes that the cluster's history still includes that of a chain (rule 2).

No disk is put back under a running node. A node that starts on such a disk lacks the last entry
that the chain has.
"""

from collections.abc import Iterable
from typing import NamedTuple

from zraft import clock
from zraft.errors import Unavailable
from zraft.protocol.node import NodeStatus

RESTART_MS = 120_000  # in a rolling restart, from one node's start to the next one's


class Check(NamedTuple):
    """A moment at which the cluster had the chain's history."""

    at_ms: int

    @classmethod
    def now(cls) -> Check:
        """Call this before the cluster is read."""
        return cls(clock.now_ms())

    def has_led_since(self, status: NodeStatus) -> bool:
        """Return whether this node has been the leader all the time, so that it vouches alone."""
        if status.role != "leader" or status.leader_since_mono_ns is None:
            return False
        return (status.mono_ns - status.leader_since_mono_ns) // 10**6 > clock.now_ms() - self.at_ms

    def has_witnesses(self, statuses: Iterable[NodeStatus | None], index: int | None) -> bool:
        """Return whether most voters have run since, or have started with the entry `index`.

        Raises:
            Unavailable: it depends on nodes that may soon answer.
        """
        told = [*filter(None, statuses)]
        since_ms = clock.now_ms() - self.at_ms
        voters = max(told, key=lambda one: one.config_index).voters if told else []
        told = [one for one in told if one.name in voters]
        doubtful = [
            one
            for one in told
            # With its loading, or a rolling restart of large nodes would stop the records.
            if one.loading_ms + one.uptime_ms <= since_ms
            and (index is None or (one.restored_index or 0) < index)
        ]
        if 2 * (len(told) - len(doubtful)) > len(voters):
            return True
        is_restarting = any(one.uptime_ms < RESTART_MS for one in doubtful)
        if 2 * len(told) <= len(voters) or (is_restarting and 2 * len(doubtful) < len(voters)):
            raise Unavailable("too few nodes have told their status to check the chain's history")
        return False
