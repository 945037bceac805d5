"""Leader leases: reads without a quorum round trip, backed by followers' promises (thesis §6.4.1).

Every follower that answers an append promises to vote for no other node for its minimal election
timeout, by its own clock. Settings can differ between hosts, so the answer states that time. The
leader can count on this follower until

    the start of the round, *before its appends were sent*  +  the promise − drift

by its own clock, and cannot have been replaced while it can count on a quorum. The drift, 10 % by
default, is how much two clocks may differ over one timeout; the larger of the two nodes' settings
counts. **A lease relies on that**, and nothing else in Raft does. Never use the time of an answer:
it may have been in transit for long. A follower that states no promise supports no lease: it has
leases off.

Do not confuse these three times: the lease ends after the minimal timeout minus the drift
(`lease_drift_percent`); the promise lasts for the minimal timeout (`election_min_ms`); CheckQuorum
makes a leader step down after the maximal one (`election_max_ms`). Only the last one grows
with `zraft.core.grown_timeouts`.

A higher term in a stray response does not end the promise. A node that starts may have given a
promise before it stopped, also under other settings, so it starts with the longest one that it may
have given. There are only two exceptions: a vote that the leader asked for (`RequestVote.transfer`;
it gave up its lease first), and the certainty that the leader's process is gone.
"""

from zraft.core.messages import AppendEntriesResponse
from zraft.core.model import Settings
from zraft.core.progress import Progress
from zraft.core.quorum import reached_by_quorum
from zraft.core.rounds import began_ms
from zraft.core.state import Leadership, RaftState

# The follower's side


def promise_ms(settings: Settings) -> int:
    """Return for how long a node with these settings promises not to vote; 0 without leases."""
    return settings.election_min_ms if settings.lease else 0


def promise(st: RaftState) -> None:
    """Promise not to vote for one minimum election timeout, if leases are on."""
    if st.settings.lease:
        st.promise_until_ms = max(st.promise_until_ms, st.now_ms + st.settings.election_min_ms)


def on_start(st: RaftState, earlier_promise_ms: int) -> None:
    """Keep the promise that this member may have given just before it stopped."""
    if longest_ms := max(earlier_promise_ms, promise_ms(st.settings)):
        st.promise_until_ms = st.now_ms + longest_ms


def is_promised(st: RaftState) -> bool:
    """Return whether voting now could break a promise."""
    return st.now_ms < st.promise_until_ms


def end_promise(st: RaftState) -> None:
    """End the promise, because the leader's process is gone, and its lease with it."""
    if st.settings.hint_ends_promise:
        st.promise_until_ms = 0


# The leader's side


def length_ms(settings: Settings, promised_ms: int, drift_percent: int) -> int:
    """Return how long a lease may rest on a promise: the more careful node's settings count."""
    drift_percent = max(drift_percent, settings.lease_drift_percent)
    return min(promised_ms, settings.election_min_ms) * (100 - drift_percent) // 100


def on_round_answered(
    st: RaftState, leadership: Leadership, progress: Progress, m: AppendEntriesResponse
) -> None:
    """Record until when the promise in a peer's first answer to a round supports a lease."""
    if not m.promise_ms or m.round < leadership.lease_floor_round:
        return  # no promise, or one for a round from before a stall (`drop`)
    if (began := began_ms(leadership, m.round)) is not None:
        progress.lease_until_ms = began + length_ms(st.settings, m.promise_ms, m.drift_percent)


def lease_until_ms(st: RaftState) -> int:
    """Return until when no other node can lead, by this node's clock; 0 without a lease.

    A read under the lease also needs a committed entry of the leader's own term.
    """
    leadership, settings = st.leadership, st.settings
    if leadership is None or not settings.lease or leadership.sent_timeout_now:
        return 0
    ends = {peer: progress.lease_until_ms for peer, progress in leadership.progress.items()}
    ends[st.me] = st.now_ms + length_ms(settings, settings.election_min_ms, 0)
    return reached_by_quorum(ends, st.configuration)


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
    for progress in leadership.progress.values():
        progress.lease_until_ms = 0
    return had
