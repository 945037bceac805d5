"""The catalog of planted bugs, and the patches for the Raft core.

These bugs validate the simulator, which must find each of them. A bug replaces one or two
production functions while `planted` is active; the production code has no hooks for it. Plant a bug
in a separate process, or leave `planted`, which restores the originals, before running anything
else. Every experiment needs a control: the same seeds without a bug.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import count
from typing import Any, NamedTuple

from zraft.client.engine import subscriptions, timers
from zraft.client.engine.core import ClientCore
from zraft.client.engine.nodes import NodeTable
from zraft.client.engine.pending import Node
from zraft.client.engine.read_confirmation import ReadConfirmation
from zraft.client.recipes import wait_queue
from zraft.cluster.health import failures
from zraft.core import (
    election,
    leases,
    membership,
    outbox,
    quorum,
    reads,
    replication,
    roles,
    rounds,
    snapshots,
    state,
    thrift,
    transfer,
)
from zraft.core.log import RaftLog, runs
from zraft.core.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Message,
    ReadIndexResponse,
    RequestVoteResponse,
    TimeoutNow,
)
from zraft.core.model import NOBODY, Configuration, HardState, MemberId, Recovered, Role
from zraft.core.notices import EntriesAppended, EntriesTruncated, TransferSent
from zraft.core.progress import Progress
from zraft.core.raft import Raft
from zraft.core.ready import ReadState, Ready
from zraft.core.state import Leadership, RaftState
from zraft.machine.kv import quota, store, txn
from zraft.machine.kv.keyspace import Keyspace
from zraft.machine.kv.leases import Leases
from zraft.machine.kv.store import KV
from zraft.machine.replica import Replica
from zraft.machine.rights.table import UserTable
from zraft.machine.sessions import SessionTable
from zraft.node.discovery.gossip import Gossip
from zraft.node.discovery.restore_proofs import TokenExchange, TokenLedger
from zraft.node.loading import EarlyAnswers
from zraft.node.server.iteration import Iteration
from zraft.node.server.members.commit_point import CommitPoint
from zraft.node.server.members.digests import DigestChecker
from zraft.node.server.members.rollbacks import DataLossGuard
from zraft.node.server.members.timeouts import AdaptiveTimeouts
from zraft.node.server.members.watermarks import WatermarkTable
from zraft.node.server.reads import client_confirmed
from zraft.node.server.reads.watches import WatchRegistry
from zraft.node.server.requests.user_changes import UnappliedChanges
from zraft.node.server.requests.users import UserChecks
from zraft.node.server.server import Server
from zraft.node.server.user_code.databases.checkpoints import Checkpointer
from zraft.node.server.user_code.early_renewals import EarlyRenewals
from zraft.node.server.user_code.forced_compaction import ForcedCompaction
from zraft.node.server.user_code.gate import RequestGate
from zraft.node.server.user_code.holds import Holds
from zraft.node.server.user_code.snapshots import SettledSnapshotter
from zraft.node.server.user_code.verification.processes import Processes
from zraft.node.server.user_code.verification.recorder import Recorder
from zraft.node.server.user_code.verification.repairs import Repairs
from zraft.node.server.user_code.verification.replies import DeferredReplies
from zraft.node.server.user_code.verification.verifier import ResultVerifier
from zraft.node.server.writes.forwards import Forwards
from zraft.node.server.writes.lessor import Lessor
from zraft.node.server.writes.results import WriteResults
from zraft.storage import directory
from zraft.storage.mark import EndMarkFile
from zraft.storage.spans import SpanIndex
from zraft.storage.wal import Wal
from zraft.testing.planted_bugs import (
    client_bugs,
    node_bugs,
    store_bugs,
)
from zraft.testing.planted_bugs.patches import Patch, always, do_nothing, never, patched
from zraft.testing.rafttest.core_disk import Disk
from zraft.testing.sim.env import node as sim_node
from zraft.transport import peers as peer_sockets


class Bug(NamedTuple):
    """A planted bug: what it does wrong, and which system had it."""

    what: str
    known_from: str
    patches: tuple[Patch, ...]


# Votes

_init = Raft.__init__
_take = outbox.take
_on_request_vote_response = election.on_request_vote_response
_next_read_id = reads._next_id
_lease_until_ms = leases.lease_until_ms
_maybe_hand_over = transfer.maybe_hand_over
_on_contact = Progress.on_contact
_back_up = replication._back_up


def _forget_vote(self: Raft, me: MemberId, recovered: Recovered, **rest: Any) -> None:
    hard_state = HardState(recovered.hard_state.term, NOBODY)
    _init(self, me, recovered._replace(hard_state=hard_state), **rest)


def _sending_early(kind: type[Message]) -> Callable[[RaftState], Ready | None]:
    """Return an `outbox.take` that lets messages of this kind leave before the sync."""

    def take(st: RaftState) -> Ready | None:
        ready = _take(st)
        if ready is not None:
            held = ready.messages_after_persist
            ready.messages += [message for message in held if type(message) is kind]
            ready.messages_after_persist = [m for m in held if type(m) is not kind]
        return ready

    return take


def _count_votes_twice(st: RaftState, m: RequestVoteResponse) -> None:
    """Count a duplicate grant as the vote of a member that has not answered."""
    attempt = st.attempt
    if attempt is not None and m.granted and attempt.vote_term == m.vote_term:
        doubled = m.pre_vote == (st.role is Role.PRE_CANDIDATE) and attempt.votes.get(m.src)
        silent = [voter for voter in st.configuration.voters if voter not in attempt.votes]
        if doubled and silent:
            attempt.votes[silent[0]] = True
    _on_request_vote_response(st, m)


# Quorums


def _half(voters: Sequence[MemberId]) -> int:
    return max(1, len(voters) // 2)


def _reached_by_half(values: Iterable[int]) -> int:
    ranked = sorted(values, reverse=True)
    return ranked[max(0, len(ranked) // 2 - 1)]


def _count_own_disk(st: RaftState, leadership: Leadership) -> None:
    """Count without the shortcut that needs true majorities: half of three is the leader alone."""
    replication.maybe_commit(st)


# The log


def _commit_by_counting(st: RaftState) -> None:
    leadership = st.leadership
    assert leadership is not None
    matches = {peer: progress.match_index for peer, progress in leadership.progress.items()}
    matches[st.me] = st.log.persisted_index
    index = quorum.reached_by_quorum(matches, st.configuration)
    if index > st.commit_index:
        replication.advance_commit(st, index)


def _commit_by_own_disk(st: RaftState) -> None:
    index = st.log.persisted_index
    if index > st.commit_index and st.log.term(index) == st.term:
        replication.advance_commit(st, index)


def _commit_at_own_sync(st: RaftState, leadership: Leadership) -> None:
    _commit_by_own_disk(st)


def _skip_commit_notification(st: RaftState, progress: Progress) -> None:
    progress.sent_commit = st.commit_index


def _go_on_deferring(leadership: Leadership) -> None:
    """Postpone the deadline of what is deferred, instead of sending it."""
    burst = leadership.burst
    if burst.is_deferring:
        burst.until_ms = burst.due_ms = leadership.heartbeat_ms


def _truncate_always(st: RaftState, m: AppendEntries) -> None:
    last_index = st.log.last_index
    if m.prev_log_index < last_index:
        st.log.truncate_from(m.prev_log_index + 1)
        st.notices.append(EntriesTruncated(m.prev_log_index + 1, last_index, m.src))
    if m.entries.terms:
        st.log.append(list(m.entries.terms), list(m.entries.payloads))
        terms = runs(m.entries.terms)
        st.notices.append(EntriesAppended(m.prev_log_index + 1, st.log.last_index, m.src, terms))


def _on_append_entries(
    st: RaftState, m: AppendEntries, *, commits_all: bool, acknowledges_all: bool
) -> None:
    """The production function with one of two lines changed."""
    if m.term < st.term:
        replication._refuse_term(st, m)  # as in production
        return
    replication.hear_leader(st, m.src, m.term)
    below = m.prev_log_index < st.log.compacted.index
    if not below and st.log.term(m.prev_log_index) != m.prev_log_term:
        replication._refuse(st, m)  # as in production
        return
    replication._append_new(st, m)  # as in production
    last = st.log.last_index
    replication.advance_commit(st, min(m.leader_commit, last if commits_all else m.last_new_index))
    match = last if acknowledges_all else m.last_new_index
    replication._answer(st, m, success=True, match_index=match)  # as in production


def _commit_past_match(st: RaftState, m: AppendEntries) -> None:
    _on_append_entries(st, m, commits_all=True, acknowledges_all=False)


def _acknowledge_all(st: RaftState, m: AppendEntries) -> None:
    _on_append_entries(st, m, commits_all=False, acknowledges_all=True)


# Reads


def _confirm_alone(st: RaftState, leadership: Leadership) -> None:
    waiting = []
    for pending in leadership.pending_reads:
        if pending.index > st.commit_index:
            waiting.append(pending)
        elif pending.asker == NOBODY:
            st.reads.append(ReadState(pending.read_id, pending.index))
        else:
            st.send(
                ReadIndexResponse(st.me, pending.asker, st.term, pending.read_id, pending.index)
            )
    leadership.pending_reads = waiting


def _confirmed_by_all_members(st: RaftState, leadership: Leadership) -> int:
    answered = [progress.acked_round for progress in leadership.progress.values()]
    by_all = quorum.reached_by_majority([leadership.round, *answered])
    return max(by_all, rounds.confirmed_round(st, leadership))


def _reuse_read_ids(st: RaftState) -> int:
    if st.leadership is not None:
        return _next_read_id(st)
    used = {asked.read_id for asked in st.asked_reads}
    return next(number for number in count(1) if number not in used)


def _read_ids_from_one(incarnation: int) -> int:
    return 1


def _refuse_with_the_old_round(st: RaftState, m: AppendEntries) -> None:
    replication._answer(st, m, success=False)


def _back_up_for_the_log(
    st: RaftState, leadership: Leadership, progress: Progress, m: AppendEntriesResponse
) -> None:
    if m.conflict_index:
        _back_up(st, leadership, progress, m)


# Leases and transfers


def _lease_from_answers(
    st: RaftState, _leadership: Leadership, progress: Progress, m: AppendEntriesResponse
) -> None:
    """Start the lease when the acknowledgements arrived, not when their round was sent."""
    length_ms = leases.length_ms(st.settings, m.promise_ms, m.drift_percent)
    progress.lease_until_ms = st.now_ms + length_ms


def _lease_after_timeout_now(st: RaftState) -> int:
    leadership = st.leadership
    if leadership is None:
        return 0
    sent, leadership.sent_timeout_now = leadership.sent_timeout_now, False
    until_ms = _lease_until_ms(st)
    leadership.sent_timeout_now = sent
    return until_ms


def _hand_over_early(st: RaftState, leadership: Leadership) -> None:
    under_way = leadership.transfer
    if under_way is not None and under_way.resend_ms is None:
        leadership.sent_timeout_now = True
        under_way.resend_ms = st.now_ms + st.settings.heartbeat_ms
        st.notices.append(TransferSent(under_way.target, st.now_ms - under_way.started_ms))
        st.send(TimeoutNow(st.me, under_way.target, st.term))
    _maybe_hand_over(st, leadership)


# Membership


def _reached_by_new_voters(values: Mapping[MemberId, int], configuration: Configuration) -> int:
    return quorum.reached_by_majority([values[voter] for voter in configuration.voters])


def _won_by_new_voters(
    votes: Mapping[MemberId, bool], configuration: Configuration
) -> quorum.VoteResult:
    return quorum.majority_result(votes, configuration.voters)


def _commit_by_committed(st: RaftState) -> None:
    """Use the newest committed configuration for the quorum, not the newest in the log."""
    leadership = st.leadership
    assert leadership is not None
    known = {peer: left.progress for peer, left in leadership.leaving.items()}
    known |= leadership.progress
    matches = {peer: progress.match_index for peer, progress in known.items()}
    matches[st.me] = st.log.persisted_index
    configuration = membership.committed_configuration(st)
    if not matches.keys() >= {*configuration.electorate}:
        return
    index = quorum.reached_by_quorum(matches, configuration)
    if index > st.commit_index and st.log.term(index) == st.term:
        replication.advance_commit(st, index)


def _end_promise_always(st: RaftState) -> None:
    st.promise_until_ms = 0


def _mark_steady(self: Progress, now_ms: int, gap_ms: int) -> None:
    _on_contact(self, now_ms, gap_ms)
    if self.catch_up is not None:
        self.catch_up.steady_since_ms = 0


# Snapshots

_covered = snapshots._covered


def _needed_unless_in_log(st: RaftState, index: int, term: int) -> str | None:
    return None if index <= st.commit_index else _covered(st, index, term)


def _needed_unless_committed(st: RaftState, index: int, term: int) -> str | None:
    return _covered(st, index, term) if index <= st.commit_index else None


PLANTED_BUGS = {
    "state-from-the-clock": Bug(
        "the replicated state depends on a local value, such as the time",
        "etcd #13766: members of one cluster with different data",
        (Patch(Replica, "start", node_bugs.apply_by_the_clock),),
    ),
    "digests-of-different-indices": Bug(
        "digests from different log indices are compared",
        "hash checks of live systems, which alarm about replicas that are merely behind",
        (Patch(DigestChecker, "_tell", node_bugs.report_newest_digest),),
    ),
    "fetch-outlives-leadership": Bug(
        "a former leader sends the entries that it had asked its disk for, in its new term",
        "TiKV #12026",
        (Patch(Raft, "on_fetched", node_bugs.send_without_leading),),
    ),
    "overwritten-entries-read-back": Bug(
        "entries are read back from the batch that first held their indices",
        "an index over a file that is only appended to, which misses a truncation",
        (Patch(SpanIndex, "replace_from", do_nothing),),
    ),
    "double-vote-after-restart": Bug(
        "a node forgets after a restart for whom it voted in the term",
        "PySyncObj #84, seaweedfs/raft #9",
        (Patch(Raft, "__init__", _forget_vote),),
    ),
    "vote-before-sync": Bug(
        "a vote is sent before it is on disk",
        "etcd #14370 for acknowledgements, sofa-jraft #1245",
        (Patch(outbox, "take", _sending_early(RequestVoteResponse)),),
    ),
    "reply-before-sync": Bug(
        "a follower acknowledges entries before they are on disk",
        "etcd #14370, where a single node answered before its sync",
        (Patch(outbox, "take", _sending_early(AppendEntriesResponse)),),
    ),
    "commit-old-term-by-counting": Bug(
        "a leader commits entries of older terms because a majority holds them (Figure 8)",
        "PySyncObj #169",
        (Patch(replication, "maybe_commit", _commit_by_counting),),
    ),
    "truncate-on-every-append": Bug(
        "an append truncates the entries after it, even without a conflict",
        "openraft 9540c904, raftos #26, CCF #5991",
        (Patch(replication, "_append_new", _truncate_always),),
    ),
    "commit-past-match": Bug(
        "a follower commits up to its own last entry, which no append has verified",
        "WRaft #118",
        (Patch(replication, "on_append_entries", _commit_past_match),),
    ),
    "no-up-to-date-check": Bug(
        "a vote goes to any candidate, however short its log",
        "openraft a48a3282",
        (Patch(RaftLog, "is_up_to_date", always),),
    ),
    "acknowledge-own-last-index": Bug(
        "a follower acknowledges its own last entry instead of the last one that matched",
        "CCF #6001",
        (Patch(replication, "on_append_entries", _acknowledge_all),),
    ),
    "quorum-off-by-one": Bug(
        "half of the voters count as a majority",
        "openraft #1802, hashicorp 163a55f",
        (
            Patch(quorum, "quorum_size", _half),
            Patch(state, "quorum_size", _half),
            Patch(quorum, "reached_by_majority", _reached_by_half),
            Patch(replication, "on_persisted", _count_own_disk),
        ),
    ),
    "stale-read-without-quorum": Bug(
        "a leader answers reads without confirming that it still leads",
        "etcd #20418, Xraft",
        (Patch(reads, "maybe_confirm", _confirm_alone),),
    ),
    "read-ids-reused": Bug(
        "a follower reuses the id of an earlier ReadIndex request",
        "etcd #20418, #21399",
        (Patch(reads, "_next_id", _reuse_read_ids),),
    ),
    "read-ids-restart": Bug(
        "read ids begin at 1 in each process, so an answer from before a restart serves a read",
        "zraft 0.4.3",
        (Patch(reads, "first_id", _read_ids_from_one),),
    ),
    "old-refusal-confirms-round": Bug(
        "the refusal of an append from an earlier term confirms a round of the current term",
        "zraft 0.5.0",
        (
            Patch(replication, "_refuse_term", _refuse_with_the_old_round),
            Patch(replication, "_rejects_log", always),
            Patch(replication, "_back_up", _back_up_for_the_log),
        ),
    ),
    "learners-confirm-reads": Bug(
        "a majority of all members confirms a read, even if only learners have answered",
        "thesis §6.4 read without §4.2.1",
        (Patch(reads, "confirmed_round", _confirmed_by_all_members),),
    ),
    "witness-term-ignored": Bug(
        "a client takes any answer of a voter for a yes, whatever term it names",
        "thesis §6.4 read without its third step",
        (Patch(ReadConfirmation, "decide", client_bugs.decide_by_any_answer),),
    ),
    "read-shares-an-earlier-question": Bug(
        "a read is confirmed by a question that was asked before it began",
        "etcd #20418, for ReadIndex",
        (Patch(ReadConfirmation, "begin", client_bugs.join_an_open_inquiry),),
    ),
    "witnessed-during-a-change": Bug(
        "a leader counts the new voters alone for a read, as soon as a change has begun",
        "etcd e515a67, for joint quorums",
        (Patch(client_confirmed, "stable_configuration", client_bugs.stable_at_once),),
    ),
    "witnesses-of-former-voters": Bug(
        "a leader does not check which voters its client counts",
        "Raft §6, Figure 10: two disjoint majorities",
        (
            Patch(
                client_confirmed.ClientConfirmedReads,
                "_answer",
                client_bugs.answer_for_any_voters,
            ),
        ),
    ),
    "lease-from-answers": Bug(
        "a lease counts from when the answers arrived",
        "etcd-io/raft #166, sofa-jraft #25",
        (Patch(leases, "on_round_answered", _lease_from_answers),),
    ),
    "refusal-ends-promise": Bug(
        "voters treat a refused connection as the leader's death, and stop honouring its lease",
        "zraft 0.1.0 over tcp: behind a firewall that answers with RST, 967 reads were stale",
        (Patch(leases, "end_promise", _end_promise_always),),
    ),
    "promise-from-before-receive": Bug(
        "a follower counts its lease promise from a clock reading taken before it received",
        "zraft 0.5.0",
        (Patch(Iteration, "_take_messages", node_bugs.take_messages_at_the_old_time),),
    ),
    "outdated-hint-ends-promise": Bug(
        "a hint that the leader's earlier process is gone ends the promise to its current one",
        "zraft 0.5.0",
        (Patch(Iteration, "run", node_bugs.run_with_any_hint),),
    ),
    "lease-survives-transfer": Bug(
        "a leader keeps its lease after sending TimeoutNow",
        "openraft #1747, etcd-io/raft #99",
        (Patch(leases, "lease_until_ms", _lease_after_timeout_now),),
    ),
    "transfer-before-caught-up": Bug(
        "TimeoutNow is sent before the target holds the whole log",
        "thesis §3.10 read without its second step",
        (Patch(transfer, "maybe_hand_over", _hand_over_early),),
    ),
    "vote-at-first-contact": Bug(
        "a learner is promoted as soon as it has the log, even over an unstable connection",
        "moby #23784, etcd #6420: a new voter that could not be reached took the quorum",
        (Patch(Progress, "on_contact", _mark_steady),),
    ),
    "nobody-hears-of-moves": Bug(
        "address announcements are ignored, so moved and stale members stay unreachable",
        "consul #1580, rqlite #695: no leader ever again after all addresses had changed",
        (Patch(Gossip, "on_here", do_nothing),),
    ),
    "joint-by-one-majority": Bug(
        "in a joint configuration the majority of the new voters is enough",
        "etcd e515a67, openraft 447dc11c (the joint part is dropped)",
        (
            Patch(replication, "reached_by_quorum", _reached_by_new_voters),
            Patch(election, "vote_result", _won_by_new_voters),
        ),
    ),
    "configuration-counts-when-committed": Bug(
        "a leader counts by its newest committed configuration, not by the newest in its log",
        "NuRaft #67, andy-yx-chen/jraft #1",
        (Patch(replication, "maybe_commit", _commit_by_committed),),
    ),
    "wiped-node-keeps-its-id": Bug(
        "a node whose disk is gone creates a new log and continues under its old id",
        "braft #292, openraft #898: followers that start again with an empty directory",
        (
            Patch(sim_node, "open_disk", node_bugs.open_or_make),
            Patch(Disk, "lose", node_bugs.lose_and_forget),
        ),
    ),
    "old-snapshot-rolls-back": Bug(
        "a snapshot is installed although all that it covers is committed here",
        "openraft ac3e5a89",
        (
            Patch(snapshots, "_covered", _needed_unless_in_log),
            Patch(snapshots, "_lacks_last_entry", always),
        ),
    ),
    "snapshot-drops-suffix": Bug(
        "a snapshot of a prefix replaces the whole log",
        "camunda #6092; Raft Fig. 13 read without its sixth rule",
        (
            Patch(snapshots, "_covered", _needed_unless_committed),
            Patch(snapshots, "_lacks_last_entry", always),
        ),
    ),
    "repeats-known-at-the-door-only": Bug(
        "duplicates are detected when a request arrives, but not when its entry is applied",
        "thesis §6.3 read without its last step",
        (Patch(SessionTable, "begin", node_bugs.begin_without_dedup),),
    ),
    "only-the-last-result-kept": Bug(
        "a session keeps only its newest result, although several writes are in flight",
        "thesis §6.3 for clients with one request at a time, used for others",
        (Patch(SessionTable, "keep", node_bugs.keep_the_last),),
    ),
    "run-judged-by-its-first-entry": Bug(
        "a batch of writes is answered ok, although another leader's entries replaced its end",
        "Raft §5.3: a leader may be deposed with only a part of a batch replicated",
        (Patch(WriteResults, "on_batch", node_bugs.trust_the_rest_of_a_batch),),
    ),
    "session-expires-by-local-clock": Bug(
        "each node decides by its own clock whether a session has expired",
        "databend #7325, copycat #40: expiry by the time of the replica, not of the entry",
        (
            Patch(Server, "flush", node_bugs.flush_by_the_clock),
            Patch(SessionTable, "begin", node_bugs.begin_by_the_clock),
        ),
    ),
    "answered-at-own-sync": Bug(
        "the leader commits, and answers, as soon as its own disk has the entry",
        "MongoDB with w:1, which lost acknowledged writes in Jepsen's first test of it",
        (
            Patch(replication, "maybe_commit", _commit_by_own_disk),
            Patch(replication, "on_persisted", _commit_at_own_sync),
        ),
    ),
    "idle-leader-keeps-news": Bug(
        "followers learn of a commit only with the next entry or heartbeat",
        "hashicorp/raft: up to twice CommitTimeout later",
        (Patch(replication, "_send_commit", _skip_commit_notification),),
    ),
    "lagging-follower-never-fed": Bug(
        "a thrifty leader never sends a follower what it deferred during a burst",
        "thrifty replication read without its fallback to all replicas",
        (Patch(thrift, "release", _go_on_deferring),),
    ),
    "work-stranded-by-a-skipped-pass": Bug(
        "committed entries wait for the next input, because nothing marks them as work",
        "the lost wake-up of an event loop with a dirty flag",
        (Patch(Raft, "on_applied", node_bugs.apply_without_another_pass),),
    ),
    "quick-turn-keeps-old-deadline": Bug(
        "a timer that a quick turn sets fires only with the next periodic full turn",
        "an event loop that caches its timeout",
        (Patch(Iteration, "run_quickly", node_bugs.run_with_the_old_deadline),),
    ),
    "duplicate-reply-counted-twice": Bug(
        "a vote that arrives twice counts twice",
        "PySyncObj",
        (Patch(election, "on_request_vote_response", _count_votes_twice),),
    ),
    "later-member-is-a-stranger": Bug(
        "a host that is put back to a time before others joined runs as a second cluster",
        "zraft 0.6.0",
        (Patch(TokenLedger, "is_token", never),),
    ),
    "token-remembered-in-memory": Bug(
        "after a restart, a sound node takes a token that it has made for proof of a rollback",
        "a promise that is sent before it is durable",
        (Patch(TokenLedger, "_save", node_bugs.save_series_only),),
    ),
    "lost-record-disowns-its-tokens": Bug(
        "a sound node stops because its record of tokens is gone",
        "a missing file taken for an empty one",
        (Patch(TokenLedger, "_derive", node_bugs.derive_without_series),),
    ),
    "refused-copy-makes-a-token": Bug(
        "a copy makes a token before it is refused, and that token stops the real directory",
        "zraft 0.6.0 did the same with the boot count",
        (Patch(TokenExchange, "_takes_part", always),),
    ),
    "refused-start-keeps-its-count": Bug(
        "after a copy was refused, the member's real directory is retired as a copy",
        "zraft 0.6.0",
        (Patch(peer_sockets, "_takes_part", always),),
    ),
    "copy-provisional-after-voting": Bug(
        "a copy that has voted is forgotten, so the real directory may vote again",
        "a member that comes back without its vote",
        (Patch(peer_sockets, "_takes_part", never),),
    ),
    "found-damage-only-logged": Bug(
        "a node that has read a damaged segment looks sound, and will not start again",
        "zraft 0.6.0",
        (Patch(Wal, "damaged_segment", do_nothing),),
    ),
    "replace-advised-without-quorum": Bug(
        "an error advises `node replace` although no quorum is left",
        "zraft 0.6.0",
        (Patch(failures, "can_replace", always),),
    ),
    "watch-resumes-at-now": Bug(
        "a watcher that resumes, on any node, misses the events in between",
        "ZooKeeper's one-time watches, by design",
        (Patch(KV, "watch", store_bugs.watch_from_now),),
    ),
    "watch-repeats-a-revision": Bug(
        "a watcher receives the revision at which it resumes a second time",
        "etcd #17247 also doubled events",
        (Patch(KV, "changes", store_bugs.repeat_last_revision),),
    ),
    "compaction-not-told": Bug(
        "a watch from a compacted revision silently skips the compacted events",
        "etcd #18089 and #19179 also lost events to compaction",
        (Patch(KV, "changes", store_bugs.skip_compacted),),
    ),
    "one-event-for-each-revision": Bug(
        "a watcher receives only one of the changes of a transaction",
        "a revision taken for the id of an event",
        (Patch(KV, "changes", store_bugs.one_event_per_revision),),
    ),
    "progress-hides-a-dropped-reply": Bug(
        "a progress notification moves a watcher past an event that never reached it",
        "etcd #15220: progress was not in step with the stream of events",
        (Patch(subscriptions, "_has_all_parts", store_bugs.trust_any_progress),),
    ),
    "lease-ends-at-election": Bug(
        "leases expire early under a new leader whose clock is ahead",
        "expiry by wall clocks, as in Redlock",
        (Patch(roles, "_last_log_time_ms", store_bugs.log_time_of_a_fast_clock),),
    ),
    "renewal-only-acknowledged": Bug(
        "a lease expires although its renewal was acknowledged",
        "etcd #15247: an old leader revoked renewed leases",
        (Patch(Leases, "renew", store_bugs.renew_nothing),),
    ),
    "commit-forgotten-at-restart": Bug(
        "a member that restarts lets a leader overwrite the last copy of committed entries",
        "zraft 0.6.0; Raft itself, whose commit index is volatile",
        (Patch(CommitPoint, "__init__", node_bugs.start_unbound),),
    ),
    "snapshot-hides-another-history": Bug(
        "a snapshot of a history that lacks committed entries replaces their last copy",
        "zraft 0.6.0",
        (Patch(CommitPoint, "check_starts", node_bugs.find_nothing),),
    ),
    "snapshot-before-term-starts": Bug(
        "a member takes a snapshot or entries before it could compare the leader's history",
        "a check whose input may be lost",
        (Patch(DataLossGuard, "_awaits_starts", node_bugs.find_nothing),),
    ),
    "term-led-twice-passes": Bug(
        "two histories that reach the same term seem to match",
        "zraft 0.6.0",
        (Patch(CommitPoint, "learn", node_bugs.learn_without_leaders),),
    ),
    "vote-below-a-known-commit": Bug(
        "a member votes for a log that ends before an entry that it was told is committed",
        "zraft 0.6.0",
        (Patch(WatermarkTable, "committed_index", node_bugs.find_nothing),),
    ),
    "leader-credited-with-own-commit": Bug(
        "a follower that lags forgets how far its leader had got",
        "zraft 0.6.0",
        (Patch(WatermarkTable, "_learn_holds", node_bugs.credit_own_commit),),
    ),
    "deposed-leader-stops-a-member": Bug(
        "a late append of a deposed leader stops a sound node",
        "Leader Completeness, taken to hold for earlier terms",
        (Patch(DataLossGuard, "_check_leader", node_bugs.judge_any_leader),),
    ),
    "commit-recorded-before-its-term": Bug(
        "after a crash, a member knows of a commit from a term that it has not reached",
        "two files that are synced in the wrong order",
        (Patch(CommitPoint, "advance", node_bugs.advance_in_any_term),),
    ),
    "silent-while-loading": Bug(
        "restored members elect a leader while the one that knows better loads",
        "zraft 0.6.0",
        (Patch(EarlyAnswers, "on_step", node_bugs.find_nothing),),
    ),
    "stale-mark-counts": Bug(
        "the mark of a later run refuses a copy that was put back over the directory",
        "zraft 0.6.0",
        (Patch(directory, "has_stale_marks", node_bugs.find_nothing),),
    ),
    "mark-slots-share-a-page": Bug(
        "one torn page destroys both slots of the mark, and a sound node is refused",
        "zraft 0.6.0",
        (Patch(EndMarkFile, "allow_format_2", node_bugs.find_nothing),),
    ),
    "expiry-waits-for-a-lost-entry": Bug(
        "a node that leads again waits for an index of its old term, and expires no lease",
        "zraft 0.4.3; etcd #9935 also kept the keys of expired leases",
        (Patch(Lessor, "_awaits_own_entry", store_bugs.await_index_of_any_term),),
    ),
    "only-leaders-free-leases": Bug(
        "followers keep a timer for every lease that has ended",
        "zraft 0.4.3",
        (
            Patch(Leases, "add", store_bugs.add_with_timer),
            Patch(Leases, "next_expiry_ms", store_bugs.pop_timers_when_asked),
        ),
    ),
    "ttl-leaves-its-lease": Bug(
        "each put with a ttl leaves the key's former lease behind, until leases fill the store",
        "zraft 0.4.3",
        (Patch(Keyspace, "end_vacated", store_bugs.keep_vacated),),
    ),
    "history-fills-the-store": Bug(
        "a store without keys refuses writes, because its history takes all the room",
        "zraft 0.4.3; etcd #7986, by design",
        (Patch(quota, "make_room", store_bugs.refuse_before_trimming),),
    ),
    "transaction-half-applied": Bug(
        "a transaction that is refused at a later step keeps its earlier ones",
        "Redis's MULTI, by design",
        (
            Patch(store, "check_steps", do_nothing),
            Patch(txn, "do_set", store_bugs.check_and_set),
        ),
    ),
    "lock-line-sorted-by-name": Bug(
        "a client whose key sorts first takes a lock that another one holds",
        "ZooKeeper's lock recipe, sorted by whole names",
        (Patch(wait_queue, "in_order", store_bugs.in_order_of_names),),
    ),
    "slow-result-dropped": Bug(
        "a client gives each attempt up after a second, so no slower write ever succeeds",
        "zraft 0.6.0",
        (
            Patch(Node, "set_aside", client_bugs.forget_attempt),
            Patch(timers, "reply_due_ms", client_bugs.due_after_a_second),
        ),
    ),
    "any-reply-restarts-the-timer": Bug(
        "a request stays at a node that cannot serve it, as long as that answers stale reads",
        "zraft 0.6.0",
        (Patch(timers, "reply_due_ms", client_bugs.due_when_silent),),
    ),
    "short-timeout-strands-others": Bug(
        "after one call has timed out at a node that hangs, the others there never move",
        "zraft 0.6.0",
        (Patch(ClientCore, "_expire", client_bugs.expire_and_strand),),
    ),
    "dead-connection-kept": Bug(
        "a client keeps a silent connection for as long as it awaits a reply there",
        "zraft 0.7.0",
        (Patch(NodeTable, "plan_replacements", do_nothing),),
    ),
    "dead-forwarding-kept": Bug(
        "a follower keeps forwarding on a connection that carries nothing",
        "zraft 0.7.0",
        (Patch(Forwards, "check_silence", do_nothing),),
    ),
    "watch-left-on-dead-connection": Bug(
        "a client replaces a dead connection, but its watches stay there",
        "zraft 0.7.0, for a gateway's watches",
        (Patch(ClientCore, "on_replaced", client_bugs.leave_subscriptions),),
    ),
    "timeouts-never-grow": Bug(
        "no vote fits into the election timeout if all disks or links are slow",
        "zraft 0.7.0",
        (Patch(AdaptiveTimeouts, "_decide", do_nothing),),
    ),
    "revoked-lease-renewed-early": Bug(
        "a leader answers a renewal early, although an entry before it revokes the lease",
        "a design that answers each renewal once it is committed",
        (Patch(EarlyRenewals, "_doubt", do_nothing),),
    ),
    "expired-lease-renewed-early": Bug(
        "a leader answers a renewal early, although the lease has run out before it",
        "a design that answers each renewal once it is committed",
        (Patch(EarlyRenewals, "_renew", store_bugs.renew_at_any_time),),
    ),
    "merged-rights-outlive-a-change": Bug(
        "a node keeps a user's merged ranges when a role changes",
        "etcd #14571, after a snapshot",
        (Patch(UserTable, "_forget_merged", do_nothing),),
    ),
    "user-ids-return-after-a-snapshot": Bug(
        "a restarted node gives a new user the id of a deleted one",
        "etcd #11651, where a counter differed after a restart",
        (Patch(UserTable, "_head", node_bugs.head_without_last_id),),
    ),
    "watch-outlives-its-right": Bug(
        "an open watch goes on after its right was revoked",
        "etcd 3.4, by design",
        (Patch(UserChecks, "revoked", node_bugs.revoke_nothing),),
    ),
    "restarted-node-trusts-old-rights": Bug(
        "a node without a leader answers from users that its own log has replaced",
        "zraft 0.7.0",
        (Patch(UserChecks, "is_outdated", never),),
    ),
    "released-change-of-users-is-missed": Bug(
        "a start overlooks a change of users among the entries that only the disk has",
        "a search of the log in memory",
        (Patch(UnappliedChanges, "add_released", node_bugs.forget_released),),
    ),
    "shared-watch-overtakes-a-revocation": Bug(
        "a gateway gets a value before it hears of the revocation that precedes it",
        "zraft 0.7.0, whose gateways polled",
        (Patch(WatchRegistry, "note_rights", do_nothing),),
    ),
    "anonymous-write-overtakes-enable": Bug(
        "a leader judges a write by a table that an earlier entry is about to change",
        "zraft 0.6.0, whose gateways checked against a copy",
        (Patch(UserChecks, "_is_table_final", always),),
    ),
    "token-goes-back": Bug(
        "tokens count the waiters, so a later holder can get a smaller one",
        "a counter that ends with the lock's keys",
        (Patch(wait_queue, "in_order", store_bugs.tokens_from_queue_length),),
    ),
    "answered-before-settled": Bug(
        "a node answers from results that no other member has confirmed",
        "zraft 0.7.0, whose restarted leader acknowledged a new fee beside old followers",
        (Patch(DeferredReplies, "_shows_state", never),),
    ),
    "record-kept-in-memory": Bug(
        "a node that starts does not know what its log computed before",
        "zraft 0.7.0, where a restart turned a balance of 90 into 50",
        (
            Patch(Recorder, "write", node_bugs.record_in_memory),
            Patch(Recorder, "write_decision", node_bugs.record_in_memory),
            Patch(Recorder, "write_vote", node_bugs.vote_in_memory),
        ),
    ),
    "vote-not-recorded": Bug(
        "a follower votes for a result, and has forgotten that after a restart",
        "zraft 0.14.0, where edited followers could replace the result of a silent leader",
        (Patch(Recorder, "write_vote", node_bugs.vote_in_memory),),
    ),
    "follower-counts-votes": Bug(
        "a follower takes the leader's digest and its own for a quorum",
        "zraft 0.14.0, in which each node counted for itself",
        (Patch(ResultVerifier, "_settle_calls", node_bugs.settle_by_own_vote),),
    ),
    "tie-never-broken": Bug(
        "an edited member and a sound one wait for a third that is down",
        "a vote that needs a majority",
        (Patch(ResultVerifier, "_break_tie", do_nothing),),
    ),
    "tie-goes-to-the-edit": Bug(
        "the member with the code that has run so far gives way, and the edited one stays",
        "a tie-break that knows nothing of builds",
        (Patch(ResultVerifier, "_loses_ties", node_bugs.has_old_build),),
    ),
    "unsettled-state-in-a-snapshot": Bug(
        "a snapshot keeps a result that turns out to be wrong",
        "zraft 0.7.0, where undoing an edit did not help after a snapshot",
        (Patch(SettledSnapshotter, "_defers", never),),
    ),
    "unsettled-rows-committed": Bug(
        "a database stores a result that turns out to be wrong",
        "a group commit that knows only its size and its age",
        (Patch(Checkpointer, "on_entries", node_bugs.commit_at_once),),
    ),
    "stop-leaves-commands": Bug(
        "a clean stop takes no snapshot, so new code replays old commands",
        "zraft 0.7.0",
        (Patch(SettledSnapshotter, "save_at_stop", node_bugs.save_nothing),),
    ),
    "old-commands-reach-new-code": Bug(
        "a start with another build keeps old commands for a member that lags",
        "zraft 0.7.0, which kept 10,000 entries behind a snapshot",
        (Patch(ForcedCompaction, "after_start", do_nothing),),
    ),
    "hold-lets-commands-pass": Bug(
        "commands of a class enter the log during a deploy",
        "a rolling restart, which runs old and new code side by side",
        (Patch(Holds, "concerns", never),),
    ),
    "new-leader-misses-the-hold": Bug(
        "a new leader takes commands before it has applied the hold in its log",
        "a leader that acts before it has committed in its term (Raft thesis §6.4)",
        (Patch(Holds, "may_be_holding", property(node_bugs.knows_only_applied_holds)),),
    ),
    "ready-before-the-cut": Bug(
        "a node says that its code may change while its log has old commands",
        "a deploy that relies on clean stops",
        (
            Patch(ForcedCompaction, "compact_through", do_nothing),
            Patch(ForcedCompaction, "has_dropped", always),
        ),
    ),
    "released-with-mixed-builds": Bug(
        "the leader ends a hold while some members run the old code",
        "an upgrade that is finalized by the leader's version alone",
        (Patch(Holds, "_is_over", node_bugs.is_over_for_the_leader),),
    ),
    "hold-names-no-code": Bug(
        "a rollback releases the commands to the code that it was to remove",
        "zraft 0.8.0, whose leader released for any new build",
        (Patch(Holds, "hold", node_bugs.hold_for_any_code),),
    ),
    "old-process-outlives-a-deploy": Bug(
        "a member that was cut off during a deploy goes on with its old data files",
        "zraft 0.8.0, which took equal builds for equal code",
        (Patch(Processes, "check_release", never),),
    ),
    "old-build-outlives-a-deploy": Bug(
        "a member that was down during a deploy serves with the old code",
        "zraft 0.8.0",
        (Patch(Processes, "check_build", do_nothing),),
    ),
    "query-before-its-migration": Bug(
        "a node with the new code runs a query on the tables of the old code",
        "zraft 0.8.0, where queries failed while a column was deployed",
        (Patch(RequestGate, "awaits_migration", property(never)),),
    ),
    "differing-nodes-stop": Bug(
        "a majority stops for a result that the remaining member could send",
        "zraft 0.8.0, where one OSError on two nodes cost the quorum",
        (Patch(Repairs, "begin", node_bugs.stop_at_once),),
    ),
}


def plant(name: str) -> None:
    """Plant a bug in this process permanently."""
    for patch in PLANTED_BUGS[name].patches:
        setattr(patch.owner, patch.name, patch.function)


@contextmanager
def planted(name: str) -> Iterator[Bug]:
    """Plant a bug in this process until the context ends."""
    with patched(PLANTED_BUGS[name].patches):
        yield PLANTED_BUGS[name]
