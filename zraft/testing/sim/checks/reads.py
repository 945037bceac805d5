"""Invariants of lease reads, bounded stale reads and leadership transfers.

    lease        while a leader's lease is valid by its own clock, no node leads a later term, so
                 at most one node can serve under a lease at any moment
    promise      a follower that answers a round is bound by its promise until the lease from that
                 round ends, in true time; also if the two differ in their settings, or it restarts
    TimeoutNow   a leader holds no lease in a term in which it sent TimeoutNow, and sends it only
                 to a node whose disk has the leader's whole log
    lease read   sees everything that is committed on any node when it is served
    stale read   with a bound: the reported staleness is within the bound, and the read sees
                 everything that was committed that long ago

Clocks drift by up to 5 % here, so two of them by 10 %, which leases allow for. So while a node
measures 1 ms, up to 1.06 ms may pass in the world.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING

from zraft.core.leases import length_ms
from zraft.core.messages import AppendEntriesResponse, TimeoutNow
from zraft.core.model import EntryId
from zraft.core.notices import LeaseDropped, Notice, TransferEnded
from zraft.core.rounds import began_ms
from zraft.protocol.client import Consistency, Reply
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.testing.sim.checks.history import SimOperation
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.scene import Scene

DRIFT = 1.06
ROUNDING_US = 2_000  # clocks are read in whole milliseconds


class ReadChecks:
    """Checks leader leases, the freshness of reads, and the targets of leadership transfers."""

    def __init__(self, scene: Scene) -> None:
        self._scheduler = scene.scheduler
        self._reach = scene.reach
        self._committed_log = scene.committed_log
        self._nodes = scene.nodes
        self._times_us: list[int] = [0]
        self._indices: list[int] = [0]

    def on_committed(self, index: int) -> None:
        """Record the time at which `index` was first committed."""
        self._times_us.append(self._scheduler.now_us)
        self._indices.append(index)

    def committed_at(self, time_us: int) -> int:
        """Return the highest commit index on any node at a given time."""
        return self._indices[max(0, bisect_right(self._times_us, time_us) - 1)]

    # Leases

    def on_iteration(self, node: SimNode) -> None:
        """Check the leases after a leader's iteration, or a hint that may have ended a promise."""
        state, server = node.raft.state, node.server
        if state.leadership is None:
            if state.hint is not None and node.plan.settings.lease:
                for leader in self._nodes.leaders():
                    self._check_promises(leader)
            return
        if state.leadership.transfer is not None and server is not None and server.routing.parked:
            self._reach("write_waited_for_transfer")
        if not state.settings.lease:
            return
        leaders = self._nodes.leaders()
        for old in leaders:
            leadership = old.raft.state.leadership
            gave_up = leadership is not None and leadership.sent_timeout_now
            term = old.raft.state.term
            later = len(leaders) > 1 and [n.member_id for n in leaders if n.raft.state.term > term]
            # The leader of the highest term may hold a lease unless it sent TimeoutNow.
            if (gave_up or later) and self._has_lease(old):
                why = f"{later} lead later terms" if later else "it sent TimeoutNow"
                raise Violation(f"{old.member_id} has a lease, and {why}")
        self._check_promises(node)

    def _check_promises(self, leader: SimNode) -> None:
        """Check the promises behind a leader's lease. A follower that is down starts with one."""
        state, now_ms = leader.raft.state, leader.clock.local_ms(self._scheduler.now_us)
        if not leader.raft.lease_left_ms(now_ms) or state.leadership is None:
            return
        for peer, progress in state.leadership.progress.items():
            if progress.lease_until_ms > now_ms and self._nodes[peer].server is not None:
                self._check_promise(self._nodes[peer], leader, progress.lease_until_ms)

    def check_response(self, follower: SimNode, response: AppendEntriesResponse) -> None:
        """Check the promise behind a response as it leaves, before a later append renews it."""
        leader = self._nodes[response.dst]
        if not response.round or not response.promise_ms or leader.server is None:
            return
        state = leader.raft.state
        if state.leadership is None or state.term != response.term:
            return
        if (began := began_ms(state.leadership, response.round)) is not None:
            lease_ms = length_ms(state.settings, response.promise_ms, response.drift_percent)
            self._check_promise(follower, leader, began + lease_ms)

    def _check_promise(self, follower: SimNode, leader: SimNode, lease_until_ms: int) -> None:
        """Compare their ends in true time. The follower rounds its clock down, by up to a tick."""
        promise_us = follower.clock.true_us(follower.raft.state.promise_until_ms + 1)
        early_us = leader.clock.true_us(lease_until_ms) - max(promise_us, self._scheduler.now_us)
        if early_us > 0:
            raise Violation(
                f"the promise of {follower.member_id} ends {early_us} us before the lease of "
                f"{leader.member_id} that it supports"
            )

    def _has_lease(self, node: SimNode) -> bool:
        """Return whether a leader would now serve under its lease."""
        now_ms = node.clock.local_ms(self._scheduler.now_us)
        return node.raft.lease_left_ms(now_ms) > 0

    def on_lease_read(self, node: SimNode, index: int) -> None:
        """Check that a read under a lease sees everything that is committed."""
        committed = self._committed_log.index
        if index < committed:
            raise Violation(f"{node.member_id} serves a lease read at {index} of {committed}")
        self._reach("lease_read")

    # Stale reads

    def floor_of(self, operation: SimOperation, reply: Reply) -> int:
        """Return the index that an answered read must see at least."""
        if operation.consistency != Consistency.STALE:
            if operation.consistency == Consistency.LINEARIZABLE and reply.member_id:
                follower = reply.leader not in (0, reply.member_id)
                if operation.kind == "get" and follower:
                    self._reach("follower_read")
            return operation.floor
        if not operation.bound_ms:
            return 0
        if reply.staleness_ms > operation.bound_ms:
            raise Violation(f"{reply.staleness_ms} ms stale, bound {operation.bound_ms} ms")
        if reply.staleness_ms:
            self._reach("stale_read_by_proof")
        age_us = int(reply.staleness_ms * DRIFT * 1000) + ROUNDING_US
        return self.committed_at(operation.invoke_us - age_us)

    # Transfers

    def check_target(self, node: SimNode, message: TimeoutNow) -> None:
        """Check that the target of a TimeoutNow has the leader's log on disk."""
        if self._nodes[message.dst].is_wiped:
            return  # it had the log when it last answered
        state, theirs = node.raft.state, self._nodes[message.dst].shadow.terms
        if theirs and theirs[-1] > message.term:
            return  # a later leader may have replaced what it acknowledged; it ignores this message
        last = state.log.last_id
        if state.me not in state.configuration.voters:
            # The leader is leaving, so its uncommitted entries may be lost.
            last = EntryId(state.commit_index, state.log.term(state.commit_index) or 0)
        if len(theirs) < last.index or theirs[last.index - 1] != last.term:
            raise Violation(
                f"{node.member_id} sends TimeoutNow to {message.dst}, which lacks entry {last}"
            )

    def on_notice(self, notice: Notice) -> None:
        """Count the transfer and lease marks for a notice from the core."""
        if type(notice) is TransferEnded:
            self._reach("transfer_done" if notice.outcome == "done" else "transfer_given_up")
        elif type(notice) is LeaseDropped:
            self._reach("lease_dropped")
