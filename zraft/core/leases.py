"""Leader leases: reads without a quorum round trip, backed by followers' promises (thesis §6.4.1).

Every follower that answers an append promises to vote for no other node for one minimal election
timeout, by its own clock. So a leader whose round was answered by a quorum cannot have been
replaced before

    the start of the round, *before its appends were sent*  +  election_min_ms − drift

by its own clock. The drift, 10 % by default, is how much two clocks may differ over one timeout.
**A lease relies on that**, and nothing else in Raft does. Never use the time of an answer: it may
have been in transit for long.

Do not confuse these three times: the lease ends after the minimal timeout minus the drift
(`lease_drift_percent`); the promise lasts for the minimal timeout (`election_min_ms`); CheckQuorum
makes a leader step down after the maximal one (`election_max_ms`).

A higher term in a stray response does not end the promise. A node that starts may have given a
promise before it stopped, so it starts with one. There are only two exceptions: a vote that the
leader asked for (`RequestVote.transfer`; it gave up its lease first), and the certainty that the
leader's process is gone.
"""

from __future__ import annotations

from zraft.core.rounds import began_ms, confirmed_round
from zraft.core.state import RaftState


def promise(st: RaftState) -> None:
    """Promise not to vote for one minimum election timeout, if leases are on."""
    if st.settings.lease:
        st.promise_until_ms = max(st.promise_until_ms, st.now_ms + st.settings.election_min_ms)


def is_promised(st: RaftState) -> bool:
    """Return whether voting now could break a promise."""
    return st.settings.lease and st.now_ms < st.promise_until_ms


def end_promise(st: RaftState) -> None:
    """End the promise, because the leader's process is gone, and its lease with it."""
    if st.settings.hint_ends_promise:
        st.promise_until_ms = 0


def lease_until_ms(st: RaftState) -> int:
    """Return until when no other node can lead, by this node's clock; 0 without a lease.

    A read under the lease also needs a committed entry of the leader's own term.
    """
    leadership = st.leadership
    if leadership is None or not st.settings.lease or leadership.sent_timeout_now:
        return 0
    timeout_ms = st.settings.election_min_ms
    length_ms = timeout_ms * (100 - st.settings.lease_drift_percent) // 100
    if st.decides_alone:
        return st.now_ms + length_ms
    confirmed = confirmed_round(st, leadership)
    if confirmed < leadership.lease_floor_round:
        return 0
    began = began_ms(leadership, confirmed)
    return 0 if began is None else began + length_ms


def lease_index(st: RaftState) -> int | None:
    """Return the index at which a read can be served under the lease, or None without one."""
    leadership = st.leadership
    if leadership is None or st.commit_index < leadership.noop_index:
        return None
    return st.commit_index if st.now_ms < lease_until_ms(st) else None


def drop(st: RaftState) -> bool:
    """After a stall, ignore rounds that were sent before. Return whether there was a lease."""
    leadership = st.leadership
    if leadership is None or not st.settings.lease:
        return False
    had = lease_until_ms(st) > 0
    leadership.lease_floor_round = leadership.round + 1
    return had
