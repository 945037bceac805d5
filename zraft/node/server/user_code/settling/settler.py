"""Decides which applied entries are *settled*. A node answers, records and snapshots no others.

Normally an entry is settled once it is applied. A node *checks* digests instead while it starts,
while the members' builds may differ, until a quorum is past the commands of an earlier build, and
after a command has failed for what may be a local cause. An entry that ran the user's code is then
settled once this node's digest after it equals

    1  its own verified digest, or
    2  a peer's settled digest, or
    3  a majority's, provided that no member has settled further.

So a replay never outvotes a live node. A node that starts first waits a second for all peers
(`partners`). Below level 8 a peer may be unable to answer, so the third rule then needs no
majority. Edited code may have to wait longer (`old_calls`).

A follower that waits for a snapshot cannot vote, and may count as agreeing (`presumed_votes`).

While it checks, a node applies only a few entries ahead of the settled ones (`apply_limit`). A node
whose digest differs (`disputes`) gets a snapshot, or stops (`repairs`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from zraft.core.messages import DigestReport
from zraft.core.model import NOBODY, MemberId
from zraft.core.state import FAR_MS
from zraft.errors import ChangedResultError
from zraft.machine.build import Build
from zraft.machine.holds import Rollout
from zraft.machine.levels import WITH_SETTLING
from zraft.machine.replica import Replica
from zraft.node.server.environment import Environment
from zraft.node.server.user_code.settling.apply_limit import ApplyLimit
from zraft.node.server.user_code.settling.disputes import Disputes
from zraft.node.server.user_code.settling.evidence import Claim, Evidence
from zraft.node.server.user_code.settling.old_calls import OldCalls
from zraft.node.server.user_code.settling.partners import Partners
from zraft.node.server.user_code.settling.presumed_votes import PresumedVotes
from zraft.node.server.user_code.settling.processes import Processes
from zraft.node.server.user_code.settling.recorder import Recorder
from zraft.node.server.user_code.settling.repairs import Repairs
from zraft.node.server.user_code.settling.replies import DeferredReplies
from zraft.node.server.user_code.settling.reports import (
    WAIT_POLLS,
    Position,
    Reports,
    answer_while_loading,
)
from zraft.protocol.entries import Entry
from zraft.storage.settled import VerifiedDigest, VerifiedDigestFile

POLL_MS = 50  # between two questions to the peers, while this node waits for them
IDLE_POLL_MS = 1_000  # the same, while it only lacks an answer, or checks without waiting


class SettlingPorts(NamedTuple):
    """What a node with a user's code needs in order to settle."""

    build: Build
    file: VerifiedDigestFile
    incarnation: int
    name_of: Callable[[MemberId], str]

    def answer_while_loading(self, question: DigestReport) -> DigestReport:
        """Return the answer to a peer's report, before the node has a settler."""
        return answer_while_loading(question, self.incarnation, self.build, self.file.verified)


class Settler:
    """Settles one node's entries, around each turn and each slice. Implements `ApplyGate`."""

    def __init__(
        self,
        env: Environment,
        replica: Replica,
        code: SettlingPorts,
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
        self.is_checking = False
        self.is_paused = False
        """Whether the next entries wait until those before them are settled."""
        self.is_stopping = False
        """Whether no request needs more entries, and the node wants to take its last snapshot."""
        self.is_idle = False
        """Whether neither this node nor a peer checks digests, so that quick turns will do."""
        self.due_ms = st.now_ms
        """When `end_turn` has a question to send."""
        self._awaiting_snapshot = awaiting_snapshot
        self._raft = raft
        self._replica = replica
        self._report = report
        self._recorder = Recorder(code.file, code.build, st, report)
        self._reports = Reports(st, peers, replica.history, code.build, code.incarnation)
        self._partners = Partners(st, peers, self._reports, self._unsettled_index)
        self._presumed = PresumedVotes(st, self._reports, awaiting_snapshot)
        self._limit = ApplyLimit(
            replica, self._recorder, is_behind=self._is_behind, has_one_build=self._has_one_build
        )
        self._disputes = Disputes(
            st,
            replica.history,
            self._reports,
            self._recorder,
            report,
            build=code.build,
            name_of=code.name_of,
        )
        self.naming_changes = self._disputes.naming_changes
        self.has_new_build = self._disputes.has_new_build
        self._old_calls = OldCalls(st, replica, self._reports, report, is_edited=self.has_new_build)
        self.repairs = Repairs(raft, self._reports, report)
        self.processes = Processes(raft, replica, self._reports, self._recorder)
        self.reports = self._reports
        self.build_of = self._reports.build_of
        self.name_of = code.name_of
        self._earlier_index = 0  # how far earlier processes have run the user's code
        self._settled_digest = 0
        self._votes = False
        self._is_starting = True
        self._start_index = 0  # the start lasts until this entry is settled
        self._missing_voters: list[MemberId] = []
        self._doubt = ""  # why this process checks until it ends
        self._is_record_wrong = False
        self._suspects: list[int] = []  # the last entries that may have failed on this host alone
        self._replaced_index: int | None = None  # during a restore: what was unsettled before it
        self._has_only_durable_code = _has_only_durable_code(replica)
        self._stalled_polls = 0  # for which nothing was settled, with no claim left to reach

    def start(self) -> None:
        """Begin at the snapshot, and replay the log as far as the verified digest covers it."""
        self.on_restored()
        self._earlier_index = self.last_call_index
        self._set_checking(is_checking=True)
        if self._recorder.verified.index > self.settled_index:
            # This needs no quorum, so an edit is refused even if no other node is left to lead.
            self._raft.on_applied_before(self._recorder.verified.index)

    # State

    @property
    def last_call_index(self) -> int:
        """How far this node has run the user's code, in this process or an earlier one.

        After a power cut, the verified digest may lag behind the snapshot and the stored tables.
        """
        stored = (runner.stored_index for runner in self._replica.durables or ())
        return max(self._replica.last_call_index, self._recorder.verified.index, *stored)

    @property
    def is_starting(self) -> bool:
        """Whether this process has yet to catch up with a leader."""
        return self._is_starting

    @property
    def builds_may_differ(self) -> bool:
        """Whether a member may run another build."""
        return self._partners.builds_may_differ

    @property
    def awaited_voters(self) -> list[MemberId]:
        """The voters without which this node settles nothing, once it has waited for a while."""
        return self._missing_voters if self._stalled_polls > WAIT_POLLS else []

    @property
    def warnings(self) -> list[str]:
        """What an operator should know, as sentences that follow this node's name."""
        cause = self.repairs.cause
        until = "so it compares digests before each reply. To end that: zraft cluster deploy"
        texts = (
            cause and f"waits for a snapshot, because {cause.what}",
            self._doubt and f"{self._doubt}; {until}",
            self._old_calls.warning,
        )
        return [text for text in texts if text]

    def is_settled(self) -> bool:
        """Return whether all of the present state is settled."""
        return not (self.is_checking and self._unsettled_index())

    def _unsettled_index(self) -> int:
        """Return the last entry that ran the user's code, if it is not settled; otherwise 0."""
        if self._replaced_index is not None:
            return self._replaced_index
        if self.repairs.cause is not None:
            return self._replica.applied.index
        index, durables = self._replica.last_call_index, self._replica.durables
        if index <= self.settled_index:
            return 0
        notes_vouch = self._has_only_durable_code and not (durables and durables.has_open_groups)
        if notes_vouch and self.settled_index >= self._recorder.unchecked_index:
            return 0  # a replay has taken the results from the journal, which has only settled ones
        return index

    def _unanswerable_index(self) -> int:
        """Return the entry that a reply from the present state has to wait for, or 0."""
        return self._unsettled_index() or self._presumed.unconfirmed_index

    # Input

    def on_report(self, report: DigestReport, now_ms: int) -> None:
        """Take a peer's report. The next `begin_turn` draws the conclusions."""
        if self._is_starting and self._reports.current(report.src) is None:
            self._start_index = max(self._start_index, report.claim_index)
        self._reports.take(report, now_ms)
        self._partners.on_report(report.src)
        self._review_builds()

    def on_suspect(self, index: int) -> None:
        """Check the result of the running entry, which may have failed on this host alone."""
        if self._replica.level.number >= WITH_SETTLING and index > self._replica.applied.index:
            if not self.is_checking:
                self._settle_applied()  # the replies to this slice's earlier entries do not wait
                self._limit.index = index
            self._suspects = [*(at for at in self._suspects if at > self.settled_index), index]
            self._partners.begin_wait()  # the peers may not be checking
            self._set_checking(is_checking=True)

    def on_replaced(self) -> None:
        """Stop checking the present state, because a snapshot is about to replace it."""
        self._replaced_index = self._unsettled_index()
        self._votes = self.is_paused = False

    def on_restored(self) -> None:
        """Continue from a snapshot. Only settled state goes into one."""
        self.settled_index = self._limit.index = self._replica.applied.index
        self._settled_digest = self._replica.running_digest
        self._is_record_wrong = False
        self._replaced_index = None
        self._presumed.unconfirmed_index = 0
        self.replies.drop()
        if self.repairs.cause is not None and not self.has_new_build:  # which would explain it
            self._doubt = f"has taken a snapshot, because {self.repairs.cause.what}"
        self.repairs.on_restored()

    def on_release(self, rollout: Rollout | None) -> None:
        """Find out whether this process has missed a deploy; MissedDeployError."""
        if self.processes.check_release(rollout):
            self._doubt = "has missed a deploy, and its data files were not checked"
            self._set_checking(is_checking=True)

    def on_diverged(self) -> None:
        """Erase the verified digest after a lost vote, so that a restart can repair the node."""
        self._recorder.erase()

    def on_stop(self) -> None:
        """Make the verified digest durable."""
        self._recorder.sync()

    # Around a slice of entries

    def begin_slice(self) -> bool:
        """Return whether entries may be applied now. If so, `end_slice` must follow."""
        self.processes.note_leader()
        # While digests are checked, each further slice would leave the state unsettled again.
        self.is_paused = self.is_stopping and self.is_checking and self.is_settled()
        if not self.is_paused and self._partners.have_changed():
            self._review_builds()  # the entries may have come from a peer that has restarted
        return not self.is_paused

    def admit(self, entries: list[Entry]) -> int:
        """While this node checks, return how many of the next entries it may apply now."""
        count = 0
        if self.repairs.cause is None:
            count = self._old_calls.limit(self._limit.admit(entries, is_settled=self.is_settled()))
        self.is_paused = not count
        return count

    def end_slice(self, now_ms: int) -> None:
        """Settle and record what can be, before the replies leave; ChangedResultError."""
        if self.is_checking:
            self._raft.end_stream()  # replies wait for the followers, which may not be checking
            self._check(now_ms)
        else:
            self._settle_applied()
        self.is_paused = self.is_paused and not self.is_settled()

    def _settle_applied(self) -> None:
        replica = self._replica
        self.settled_index, self._settled_digest = replica.applied.index, replica.running_digest
        if replica.last_call_index > self._recorder.verified.index:
            verified = VerifiedDigest(
                self.settled_index, replica.applied.term, self._settled_digest
            )
            self._recorder.write(verified)

    # Around a full turn

    def begin_turn(self, now_ms: int) -> None:
        """Settle what the reports of this turn confirm.

        Raises:
            ChangedResultError: this node computes other results than those that stand.
            DivergedError: its settled state differs from that of a majority.
        """
        self.processes.note_leader()
        if self._partners.have_changed():
            self._review_builds()
        if self.is_checking:
            self._check(now_ms)
        # Replies wait for this node's vote, so it must not lag. The check of a start is too short
        # for that, and would suspend thrifty replication for two election timeouts.
        if self.is_checking and not self._is_starting:
            self._raft.on_client(now_ms)

    def end_turn(self, now_ms: int) -> None:
        """Send the reports that are due, and count the time that this node has waited."""
        self.processes.check_build()
        if now_ms >= self._recorder.sync_due_ms:
            self._recorder.sync_regularly(now_ms)
        is_poll = now_ms >= self.due_ms
        if self.is_idle and not is_poll:
            return
        members = self._partners.members
        if is_poll:
            if not self._replica.is_mid_call:  # a long call must not use up the waits
                self._count_poll()
                self.repairs.count_poll(self._awaiting_snapshot(), now_ms)
            self.replies.expire(now_ms)
            self._reports.forget_strangers(members, now_ms)
        position = self._position()
        self._reports.send(position, members, votes=self._votes, asks=is_poll, now_ms=now_ms)
        self.is_idle = not self.is_checking and not self._reports.is_wanted(now_ms)
        next_ms = now_ms + self._poll_interval_ms()
        self.due_ms = min(FAR_MS, next_ms) if is_poll else min(self.due_ms, next_ms)

    def _poll_interval_ms(self) -> int:
        if self.is_checking and (self._is_waiting() or not self.is_settled()):
            return POLL_MS
        lacks_answer = not all(map(self._reports.has_answered, self._partners.members))
        return IDLE_POLL_MS if self.is_checking or lacks_answer else FAR_MS

    def _count_poll(self) -> None:
        self._partners.count_poll()
        self._disputes.polls += self._disputes.polls > 0
        self._limit.blocked_polls += self._limit.blocked_polls > 0
        self._stalled_polls = 0 if self.is_settled() else self._stalled_polls + 1

    def _position(self) -> Position:
        verified = self._recorder.verified
        claim = self.settled_index, self._settled_digest
        if verified.index > self.settled_index:
            claim = verified.index, verified.digest
        return Position(
            self.is_checking,
            self._loses_ties(),
            self._reports.sees_other_build(self._partners.members),
            *max(claim, self.repairs.claim_to_pass_on()),
            self.settled_index,
            self._replica.applied.index,
            self._st.wanted_snapshot_index,
            self._settled_digest,
        )

    # When to check

    @property
    def _is_changed(self) -> bool:
        """Whether this node's build is not known to be the one that all members have run."""
        return self._recorder.common_build != self.build

    def _loses_ties(self) -> bool:
        """Return whether an edit, or else a failure of this host, may explain another result."""
        has_failed = self.settled_index + 1 in self._suspects  # what both sides share is settled
        return self._is_changed or (has_failed and not self._partners.builds_may_differ)

    def _has_one_build(self) -> bool:
        return not self._is_changed and not self._partners.builds_may_differ

    def _review_builds(self) -> None:
        self._partners.review()
        self.is_idle = False
        if self._partners.builds_may_differ:
            self._set_checking(is_checking=True)

    def _set_checking(self, *, is_checking: bool) -> None:
        self.is_checking = self.replies.is_checking = is_checking
        self.is_idle = False

    def _maybe_end_check(self) -> None:
        """Go back to settling entries as they are applied. All of the state must be settled."""
        st, applied = self._st, self._replica.applied
        if self._is_starting:
            is_current = applied.term == st.term and st.leader_id != NOBODY
            is_replayed = applied.index >= max(self._start_index, self._recorder.verified.index)
            if self._is_waiting() or not (is_current and is_replayed):
                return
            self._is_starting = False
        self._partners.end_wait()
        if self._partners.builds_may_differ or self._awaits_replays():
            return
        self._recorder.adopt_build()
        has_doubt = self._doubt or self._presumed.unconfirmed_index
        if applied.index >= max(self._suspects, default=0) and not has_doubt:
            self._set_checking(is_checking=False)

    def _awaits_replays(self) -> bool:
        """Return whether too few members are past the commands that an earlier build has run.

        A lagging member may stop at those. Undoing the edit brings it back, and with it the quorum,
        but only if the new build has not settled a command of its own meanwhile.
        """
        if not self.has_new_build or self._replica.level.number < WITH_SETTLING:
            return False
        return not self._partners.has_quorum_settled(self._earlier_index)

    def _is_waiting(self) -> bool:
        """Return whether a peer may yet turn out to have settled further than this node."""
        has_level = self._replica.level.number >= WITH_SETTLING
        return (has_level or self._partners.is_new_member) and self._partners.are_awaited()

    # Checking

    def _check(self, now_ms: int) -> None:
        if self._replaced_index is not None:
            return
        if self.repairs.cause is None:
            try:
                self._compare(now_ms)
            except ChangedResultError as error:
                self.repairs.begin(error, self.settled_index, self._start_index, now_ms)
        if self.repairs.cause is not None:  # a long entry may have ended since the last turn
            self._votes, self._missing_voters = False, []
            index = self._replica.applied.index
            if self._replica.is_mid_entry and not self._replica.is_mid_call:
                index += 1  # an entry in slices is applied to its end, even during the restore
            self._raft.want_snapshot(max(index, self.last_call_index))

    def _compare(self, now_ms: int) -> None:
        applied_index = self._replica.applied.index
        self._old_calls.follow()
        self._check_record()
        goal = self._limit.goal
        if goal is not None and self._replica.history.at(goal.index) == goal.digest:
            self._settle(goal.index)
        if self.is_settled():
            self._settle(applied_index)
        evidence = self._gather()
        if self._presumed.unconfirmed_index:
            self.replies.release(self._presumed.confirm(evidence, self.settled_index))
        if evidence.claims_ahead:
            self._stalled_polls = 0
        self._settle(evidence.confirmed_index)
        objections = self._objections(evidence)
        has_no_claim = not (objections or evidence.claims_ahead or self._is_waiting())
        build = (self._recorder.common_build or self.build).fingerprint
        self._missing_voters = self._old_calls.missing_voters(evidence, self.settled_index, build)
        self._votes = has_no_claim and not self._missing_voters
        if self._votes and not self.is_settled():
            self._settle_by_majority(evidence, now_ms)
        if self.is_settled():
            self._settle(applied_index)
            self._disputes.polls = self._limit.blocked_polls = 0
            if not self._replica.is_mid_call:  # whose rows are in the open group, unchecked
                if self._replica.durables is not None:
                    self._replica.durables.commit()  # the next entry would put it off again
                self._maybe_end_check()
        self._limit.choose_goal(evidence.claims_ahead.values())
        if self.is_checking and not self.is_settled():
            self._disputes.maybe_stop(
                evidence,
                objections,
                self._partners.members,
                settled_index=self.settled_index,
                votes=has_no_claim,
                loses_ties=self._loses_ties(),
                now_ms=now_ms,
            )

    def _check_record(self) -> None:
        index, _, digest = self._recorder.verified
        own = self._replica.history.at(index) if index > self.settled_index else None
        if own is None:
            return
        self._is_record_wrong = own != digest
        if not self._is_record_wrong:
            self._settle(index)
        elif self.has_new_build:
            self._disputes.stop_for_record(self.settled_index)

    def _gather(self) -> Evidence:
        evidence, history = Evidence(), self._replica.history
        for member, peer in self._reports.by_member.items():
            evidence.add_report(peer.report, history, self.settled_index)
            if self._reports.current(member) is None:  # its claims stand, but it has lost its vote
                evidence.equal_votes.pop(member, None)
                evidence.other_votes.pop(member, None)
        index, _, digest = self._recorder.verified
        if index > history.last_index:
            evidence.claims_ahead[self._st.me] = Claim(index, digest)
        return evidence

    def _is_behind(self) -> bool:
        return bool(self._gather().claims_ahead)

    def _objections(self, evidence: Evidence) -> dict[MemberId, range]:
        """Return the claims that differ from entries that are not settled here; DivergedError."""
        objections: dict[MemberId, range] = {}
        diverged: dict[MemberId, range] = {}
        for member, entries in evidence.contradictions.items():
            if entries[-1] > self.settled_index:
                objections[member] = entries
            elif not self._reports.by_member[member].report.tail.wanted_index:
                diverged[member] = entries  # a member that wants a repair only passes claims on
        if diverged:
            is_stalled = self._stalled_polls > WAIT_POLLS
            self._disputes.maybe_stop_diverged(diverged, is_stalled=is_stalled)
        if self._is_record_wrong:
            objections[self._st.me] = range(
                self.settled_index + 1, self._recorder.verified.index + 1
            )
        return objections

    def _settle_by_majority(self, evidence: Evidence, now_ms: int) -> None:
        first, index = self.settled_index + 1, self._replica.applied.index
        self._presumed.review(now_ms, is_stalled=self._stalled_polls > WAIT_POLLS)
        if self._replica.level.number >= WITH_SETTLING:
            if self._disputes.polls:
                index = evidence.majority_index(self._st, index)
            else:
                index = self._presumed.majority_index(evidence, index, self._unsettled_index())
        if self.has_new_build and first <= (last := min(index, self._reports.start_id.index)):
            self._report("replay.unchecked", first=first, last=last)
        self._settle(index)

    def _settle(self, index: int) -> None:
        """Record that the entries up to an index are settled, and release their replies."""
        replica, recorder = self._replica, self._recorder
        digest = replica.history.at(index)
        if index <= self.settled_index or digest is None:
            return
        term = self._st.log.term(index)
        self._old_calls.before_settling(self.settled_index + 1)
        self.settled_index, self._settled_digest = index, digest
        self._disputes.polls = self._stalled_polls = 0
        if term is not None and index >= recorder.verified.index:
            if self._is_record_wrong:  # a peer has outweighed it: the last process had diverged
                self._is_record_wrong = False
                recorder.correct(VerifiedDigest(index, term, digest))
            elif replica.last_call_index > recorder.verified.index:
                recorder.write(VerifiedDigest(index, term, digest))
        if not self._presumed.unconfirmed_index:
            self.replies.release(index)


def _has_only_durable_code(replica: Replica) -> bool:
    if replica.durables is None:
        return False
    return replica.objects.loaded.keys() <= replica.durables.by_name.keys()
