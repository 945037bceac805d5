"""Stops this node if its disk has lost acknowledged entries (ADR 24).

Members tell each other their watermarks (`zraft.node.server.members.watermarks`), and **each judges
only itself**: it stops if it has less than another one knows it to have had. A watermark describes
the past, and is compared with the present. So no message, however late, can stop a sound node.

A member that is rolled back must stop before it does harm:

    at its start     it asks every member, and ignores Raft until all have answered. It campaigns,
                     votes, acknowledges and confirms nothing. After a short time it does without
                     the silent ones. That time grows with the election timeout
    later            it ignores every peer until that one has answered, also one that its log does
                     not name. One that is in contact and does not answer is heard after that time,
                     but still asked
    everyone else    drops a message that shows less than the sender's mark, and tells it the marks.
                     If the message was only late, that is no worse than its loss

If no member was there to stop it, it may have helped elect a leader that lacks committed entries:

    who has them     stops before that leader can replace them (`commit_point`). It
                     takes nothing from a new leader until that has named its term starts
    who was told     votes for no other log that ends before them. It never stops for that
"""

from collections import deque
from collections.abc import Callable
from typing import NoReturn

from zraft.advice import suggest
from zraft.core.membership import is_member
from zraft.core.messages import (
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshot,
    MarksAndStarts,
    Message,
    RequestVote,
    Watermark,
    Watermarks,
)
from zraft.core.model import EntryId, MemberId
from zraft.core.state import FAR_MS, RaftState
from zraft.errors import ContradictedError, OutdatedDataError
from zraft.events.spec import EventReporter
from zraft.node.server.members.watermarks import WatermarkTable
from zraft.storage.base import ASK_DOCTOR
from zraft.storage.watermarks import WatermarkFile
from zraft.transport.base import Peers

ASK_MS = 20
MAX_WAIT_MS = 1000
"""A node waits for answers for its maximum election timeout, or this long."""
ASK_SILENT_MS = 1000
SHARE_SLACK_MS = 50  # for a full iteration that runs anyway
SHARE_MS = 200
"""How often watermarks that have risen are written, and sent from a leader to its followers."""
MAX_DEFERRED = 16  # messages that wait for answers; older ones are lost
REPORT_AFTER = 10  # refusals of a peer that makes no progress; a few may be late messages


class DataLossGuard:
    """Stands between the peers and the core. It also keeps and spreads the watermarks."""

    def __init__(
        self,
        st: RaftState,
        file: WatermarkFile,
        peers: Peers,
        *,
        process_id: int,
        report: EventReporter,
        name_of: Callable[[MemberId], str],
    ) -> None:
        """`process_id` is not 0, and differs from that of every other process of this member.

        Raises:
            StorageError: the file cannot be read.
        """
        self.table = WatermarkTable(st, file, report)
        self._st = st
        self._directory = file.path.parent
        self._peers = peers
        self._process_id = process_id
        self._report = report
        self._name_of = name_of
        # Waits are counted in requests, so that a stall of this process does not use them up.
        self._max_questions = max(2, min(st.settings.election_max_ms, MAX_WAIT_MS) // ASK_MS)
        self._timeout_ms = st.election_min_ms
        self._answered: set[MemberId] = set()
        self._awaited = dict.fromkeys(st.peers, self._max_questions)
        """The peers that have not answered, and for how many more requests each is ignored."""
        self._start_requests = self._max_questions if self._awaited else 0
        self._ask_ms = st.now_ms if self._awaited else FAR_MS
        self._deferred: deque[Message] = deque(maxlen=MAX_DEFERRED)
        self._configuration = st.configuration
        self._share_ms = st.now_ms + SHARE_MS
        self._saved_version = 0
        self._shared_version = 0
        self._announced_term = 0
        self._refusals: dict[MemberId, tuple[Watermark, int]] = {}  # how many under that mark
        self._compared: dict[MemberId, int] = {}
        """For each peer that can name term starts: the last term in which it did, or 0."""

    @property
    def is_starting(self) -> bool:
        """Whether this node must take no part in Raft yet."""
        return self._start_requests > 0

    def next_deadline_ms(self) -> int:
        """Return when to ask again."""
        return self._ask_ms

    def share_deadline_ms(self) -> int | None:
        """After a full iteration, return by when to share and save the marks that have risen."""
        is_new = self.table.version != self._saved_version
        return self._share_ms + SHARE_SLACK_MS if is_new else None

    # Messages

    def admits(self, message: Message, now_ms: int) -> bool:
        """Return whether the core may handle a message. Handle it here if it is `Watermarks`.

        Raises:
            OutdatedDataError: this member has lost data (exit 65).
            ContradictedError: a leader lacks entries that are committed here (exit 70).
        """
        if type(message) is Watermarks:
            self._on_watermarks(message, now_ms)
            return False
        is_heard = message.src in self._answered or self._hears_without_answer(message, now_ms)
        if self._start_requests or not is_heard:
            self._deferred.append(message)
            return False
        st = self._st
        if message.term > st.term:
            self.table.observe()  # the core is about to forget its leader, or its followers
        if type(message) is AppendEntries:  # this and the next are the messages of each write
            log = st.log
            is_next = message.prev_log_index == log.last_index
            if is_next and message.prev_log_term == log.last_term and message.src == st.leader_id:
                return True
            return self._trusts_leader(message, now_ms)
        if type(message) is AppendEntriesResponse and message.success:
            return True
        if type(message) is InstallSnapshot and not self._trusts_leader(message, now_ms):
            return False
        if type(message) is RequestVote:
            st.least_commit = self.table.committed_index()
        if self._shows_less(message):
            self._refuse(message.src)
            return False
        self.table.learn(message.src, message.term)
        return True

    def expect_answer(self, peer: MemberId) -> None:
        """Start the wait for a peer's answer again: it runs, but may be slow."""
        if self._awaited.get(peer):
            self._awaited[peer] = self._max_questions

    def release(self) -> list[Message]:
        """Take out the messages that need wait no longer, which saves their senders a heartbeat.

        Call this after `admits` has said no, and after `on_timer`.
        """
        if self._start_requests or not self._deferred:
            return []
        deferred, released = list(self._deferred), list[Message]()
        self._deferred.clear()
        for message in deferred:
            waits = self._awaited.get(message.src) or self._awaits_starts(message)
            (self._deferred if waits else released).append(message)
        return released

    def _trusts_leader(self, m: AppendEntries | InstallSnapshot, now_ms: int) -> bool:
        """Check a leader's message; defer it, and ask, if its term starts have not arrived.

        If a term was led twice, the logs may match at the message's entries and differ before.
        """
        self._check_leader(m, now_ms)
        if not self._awaits_starts(m):
            return True
        self._deferred.append(m)
        self._tell(m.src, nonce=self._process_id)
        return False

    def _awaits_starts(self, m: Message) -> bool:
        """Return whether this is part of the log of a leader that has yet to name its starts."""
        if not isinstance(m, AppendEntries | InstallSnapshot) or m.term < self._st.term:
            return False
        return self._compared.get(m.src, m.term) < m.term

    def _check_leader(self, m: AppendEntries | InstallSnapshot, now_ms: int) -> None:
        if m.term >= self._st.term and (entry := self.table.commit_point.check_message(m)):
            self._stop_for(m, entry, now_ms)

    def _compare_starts(self, m: Watermarks, now_ms: int) -> None:
        if m.term_starts is None:
            self._compared.pop(m.src, None)
            return
        self._compared.setdefault(m.src, 0)
        if m.term_starts and m.term >= self._st.term:
            self.table.observe()
            if entry := self.table.commit_point.check_starts(m.term_starts):
                self._stop_for(m, entry, now_ms)
            self.table.merge_starts(m.term_starts)
            self._compared[m.src] = max(m.term, self._compared[m.src])

    def _stop_for(self, m: Message, entry: EntryId, now_ms: int) -> NoReturn:
        """Sync the commit point, so that the next start refuses this leader too, and raise."""
        self.on_stop(now_ms)
        leader, committed = self._name_of(m.src), self.table.commit_point.committed
        raise ContradictedError(
            f"the leader {leader} lacks committed writes, and this log may be their last copy",
            why=f"entry {committed.index} (term {committed.term}) is committed here, and {leader} "
            f"leads term {m.term} with another history (entry {entry.index}, term {entry.term}): "
            "a restored disk has voted. Save the writes before you replace this member",
            try_=suggest(
                "doctor", self._directory, new_cluster="NAME", accept_loss=True, cluster=""
            ),
        )

    def _hears_without_answer(self, message: Message, now_ms: int) -> bool:
        """Return whether the sender has left the requests unanswered for long enough.

        It may have missed them. If so, it gets this one before the response to its
        pre-vote, and answers before it asks for the vote.
        """
        if type(message) is RequestVote:
            self._tell(message.src, nonce=self._process_id)
        if not self._awaited.setdefault(message.src, self._max_questions):
            return True
        self._ask_ms = min(self._ask_ms, now_ms + ASK_MS)
        return False

    def _shows_less(self, message: Message) -> bool:
        """Return whether a message is late, or its sender has lost data.

        A follower also keeps whatever it has acknowledged in the current term, committed or not.
        The core would ignore such a rejection, but count it as contact and as a confirmed round.
        """
        st, mark = self._st, self.table.of(message.src)
        if type(message) is RequestVote:
            return mark.exceeds(message.term, message.last_log_index, message.last_log_term)
        if type(message) is AppendEntriesResponse and message.conflict_index:
            leadership = st.leadership if message.term == st.term else None
            progress = None if leadership is None else leadership.progress.get(message.src)
            least_index = max(mark.index, 0 if progress is None else progress.match_index)
            return message.conflict_term == 0 and message.conflict_index <= least_index
        return False

    def _refuse(self, peer: MemberId) -> None:
        self._tell(peer)
        mark = self.table.of(peer)
        before, count = self._refusals.get(peer, (mark, 0))
        count = count + 1 if before == mark else 1
        self._refusals[peer] = mark, count
        if count == REPORT_AFTER:
            self._report("peer.lost_data", peer=peer, seen_term=mark.term, seen_index=mark.index)

    def _on_watermarks(self, m: Watermarks, now_ms: int) -> None:
        st = self._st
        for mark in m.marks:
            if mark.member == st.me and mark.exceeds(st.term, st.log.last_index, st.log.last_term):
                raise self._lost_data(m.src, mark)
        self._compare_starts(m, now_ms)
        self.table.merge(m.marks)
        self.table.learn(m.src, m.term)
        if m.echo == self._process_id:  # an earlier process's answer may lack what it did later
            self._answered.add(m.src)
            self._awaited.pop(m.src, None)
            if not self._awaited:
                self._start_requests, self._ask_ms = 0, FAR_MS
        if m.nonce:
            self.table.observe()
            nonce = 0 if m.src in self._answered else self._process_id
            self._tell(m.src, nonce=nonce, echo=m.nonce)

    def _lost_data(self, peer: MemberId, mark: Watermark) -> OutdatedDataError:
        st = self._st
        return OutdatedDataError(
            "this data directory was rolled back to an older state",
            why=f"peer {self._name_of(peer)} knows that this member has reached term {mark.term} "
            f"and committed entry {mark.index}; the directory has term {st.term}, and its log ends "
            f"at {st.log.last_index} (term {st.log.last_term})",
            try_=ASK_DOCTOR,
        )

    def _tell(self, peer: MemberId, *, nonce: int = 0, echo: int = 0) -> None:
        st = self._st
        marks = MarksAndStarts(self.table.current(), self.table.commit_point.starts_of_leader())
        self._peers.send([Watermarks(st.me, peer, st.durable.term, nonce, echo, marks)])

    # Timers

    def on_timer(self, now_ms: int) -> None:
        """Read the core's progress, and do what is due. Call this in each full iteration."""
        table = self.table
        table.observe()
        if self._timeout_ms != self._st.election_min_ms:
            self._follow_timeout()
        if self._configuration is not self._st.configuration:
            self._await_new_members(now_ms)
        if now_ms >= self._ask_ms:
            self._ask(now_ms)
        leads = self._st.leadership is not None
        if leads and self._announced_term != self._st.durable.term:
            self._share()  # ahead of its first append, which would otherwise wait for a question
        if now_ms >= self._share_ms:
            self._share_ms = now_ms + SHARE_MS
            if leads and table.version != self._shared_version:
                self._share()
            table.save(now_ms)
            self._saved_version = table.version

    def _follow_timeout(self) -> None:
        """Change the waits by as much as the election timeout has changed. None begins again."""
        timeout_ms = self._st.election_min_ms
        more = timeout_ms // ASK_MS - self._timeout_ms // ASK_MS
        self._timeout_ms = timeout_ms
        self._max_questions += more
        if self._start_requests:
            self._start_requests = max(1, self._start_requests + more)
        for peer, left in self._awaited.items():
            if left:
                self._awaited[peer] = max(1, left + more)

    def _share(self) -> None:
        self._shared_version, self._announced_term = self.table.version, self._st.durable.term
        for peer in self._st.peers:
            self._tell(peer)

    def _await_new_members(self, now_ms: int) -> None:
        """Ask them now, so that their first election need not wait for it."""
        self._configuration = self._st.configuration
        for peer in self._st.peers:
            if peer not in self._answered and peer not in self._awaited:
                self._awaited[peer], self._ask_ms = self._max_questions, now_ms

    def _ask(self, now_ms: int) -> None:
        """Ask those that have not answered: often while they are kept waiting, else rarely."""
        self._start_requests = max(0, self._start_requests - 1)
        wait_ms = ASK_MS if self._start_requests else ASK_SILENT_MS
        for peer, left in self._awaited.items():
            if left and self._peers.incarnation(peer):
                self._awaited[peer], wait_ms = left - 1, ASK_MS
            elif not is_member(self._st.configuration, peer):
                continue
            self._tell(peer, nonce=self._process_id)
        self._ask_ms = now_ms + wait_ms

    def on_stop(self, now_ms: int) -> None:
        """Make all that this process knows durable. Call this before a leader steps down."""
        self.table.observe()
        self.table.save(now_ms, is_last=True)
