"""Decides which applied entries are *settled*. A node answers, records and snapshots no others.

An entry that ran the user's code is settled once this node's digest after it equals

    1  a claim: its own verified digest, or that of a peer, or
    2  on the leader, the digest for which a quorum has voted (`votes`).

Any other entry is settled as soon as those before it are. A node applies only a few entries ahead
of the settled ones (`apply_limit`). A node whose digest differs from a claim gets a snapshot, or
stops (`repairs`).
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from zraft.core.messages import DigestReport, Message
from zraft.core.model import NOBODY, MemberId
from zraft.core.records import new_record
from zraft.core.state import FAR_MS
from zraft.errors import CorruptLogError, MachineError
from zraft.machine.build import Build
from zraft.machine.replica import Replica
from zraft.node.server.environment import Environment
from zraft.node.server.user_code.verification import refusals
from zraft.node.server.user_code.verification.apply_limit import ApplyLimit
from zraft.node.server.user_code.verification.claims import Claims
from zraft.node.server.user_code.verification.early_commands import EarlyCommands
from zraft.node.server.user_code.verification.findings import Findings
from zraft.node.server.user_code.verification.processes import Processes
from zraft.node.server.user_code.verification.recorder import Recorder
from zraft.node.server.user_code.verification.repairs import Repairs
from zraft.node.server.user_code.verification.replies import DeferredReplies
from zraft.node.server.user_code.verification.reports import (
    WAIT_POLLS,
    WINDOW,
    Claim,
    Position,
    Reports,
    answer_while_loading,
)
from zraft.node.server.user_code.verification.ties import Tie
from zraft.node.server.user_code.verification.votes import Votes
from zraft.protocol.entries import Entry
from zraft.storage.settled import VerifiedDigest, VerifiedDigestFile

POLL_MS = 50  # between two questions to the peers, while this node waits for them
IDLE_POLL_MS = 1_000  # the same, while it only lacks an answer
CALLS_MS = 1_000  # for how long after a call a leader announces each commit at once


class VerificationPorts(NamedTuple):
    """What a node with a user's code needs in order to settle."""

    build: Build
    file: VerifiedDigestFile
    incarnation: int
    name_of: Callable[[MemberId], str]
    boot_id: str = ""

    def answer_while_loading(self, question: DigestReport) -> DigestReport:
        """Return the answer to a peer's report, before the node has a verifier."""
        return answer_while_loading(question, self.incarnation, self.build, self.file.verified)


class ResultVerifier:
    """Settles one node's entries, around each iteration and each slice. Implements `ApplyGate`."""

    def __init__(
        self,
        env: Environment,
        replica: Replica,
        code: VerificationPorts,
        *,
        awaiting_snapshot: Callable[[], Iterable[MemberId]],
    ) -> None:
        """Read the verified digest. Call `start` once the replica has its snapshot.

        `awaiting_snapshot` returns the followers for which this node has yet to take a snapshot.
        """
        raft, peers, report = env.raft, env.peers, env.report
        st = self._st = raft.state
        self.build = code.build
        self.replies = DeferredReplies(env.replies, st, self._unanswerable_index)
        """The port through which the node must send all replies."""
        self.settled_index = 0
        self.is_paused = False
        """Whether the next entries wait until those before them are settled."""
        self.is_stopping = False
        """Whether no request needs more entries, and the node wants to take its last snapshot."""
        self.is_starting = True
        """Whether this process has yet to catch up with a leader."""
        self.was_unsettled = False
        """Set while work has to wait for settled state. Whoever does that work resets it."""
        self.calls_until_ms = 0
        """Until then, a leader is likely to wait for this node's vote."""
        self.is_damaged = False
        """Whether a scan has proved this node's tables damaged."""
        self.due_ms = st.now_ms
        """When `end_iteration` has a question to send."""
        self._awaiting_snapshot = awaiting_snapshot
        self._raft = raft
        self._replica = replica
        self._history = replica.history
        recorder = self._recorder = Recorder(code.file, code.build, code.boot_id, st, report)
        self._earlier_build = recorder.common_build
        self.has_new_build = self._earlier_build not in (None, code.build)
        """Whether this process started with another build than the members last had in common."""
        reports = self.reports = Reports(st, peers, replica.history, code.build, code.incarnation)
        self.repairs = Repairs(raft, reports, report)
        self.processes = Processes(raft, replica, reports, recorder)
        self.findings = Findings(st, replica, reports, report, code.name_of)
        self.early = EarlyCommands(st, replica, reports, recorder)
        self.build_of = reports.build_of
        self.name_of = code.name_of
        self._limit = ApplyLimit(replica, recorder, self._has_one_build)
        self._claims = Claims(st, replica.history, reports, recorder)
        self._votes = Votes(raft, replica.history, reports, recorder)
        self._claim = Claim(0, 0)  # the last settled call, or the snapshot
        self._compared_index = 0  # what was applied at the last comparison
        self._call_index = 0  # the last call at that time, unless it is settled
        self._round_index = 0  # how far a leader applies before it waits for votes
        self._promisers: Collection[MemberId] = ()  # whom this leader asks for promises,
        self._promisers_term = 0  # in this term
        self._promised_index = 0  # settled by promises, until a quorum has that state
        self._start_index = 0  # how far the others had settled when this process began
        self._suspects: set[int] = set()  # the last entries that may have failed on this host alone
        self._is_replaced = False  # a snapshot is being restored
        self._has_only_durable_code = _has_only_durable_code(replica)
        self._stalled_polls = 0  # for which nothing was settled, with no claim left to reach

    def start(self) -> None:
        """Begin at the snapshot, and replay the log as far as the verified digest covers it."""
        self.on_restored()
        if self._recorder.verified.index > self.settled_index:
            # This needs no quorum, so an edit is refused even if no other node is left to lead.
            self._raft.on_applied_before(self._recorder.verified.index)

    @contextmanager
    def naming_changes(self) -> Iterator[None]:
        """Say what has changed if this block cannot restore the snapshot, which may be whole."""
        try:
            yield
        except (CorruptLogError, MachineError) as error:
            if self._earlier_build is not None and self.has_new_build:
                refusals.add_changes(error, self.build, self._earlier_build)
            raise

    # State

    @property
    def last_call_index(self) -> int:
        """How far this node has run the user's code, in this process or an earlier one.

        After a power cut, the verified digest may lag behind the snapshot and the stored tables.
        """
        stored = (runner.stored_index for runner in self._replica.durables or ())
        return max(self._replica.last_call_index, self._recorder.verified.index, *stored)

    @property
    def builds_may_differ(self) -> bool:
        """Whether a member may run another build."""
        return self.reports.may_differ()

    @property
    def is_idle(self) -> bool:
        """Whether quick iterations will do."""
        is_waiting = self._stalled_polls > 1 or self.early.polls
        return not (self.is_starting or is_waiting or self.repairs.cause)

    @property
    def dispute(self) -> str:
        """Why this node settles nothing, once it has waited for a while; to follow its name."""
        if self.repairs.cause is not None:
            return "lacks a result that no running voter has" if self.repairs.awaited_voters else ""
        if self._stalled_polls <= 2 * WAIT_POLLS or self._st.leadership is None:
            return ""
        index, _, digest = self._recorder.vote
        return self.findings.dispute(self.settled_index, (index, digest))

    @property
    def awaited_voters(self) -> list[MemberId]:
        """The silent voters that could end the dispute."""
        if self.repairs.cause is not None:
            return self.repairs.awaited_voters
        heard = {self._st.me, *self.reports.recent(self._st.now_ms)}
        return sorted({*self._st.configuration.electorate} - heard) if self.dispute else []

    @property
    def warnings(self) -> list[str]:
        """What an operator should know, as sentences that follow this node's name."""
        cause = self.repairs.cause
        texts = cause and f"waits for a snapshot, because {cause.what}", self.findings.unchecked
        return [text for text in texts if text]

    def has_replayed(self) -> bool:
        """Return whether this process has reproduced the results that earlier ones settled."""
        return self.settled_index >= self._recorder.verified.index

    def is_settled(self) -> bool:
        """Return whether all of the present state is settled."""
        return not self._unsettled_index()

    def _unsettled_index(self) -> int:
        """Return the last entry that ran the user's code, if it is not settled; otherwise 0."""
        replica = self._replica
        if self._is_replaced:
            return self._call_index
        if self.repairs.cause is not None:
            return replica.applied.index
        if replica.applied.index == self.settled_index:
            return 0
        index, durables = replica.last_call_index, replica.durables
        if index <= self.settled_index:
            return 0
        notes_vouch = self._has_only_durable_code and not (durables and durables.has_open_groups)
        if notes_vouch and self.settled_index >= self._recorder.unchecked_index:
            return 0  # a replay has taken the results from the journal, which has only settled ones
        return index

    def _unanswerable_index(self) -> int:
        """Return the entry that a reply from the present state has to wait for, or 0."""
        return self._unsettled_index() or self._promised_index

    def _has_one_build(self) -> bool:
        return self._recorder.common_build == self.build and not self.builds_may_differ

    def _loses_ties(self) -> bool:
        """Return whether an edit, or a failure of this host, may explain another result."""
        has_failed = self.settled_index + 1 in self._suspects  # what both sides share is settled
        is_edited = self._recorder.common_build != self.build
        return is_edited or self.is_damaged or (has_failed and not self.builds_may_differ)

    # Input

    def on_report(self, report: DigestReport, now_ms: int) -> None:
        """Take a peer's report, and settle what it confirms; StorageError."""
        if self.is_starting and self.reports.current(report.src) is None:
            self._start_index = max(self._start_index, report.claim_index)
        self.reports.take(report, now_ms)
        if report.promise_index > self.settled_index:
            self._votes.promise(report)
        if self._call_index or self._promised_index:
            self._compare(now_ms)

    def on_suspect(self, index: int) -> None:
        """Note that the running entry may have failed on this host alone."""
        if index > self._replica.applied.index:
            self._suspects = {index, *(at for at in self._suspects if at > self.settled_index)}

    def on_replaced(self) -> None:
        """Stop checking the present state, because a snapshot is about to replace it."""
        self._call_index = self._unsettled_index()
        self._is_replaced, self.is_paused = True, False

    def on_restored(self) -> None:
        """Continue from a snapshot. Only settled state goes into one."""
        self.settled_index = self._limit.index = self._replica.applied.index
        self._claim = Claim(self.settled_index, self._replica.running_digest)
        self._is_replaced, self.reports.has_news = False, True
        self._call_index = self._promised_index = self._stalled_polls = self.early.polls = 0
        self._limit.goal, self._limit.blocked_polls = None, 0
        self.replies.drop()
        self._claims.objection = None
        self.repairs.on_restored()

    def on_diverged(self) -> None:
        """Erase the verified digest after a lost vote, so that a restart can repair the node."""
        self._recorder.erase()

    def on_stop(self) -> None:
        """Make the verified digest durable."""
        self._recorder.on_stop()

    # Around a slice of entries, and an iteration

    def begin_slice(self) -> bool:
        """Return whether entries may be applied now. If so, `end_slice` must follow."""
        self.processes.note_leader()
        # Each further slice would leave the state unsettled again.
        self.is_paused = self.is_stopping and self.is_settled()
        return not self.is_paused

    def admit(self, entries: list[Entry]) -> int:
        """Return how many of the next entries may be applied now."""
        count = 0
        if self.repairs.cause is None:
            if is_settled := self.is_settled():
                self._round_index = min(self._st.commit_index, self._replica.applied.index + WINDOW)
            count = self._limit.admit(entries, is_settled=is_settled)
        if count and self.early.databases:
            count = min(count, self.early.admit(entries))
        self.is_paused = not count
        return count

    def end_slice(self, now_ms: int) -> None:
        """Settle and record what can be, before the replies leave; StorageError."""
        if self._replica.applied.index != self._compared_index:
            self._compare(now_ms)

    def begin_iteration(self, now_ms: int) -> None:
        """Settle what can be, also under a new leader; ChangedResultError, StorageError."""
        self.processes.note_leader()
        if self._recorder.vote.index > self.settled_index:
            self._votes.drop_void_vote()
        self._compare(now_ms)
        if self._is_replaced:
            return
        if self.repairs.cause is None and self._claims.must_give_way():
            self._give_way(now_ms)
        if self.repairs.cause is not None:  # a long entry may have ended since the last iteration
            index = self._replica.applied.index
            if self._replica.is_mid_entry and not self._replica.is_mid_call:
                index += 1  # an entry in slices is applied to its end, even during the restore
            self._raft.want_snapshot(max(index, self.last_call_index))

    def end_iteration(self, now_ms: int) -> None:
        """Count the time that this node has waited, and ask the peers if that is long."""
        self.processes.check_build()
        st, applied, reports = self._st, self._replica.applied, self.reports
        if now_ms >= self._recorder.sync_due_ms:
            self._recorder.sync_regularly(now_ms)
        is_settled = self.is_settled()
        if is_settled and applied.term == st.term and st.leader_id != NOBODY:
            replayed_index = max(self._start_index, self._recorder.verified.index)
            self.is_starting &= applied.index < replayed_index
            is_new = self._recorder.common_build != self.build
            if is_new and not (self.is_starting or self.builds_may_differ):
                self._recorder.adopt_build()
        elif self.is_starting and st.leadership is not None:
            # Under steady commands, no iteration may end with all of them settled.
            self.is_starting = st.log.term(self.settled_index) != st.term
        awaits_quorum = self._promised_index > 0 or self.early.polls > 0
        if st.configuration.is_joint:
            call_index = self._replica.last_call_index
            awaits_quorum |= self._votes.advance_change(self.settled_index, call_index, now_ms)
        if now_ms >= self.due_ms:
            if not self._replica.is_mid_call:  # a long call must not use up the waits
                self._count_poll(now_ms, is_settled=is_settled)
            self.replies.expire(now_ms)
            reports.forget_strangers(now_ms)
            is_stuck = self._claims.objection is not None or self._limit.blocked_polls > 0
            reports.ask(everybody=self._stalled_polls > 1 or is_stuck or awaits_quorum)
            self.due_ms = FAR_MS
        reports.review()
        if not is_settled or awaits_quorum or self.is_starting:
            self.due_ms = min(self.due_ms, now_ms + POLL_MS)
        elif not all(map(reports.has_answered, reports.members)):
            self.due_ms = min(self.due_ms, now_ms + IDLE_POLL_MS)

    def _count_poll(self, now_ms: int, *, is_settled: bool) -> None:
        self._stalled_polls = 0 if is_settled else self._stalled_polls + 1
        self._claims.count_poll()
        self.early.polls += self.early.polls > 0
        if self._claims.objection is None:  # or the rows are known to be wrong
            self._limit.blocked_polls += self._limit.blocked_polls > 0
        self.repairs.count_poll(self._awaiting_snapshot(), now_ms)

    def send_reports(self, notifications: list[Message]) -> None:
        """Tell the peers what they wait for. Call this after each iteration's replies have left."""
        self.reports.send(self._position(), notifications)

    def _position(self) -> Position:
        claim, (index, _, digest) = self._claim, self._recorder.verified
        if index > claim.index:
            claim = Claim(index, digest)
        if self._st.wanted_snapshot_index:
            claim = max(claim, self.repairs.claim_to_pass_on())
        has_digests = self._call_index and not (self._is_replaced or self.repairs.cause)
        last_index = self._history.last_index if has_digests else self.settled_index
        promisers = self._promisers if self._promisers_term == self._st.term else ()
        vote = self._recorder.vote
        return new_record(
            Position, (self._loses_ties(), claim, self.settled_index, last_index, vote, promisers)
        )

    # Comparing

    def _compare(self, now_ms: int) -> None:
        if self._is_replaced or self.repairs.cause is not None:
            return
        applied_index = self._replica.applied.index
        if applied_index != self._compared_index or self._has_only_durable_code:
            self._compared_index, self._call_index = applied_index, self._unsettled_index()
        if self._call_index:
            self.was_unsettled = self.reports.has_news = True
            self.due_ms = min(self.due_ms, now_ms + POLL_MS)
            self.calls_until_ms = now_ms + CALLS_MS
            self._raft.expect_calls(until_ms=self.calls_until_ms)
            self._settle_calls(now_ms)
        if self._call_index <= self.settled_index:
            if self._has_only_durable_code and self._replica.last_call_index > self._claim.index:
                self._settle(applied_index)  # the journal may know more than the verified digest
            self.settled_index, self.is_paused = applied_index, False
            self._call_index, self._claims.objection = 0, None
        elif self._limit.index > applied_index:
            self.is_paused = False
        if self._promised_index:
            self._release_promised()

    def _settle_calls(self, now_ms: int) -> None:
        """Settle by the claims, and then by the votes. Decide how far to go on."""
        claims = self._claims
        self._settle(claims.compare(self.settled_index, self._limit.goal))
        target_index = 0
        if claims.ahead:
            self._stalled_polls = 0
        if claims.objection is not None and claims.must_give_way():
            self.due_ms = now_ms  # only a full iteration may stop the node
        if self._call_index > self.settled_index and not claims.forbid_votes:
            if self._st.leadership is None:
                target_index = self._votes.cast(self.settled_index)
            else:
                target_index = max(self._count(now_ms), self._round_index)
        self._limit.choose_goal(claims.ahead, target_index)

    def _count(self, now_ms: int) -> int:
        """Settle what a quorum has voted for. Return how far to apply to compare all votes."""
        st = self._st
        if self._promisers_term != st.term:
            self._promisers, self._promisers_term, self._stalled_polls = (), st.term, 0
        index, last_vote_index = self._votes.count(self.settled_index, self._promisers)
        if index > self.settled_index and not (self.is_starting and self._awaits_claims()):
            if self._promisers:
                self._promised_index = index
                self._promisers = {*self._awaiting_snapshot()}.intersection(self._promisers)
            self._settle(index, is_decision=True)
        elif self._stalled_polls > 1 or self._promisers:
            is_comparable = last_vote_index <= self._history.last_index
            if is_comparable and not self._claims.ahead and self._claims.objection is None:
                self._break_tie(now_ms)
            else:
                self._promisers = ()
        return last_vote_index

    def _awaits_claims(self) -> bool:
        """A power cut may have taken the votes for a claim that a third member still has."""
        voters = {*self._st.configuration.electorate} - {self._st.me}
        return self._stalled_polls <= WAIT_POLLS and not all(map(self.reports.has_answered, voters))

    def _break_tie(self, now_ms: int) -> None:
        st, waiting = self._st, {*self._awaiting_snapshot()}
        recent = self.reports.recent(now_ms).items()
        reports = {member: report for member, report in recent if report.term == st.term}
        # A follower that has yet to get its snapshot need not be waited for a second time.
        has_waited = self._stalled_polls > WAIT_POLLS or not waiting.isdisjoint(self._promisers)
        tie = Tie(st, self._history, self._position(), reports)
        successor, promisers = tie.plan(waiting, has_waited=has_waited)
        if promisers and promisers != self._promisers:
            self.reports.ask(everybody=True)
        self._promisers = promisers
        if promisers or successor != NOBODY or has_waited:
            self.findings.on_tie(self.settled_index, is_imposed=bool(promisers))
        if successor != NOBODY and self._raft.transfer_to == NOBODY:
            self._raft.transfer(successor, now_ms=now_ms)

    def _release_promised(self) -> None:
        """Release the replies whose state a quorum has by now. No replay would bring it back."""
        index = min(self.settled_index, self._votes.settled_by_quorum(self.settled_index))
        if index >= self._promised_index:
            self._promised_index, index = 0, self.settled_index
        self.replies.release(index)

    def _settle(self, index: int, *, is_decision: bool = False) -> None:
        """Record that the entries up to an index are settled, and release their replies."""
        if index <= self.settled_index or (digest := self._history.at(index)) is None:
            return
        recorder, first = self._recorder, self.settled_index + 1
        verified = new_record(VerifiedDigest, (index, self._st.log.term(index), digest))
        if is_decision:
            recorder.write_decision(verified)
        elif index > recorder.verified.index:
            recorder.write(verified)
        if self.has_new_build and first <= (last := min(index, self.reports.start_id.index)):
            self.findings.on_edited_replay(first, last, is_recorded=not is_decision)
        self.settled_index, self._claim = index, new_record(Claim, (index, digest))
        self._stalled_polls = self._limit.blocked_polls = 0
        self.reports.has_news = True
        if not self._promised_index:
            self.replies.release(index)

    def _give_way(self, now_ms: int) -> None:
        """Ask for a snapshot, or raise ChangedResultError."""
        member, first, last = self._claims.locate_objection(self.settled_index)
        entries, earlier = self.findings.name_entries(first, last), self._earlier_build
        if member == self._st.me:
            error = refusals.against_record(entries, self.build, earlier)
        else:
            peer = self.reports.by_member.get(member)
            error = refusals.against_peer(
                entries,
                self.name_of(member),
                self.build,
                peers_build=None if peer is None else peer.build,
                earlier=earlier,
            )
        is_old = self.settled_index < max(self._start_index, self._recorder.verified.index)
        has_promised = self._recorder.vote.index >= first
        self.repairs.begin(
            error, self.settled_index, is_own_fault=not (is_old or has_promised), now_ms=now_ms
        )
        if not (is_old and self.has_new_build):  # which is expected
            self.findings.odd_result = f"has needed a snapshot, because {error.what}"


def _has_only_durable_code(replica: Replica) -> bool:
    if replica.durables is None:
        return False
    return replica.objects.loaded.keys() <= replica.durables.by_name.keys()
