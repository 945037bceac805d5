"""Safety invariants, checked incrementally after every step.

Each change on a node is compared with the committed log, so no whole log is ever checked again. Log
Matching is proven by induction: (index, term) identifies an entry, and each node that stores it
must have the same payload and the same preceding term.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from zraft.core import invariants
from zraft.core.messages import (
    AppendEntriesResponse,
    InstallSnapshotResponse,
    Message,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
)
from zraft.core.model import NOBODY, Configuration, Entries, EntryType, MemberId, Reason, Role
from zraft.core.notices import (
    CommitAdvanced,
    ElectionLost,
    ElectionStarted,
    ElectionWon,
    EntriesAppended,
    EntriesTruncated,
    GraceGranted,
    MemberCaughtUp,
    Notice,
    ProgressChanged,
    QuorumLost,
    RoleChanged,
    VoteDenied,
    VoteGranted,
)
from zraft.core.progress import Progress
from zraft.core.ready import Ready
from zraft.core.state import RaftState
from zraft.core.thrift import MAX_DEFER_MS
from zraft.errors import OutdatedDataError, ZraftError
from zraft.machine.levels import decode_level
from zraft.protocol.entries import decode_entry
from zraft.testing.sim.checks.committed_log import chained
from zraft.testing.sim.checks.responses import ResponseChecks
from zraft.testing.sim.checks.snapshots import SnapshotChecks
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.testing.sim.checks.history import HistoryChecks
    from zraft.testing.sim.checks.reads import ReadChecks
    from zraft.testing.sim.env.node import SimNode
    from zraft.testing.sim.faults.wipes import Wipes
    from zraft.testing.sim.scene import Scene

_LEVEL = int(EntryType.LEVEL)  # a plain number: comparing with an enum's member is slower
_LEADER = Role.LEADER  # faster than through the class
FULL_CHECK_EVERY = 128
FULL_CHECK_ENTRIES = 600


@dataclass(slots=True)
class ObservedNode:
    """The last observed state of one node's current process."""

    term: int = 0
    commit: int = 0
    handed: int = 0
    applied: int = 0
    chain: bytes = b""
    terms: list[int] = field(default_factory=list)  # of its log in memory, according to its Readys
    led_term: int = 0
    matches: dict[MemberId, int] = field(default_factory=dict)
    deferred: dict[MemberId, tuple[int, int]] = field(default_factory=dict)
    """The commit index that each deferred peer was sent, and since when."""
    floors: dict[int, int] = field(default_factory=dict)  # the lowest valid index of each read
    hinted_term: int = 0
    iterations: int = 0


@dataclass(slots=True)
class MemberPromises:
    """The highest term and the votes that a member has sent, across all its incarnations."""

    term: int = 0
    votes: dict[int, MemberId] = field(default_factory=dict)  # by term


class Invariants:
    """Checks every Ready, outgoing message and finished iteration of every node."""

    def __init__(
        self, scene: Scene, *, wipes: Wipes, reads: ReadChecks, history: HistoryChecks
    ) -> None:
        """Commits and notices are passed on to these, and to the scene's `members`."""
        self._scheduler = scene.scheduler
        self._trace = scene.trace
        self._reach = scene.reach
        self._committed_log = scene.committed_log
        self._nodes = scene.nodes
        self._members = scene.members
        self._wipes = wipes
        self._reads = reads
        self._history = history
        self._views = {member_id: ObservedNode() for member_id in scene.ids}
        self._promises = {member_id: MemberPromises() for member_id in scene.ids}
        self._leaders: dict[int, MemberId] = {}
        self._entries: dict[tuple[int, int], tuple[int, bytes]] = {}
        self.snapshots = SnapshotChecks(scene.committed_log, scene.marks)
        self.responses = ResponseChecks(scene)

    # Process start

    def on_start(self, node: SimNode) -> None:
        """Check that a restarted process recovered the term and vote that it had promised."""
        shadow, promised = node.outdated or node.shadow, self._promises[node.member_id]
        state = node.raft.state
        view = self._views[node.member_id] = ObservedNode(term=state.term, terms=list(shadow.terms))
        if state.snapshot is not None:
            view.handed = view.applied = state.snapshot.index
            view.chain = self._committed_log.chains[view.handed]
            if node.server is not None and node.server.replica.users.version:
                self._reach("users_restored")
        if shadow.hard_state.term < promised.term and node.outdated is None:
            raise Violation(
                f"{node.member_id} sent term {promised.term}, and recovers {shadow.hard_state}"
            )
        if (state.term, state.voted_for) != shadow.hard_state:
            raise Violation(
                f"{node.member_id} starts with term {state.term} and vote "
                f"{state.voted_for}; durable is {shadow.hard_state}"
            )

    # Ready handling

    def on_ready(self, node: SimNode, ready: Ready) -> None:
        """Check a Ready before the node handles it."""
        view, state = self._views[node.member_id], node.raft.state
        if ready.restore is not None:
            index = ready.restore.index
            if ready.snapshot is None:
                self.snapshots.check_repaired(node, ready.restore, log=view.terms)
            else:
                self.snapshots.check_restored(
                    node, ready.restore, handed=view.handed, log=view.terms
                )
                view.terms = self._committed_log.terms_to(index)
            view.handed, view.chain = index, self._committed_log.chains[index]
        if ready.entries is not None:
            self._check_entries(node, view, state, ready, ready.entries)
        if state.commit_index > view.commit:
            self._note_commit(node, view, state)
        if ready.committed is not None:
            self._check_applied(node, view, ready.committed)
        for fetch in ready.fetches:
            self._reach("fetched_for_peer" if fetch.peer else "fetched_to_apply")
        for read in ready.reads:
            floor = view.floors.pop(read.read_id, None)
            if floor is None:
                raise Violation(f"{node.member_id} serves read {read.read_id} without a request")
            if read.index < floor:
                raise Violation(
                    f"{node.member_id} serves a read at {read.index}; {floor} was "
                    f"committed when it was asked"
                )
        for read_id in ready.aborted_reads:
            view.floors.pop(read_id, None)
        if ready.aborted_reads:
            self._reach("read_retried")

    def on_read_asked(self, node: SimNode, read_id: int) -> None:
        """Record the current commit index, which a new linearizable read must reach."""
        self._views[node.member_id].floors[read_id] = len(self._committed_log.terms)
        self.responses.on_read_asked(node, read_id)

    def on_lease_read(self, node: SimNode, index: int) -> None:
        """Check a read that a leader serves under its lease."""
        self._reads.on_lease_read(node, index)

    def _check_entries(
        self, node: SimNode, view: ObservedNode, state: RaftState, ready: Ready, entries: Entries
    ) -> None:
        first, terms, mine = entries.first_index, entries.terms, view.terms
        if first > len(mine) + 1:
            raise Violation(f"{node.member_id} leaves a hole before index {first}")
        if first <= len(mine):
            if state.role is _LEADER and view.led_term == state.term:
                raise Violation(f"Leader Append-Only: {node.member_id} rewrites index {first}")
            if first <= view.commit:
                raise Violation(f"{node.member_id} rewrites index {first}, which is committed")
            cuts = sum(type(notice) is EntriesTruncated for notice in ready.notices)
            if mine[first - 1] == terms[0] and cuts < 2:
                raise Violation(f"{node.member_id} truncated from {first} without a conflict")
        known = self._entries
        before = mine[first - 2] if first > 1 else 0
        for index, (term, payload) in enumerate(zip(terms, entries.payloads, strict=True), first):
            seen = known.setdefault((index, term), (before, payload))
            if seen[0] != before or seen[1] != payload:
                raise Violation(f"Log Matching: two entries {index}/{term} at {node.member_id}")
            before = term
        mine[first - 1 :] = terms
        if state.configuration.index >= first:
            self._members.on_appended(state.configurations.since(first - 1))

    def _note_commit(self, node: SimNode, view: ObservedNode, state: RaftState) -> None:
        """Check that newly committed entries match the committed log, or extend it."""
        committed_log, log = self._committed_log.terms, state.log
        if log.last_index > len(view.terms):
            raise Violation(f"{node.member_id} has entries that were in no Ready")
        for index in range(view.commit + 1, state.commit_index + 1):
            term = log.term(index)
            if index <= log.compacted.index and index <= len(committed_log):
                continue  # in a snapshot: see `SnapshotChecks`
            assert term is not None
            if index <= len(committed_log):
                if committed_log[index - 1] != term:
                    raise Violation(
                        f"State Machine Safety: {node.member_id} commits {index}/{term}"
                        f", committed was {index}/{committed_log[index - 1]}"
                    )
                continue
            holders = self._holders(index, term)
            self._members.check_held(index, term, holders, state.configurations)
            is_released = index <= log.released_index  # by a start
            payload = self._entries[index, term][1] if is_released else log.payload(index)
            self._committed_log.add(term, payload, known_in=state.term)
            entry = decode_entry(payload)
            if entry.type == _LEVEL:
                self._check_level(decode_level(entry.body).number, state.configurations.at(index))
            changed = self._members.on_committed(index, entry)
            if changed is not None:
                self._wipes.on_committed(*changed)
            self._history.on_committed(index, entry)
        view.commit = state.commit_index
        self._reads.on_committed(len(committed_log))

    def _check_level(self, level: int, configuration: Configuration) -> None:
        """Check that every member's version supports a feature level that is being committed."""
        self._reach("level_raised")
        for member in configuration.everybody:
            if self._nodes[member].level < level:
                raise Violation(f"level {level} is in force, which the program of {member} lacks")

    def _holders(self, index: int, term: int) -> list[MemberId]:
        """Return the members that have an entry on disk, or had it when their disk was lost."""
        lost = self._wipes.lost_holders(index, term)
        return lost + [
            node.member_id
            for node in self._nodes.values()
            if len(node.shadow.terms) >= index and node.shadow.terms[index - 1] == term
        ]

    def _check_applied(self, node: SimNode, view: ObservedNode, entries: Entries) -> None:
        index = view.handed
        if entries.first_index != index + 1:
            raise Violation(f"{node.member_id} applies {entries.first_index} after {index}")
        chain = view.chain
        for term, payload in zip(entries.terms, entries.payloads, strict=True):
            index += 1
            chain = chained(chain, term, payload)
            if (
                index >= len(self._committed_log.chains)
                or chain != self._committed_log.chains[index]
            ):
                raise Violation(
                    f"State Machine Safety: {node.member_id} applies another log up to {index}"
                )
        view.handed, view.chain = index, chain

    # Messages

    def on_send(self, node: SimNode, messages: Sequence[Message]) -> None:
        """Check that the terms, votes and acknowledgements in outgoing messages are durable."""
        shadow = node.shadow
        durable = shadow.hard_state
        promised = self._promises[node.member_id]
        for message in messages:
            if message.term > durable.term:
                raise Violation(f"{node.member_id} sends term {message.term}; durable is {durable}")
            promised.term = message.term if message.term > promised.term else promised.term
            kind = type(message)
            if kind is AppendEntriesResponse:
                assert isinstance(message, AppendEntriesResponse)
                if message.success and message.match_index:
                    self._check_acknowledged(node, message)
                self._reads.check_response(node, message)
            elif kind is InstallSnapshotResponse:
                assert isinstance(message, InstallSnapshotResponse)
                self.snapshots.check_answer(node, message)
            elif kind is RequestVote:
                assert isinstance(message, RequestVote)
                if not message.pre_vote:
                    self._check_vote(node, message.term, node.member_id)
            elif kind is RequestVoteResponse:
                assert isinstance(message, RequestVoteResponse)
                if message.granted and not message.pre_vote:
                    self._check_vote(node, message.term, message.dst)
            elif kind is TimeoutNow:
                assert isinstance(message, TimeoutNow)
                self._reads.check_target(node, message)

    def _check_vote(self, node: SimNode, term: int, candidate: MemberId) -> None:
        durable = node.shadow.hard_state
        # A later durable term keeps the promise too: no node votes in an earlier term.
        if durable.term == term and durable.voted_for != candidate:
            raise Violation(
                f"{node.member_id} votes for {candidate} in term {term}; durable is "
                f"{node.shadow.hard_state}"
            )
        votes = self._promises[node.member_id].votes
        if votes.setdefault(term, candidate) != candidate:
            raise Violation(f"{node.member_id} votes for {votes[term]} and {candidate} in {term}")

    def _check_acknowledged(self, node: SimNode, message: AppendEntriesResponse) -> None:
        index, terms = message.match_index, node.shadow.terms
        if message.term < node.shadow.hard_state.term:
            # One Ready handled an append of the old term and one of the new term that replaced it.
            # The disk has the state after both; the message describes the state in between.
            return
        if index > len(terms):
            raise Violation(f"{node.member_id} acknowledges {index}; durable is {len(terms)}")
        leader = self._nodes[message.dst]
        if leader.server is None or leader.raft.term != message.term:
            return
        if leader.raft.role is _LEADER:
            theirs = self._views[message.dst].terms
            if index > len(theirs) or theirs[index - 1] != terms[index - 1]:
                raise Violation(
                    f"{node.member_id} acknowledges {index}/{terms[index - 1]}, which "
                    f"is not its leader's"
                )

    # The end of an iteration

    def on_iteration(self, node: SimNode) -> None:
        """Check everything that may have changed during a node's iteration."""
        view, state = self._views[node.member_id], node.raft.state
        server = node.server
        last_index, commit_index, term = state.log.last_index, state.commit_index, state.term
        if commit_index != view.commit:
            if commit_index < view.commit:
                raise Violation(f"{node.member_id}: the commit index fell")
            self._note_commit(node, view, state)
        if term < view.term:
            raise Violation(f"{node.member_id}: the term fell from {view.term} to {term}")
        view.term = term
        # A release is appended at the end of an iteration, and is in the first Ready of the next.
        is_appending = last_index > len(view.terms) and node.raft.has_work
        if last_index != len(view.terms) and not is_appending:
            raise Violation(f"{node.member_id} lost entries without a Ready")
        if state.role is _LEADER:
            self._check_leader(node, view, state)
        assert server is not None
        applied_index = server.applied_index
        if applied_index != view.applied and not server.replica.is_mid_call:
            self._check_machine(node, view, applied_index)
        if server.routing.parked:
            self._reach("parked_request")
        if node.storage.replaced is not None:
            self._check_replaced(node)
        self._trace.state(self._scheduler.now_us, node.member_id, term, last_index, commit_index)
        view.iterations += 1
        if view.iterations % FULL_CHECK_EVERY == 0 and last_index < FULL_CHECK_ENTRIES:
            invariants.check_full(state)
        self._reads.on_iteration(node)

    def _check_machine(self, node: SimNode, view: ObservedNode, applied: int) -> None:
        server = node.server
        assert server is not None
        if applied < view.applied:
            raise Violation(f"{node.member_id}: the applied index fell")
        view.applied = applied
        self._history.on_applied(node.member_id, applied, server.replica.digest())
        if server.digests.compared:
            self._reach("digests_compared")

    def _check_leader(self, node: SimNode, view: ObservedNode, state: RaftState) -> None:
        if view.led_term != state.term:
            self._check_elected(node, state.term)
            self._members.check_elected(node, state)
            if view.led_term and state.term - view.led_term <= 2:
                self._reach("led_again")
            view.led_term, view.matches, view.deferred = state.term, {}, {}
        leadership = state.leadership
        assert leadership is not None
        self._members.check_leader(node, state)
        matches, last_index = view.matches, len(view.terms)
        if not matches.keys() <= leadership.progress.keys():
            for gone in matches.keys() - leadership.progress.keys():
                del matches[gone]  # no longer a member
        for peer, progress in leadership.progress.items():
            if progress.is_deferred:
                self._check_held(node, view, progress)
            else:
                view.deferred.pop(peer, None)
            match = progress.match_index
            before = matches.get(peer, 0)
            if match == before:
                continue
            if match < before:
                raise Violation(f"{node.member_id}: the match index of {peer} fell")
            if not match < progress.next_index <= last_index + 1:
                raise Violation(
                    f"{node.member_id}: {peer} has match {match}, "
                    f"next {progress.next_index}, the log ends at {last_index}"
                )
            matches[peer] = match
            shadow = self._nodes[peer].shadow
            if shadow.hard_state.term == state.term and (
                len(shadow.terms) < match or shadow.terms[match - 1] != view.terms[match - 1]
            ):
                raise Violation(f"{node.member_id} counts {match} as durable on {peer}: it is not")
            if len(progress.inflights) >= state.settings.max_inflight_messages:
                self._reach("full_window")

    def index_known_of(self, member: MemberId, *, by: SimNode) -> int:
        """Return the last committed entry that a member has acknowledged to a present leader."""
        view = self._views[by.member_id]
        leads = by.raft.role is _LEADER and view.led_term == view.term
        return min(view.matches.get(member, 0), view.commit) if leads else 0

    def _check_held(self, node: SimNode, view: ObservedNode, progress: Progress) -> None:
        """Check that a thrifty leader feeds a follower in time, if its window has room."""
        state, peer = node.raft.state, progress.peer
        if progress.next_index <= state.commit_index:
            self._reach("entries_held")
        sent_commit, since_ms = view.deferred.get(peer, (-1, 0))
        if sent_commit != progress.sent_commit or progress.inflights.is_full(state.settings):
            view.deferred[peer] = progress.sent_commit, state.now_ms
        elif state.now_ms - since_ms > MAX_DEFER_MS:
            raise Violation(f"{node.member_id} has not fed {peer} for {state.now_ms - since_ms} ms")

    def _check_elected(self, node: SimNode, term: int) -> None:
        """Check Election Safety and Leader Completeness: the leader has all earlier commits."""
        first = self._leaders.setdefault(term, node.member_id)
        if first != node.member_id:
            raise Violation(f"Election Safety: {first} and {node.member_id} lead term {term}")
        mine = self._views[node.member_id].terms
        must = len(self._committed_log.terms)
        while must and self._committed_log.committed_in[must - 1] >= term:
            must -= 1
        if mine[:must] != self._committed_log.terms[:must]:
            raise Violation(
                f"Leader Completeness: {node.member_id} leads term {term} without all "
                f"that is committed up to {must}"
            )
        if len(self._nodes.leaders()) > 1:
            self._reach("two_leaders")

    def _check_replaced(self, node: SimNode) -> None:
        """Check that committed entries are still on a quorum after a disk overwrote entries."""
        first = node.storage.replaced
        assert first is not None
        node.storage.replaced = None
        for index in range(
            first, min(len(self._committed_log.terms), len(node.shadow.terms) + 1) + 1
        ):
            term = self._committed_log.terms[index - 1]
            self._members.check_still_held(index, term, self._holders(index, term))

    def on_exit(self, node: SimNode, *, power: bool) -> None:
        """Do nothing: the next start shows what a process has left."""

    def on_stopped(self, node: SimNode, error: Exception) -> None:
        """Check that a node had a reason to stop for good. On its real disk it has none."""
        if node.outdated is None or not isinstance(error, OutdatedDataError):
            why = error.why if isinstance(error, ZraftError) else error
            raise Violation(f"{node.member_id} is sound, and was stopped: {why}")

    # Marks

    def on_report(self, node: SimNode, event: str) -> None:
        """Count the mark for an event of a node, and check it."""
        self.snapshots.on_report(node, event)

    def on_notice(self, node: SimNode, notice: Notice) -> None:
        """Count the marks for a notice from the core, and run the checks that it triggers."""
        if isinstance(notice, EntriesAppended):
            return  # these two are the most frequent, and no check needs them
        if isinstance(notice, CommitAdvanced):
            self._on_commit_advanced(node, notice)
            return
        reach = self._reach
        self._members.on_notice(notice)
        if isinstance(notice, ElectionWon):
            self.responses.check_votes(node, notice)
        match notice:
            case ElectionWon(pre_vote=False):
                self._check_elected(node, notice.term)
                if self._views[node.member_id].hinted_term == notice.term:
                    reach("hint_election")
            case ElectionStarted(reason=Reason.HINT):
                self._views[node.member_id].hinted_term = notice.term
            case ElectionLost(pre_vote=False, reason=Reason.TIMEOUT):
                reach("split_vote")
            case EntriesTruncated():
                reach("conflict_truncation")
            case VoteDenied(reason="log_behind"):
                reach("election_lost_log_behind")
            case VoteDenied(pre_vote=True, reason="leader_alive" | "is_leader"):
                reach("pre_vote_refused")
            case VoteGranted(pre_vote=False):
                votes = self._promises[node.member_id].votes
                if votes.get(notice.term, NOBODY) == notice.peer:
                    reach("revoted_same")
            case ProgressChanged(reason="refused"):
                reach("back_up")
            case QuorumLost():
                reach("quorum_lost")
            case GraceGranted():
                reach("grace_granted")
            case MemberCaughtUp():
                self._members.check_promoted(node, notice.peer)
            case RoleChanged(old="leader", reason=Reason.STOP):
                reach("stopped_in_order")
            case RoleChanged(old="leader"):
                if node.was_paused:
                    reach("paused_leader_deposed")
                if node.was_stalled:
                    reach("stalled_leader_deposed")
            case _:
                self.snapshots.on_notice(notice)
                self._reads.on_notice(notice)

    def _on_commit_advanced(self, node: SimNode, notice: CommitAdvanced) -> None:
        state = node.raft.state
        if state.role is _LEADER:
            node.was_paused = node.was_stalled = False
            if state.log.term(notice.new) != state.term:
                raise Violation(
                    f"{node.member_id}, leader of term {state.term}, commits {notice.new} of term "
                    f"{state.log.term(notice.new)} by counting (Figure 8)"
                )
            oldest = state.log.term(notice.old + 1)
            if oldest is not None and oldest < state.term:
                self._reach("old_term_commit")
