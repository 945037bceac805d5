"""What this member knows of how far each other member has got, and how it keeps that.

A `Watermark` holds only what can never fall on a sound disk:

    term          the member has sent a message in it, which it does only once the term is durable
    index         it has acknowledged that entry, and the entry is committed. No leader replaces a
                  committed entry, and a snapshot replaces a log only if it reaches further
    index_term    the term of that entry: terms never fall along a log

An entry that is acknowledged but not committed may be truncated, so it raises no mark. Marks are
true for ever, so those from any source and any time are merged by taking the maximum.

The member's own watermark, its commit point, is saved with them. It is not sent.

Nothing here runs for a write: the marks are read off the core's state in each full iteration.
"""

from collections.abc import Iterable

from zraft.core.membership import is_member
from zraft.core.messages import TermStart, Watermark
from zraft.core.model import NOBODY, EntryId, MemberId
from zraft.core.state import FAR_MS, RaftState
from zraft.errors import StorageError
from zraft.events.spec import EventReporter
from zraft.node.server.members.commit_point import CommitPoint
from zraft.storage.watermarks import WatermarkFile

SYNC_MS = 5000
"""How long a mark may wait for the sync that lets it survive a power cut."""


class WatermarkTable:
    """The watermarks of the other members, in memory and in their file."""

    def __init__(self, st: RaftState, file: WatermarkFile, report: EventReporter) -> None:
        """Load the file; StorageError if it cannot be read."""
        self.version = 0
        """Increases whenever a mark rises."""
        self._st = st
        self._file = file
        self._report = report
        self._marks = {mark.member: mark for mark in file.load()}
        own = self._marks.pop(st.me, Watermark(st.me, 0, 0, 0))
        self.commit_point = CommitPoint(st, EntryId(own.index, own.index_term), file.term_starts)
        self._saved_version = 0
        # The last process may have been killed before it synced what this one has read.
        self._sync_ms = st.now_ms + SYNC_MS if self._marks else FAR_MS
        self._is_failing = False

    def of(self, member: MemberId) -> Watermark:
        """Return a member's mark; zeros if nothing is known."""
        return self._marks.get(member) or Watermark(member, 0, 0, 0)

    def current(self) -> list[Watermark]:
        """Return the marks of those that are members now."""
        configuration = self._st.configuration
        return [mark for mark in self._marks.values() if is_member(configuration, mark.member)]

    def committed_index(self) -> int:
        """Return an index that is certainly committed, whether or not this member has it."""
        return max([self.commit_point.entry.index, *(mark.index for mark in self.current())])

    def learn(self, member: MemberId, term: int, index: int = 0, index_term: int = 0) -> None:
        """Raise a member's mark to at least this."""
        old = self.of(member)
        if term > old.term or index > old.index or index_term > old.index_term:
            self._marks[member] = Watermark(
                member, max(term, old.term), max(index, old.index), max(index_term, old.index_term)
            )
            self.version += 1

    def merge(self, marks: Iterable[Watermark]) -> None:
        """Learn what another member knows of the others."""
        for mark in marks:
            if mark.member != self._st.me:
                self.learn(*mark)

    def merge_starts(self, starts: Iterable[TermStart]) -> None:
        """Learn the term starts of a leader whose log fits the commit point."""
        self.version += self.commit_point.learn(starts)

    def observe(self) -> None:
        """Learn what the core knows: a leader of its followers, a follower of its leader.

        A leader syncs its entries before it reads any answer to them. So whatever it has called
        committed is on its disk, also if this follower does not have it yet.
        """
        st = self._st
        if st.leadership is not None:
            for peer, progress in st.leadership.progress.items():
                if progress.match_index:
                    self._learn_holds(peer, min(progress.match_index, st.commit_index))
        elif st.leader_id != NOBODY:
            self._learn_holds(st.leader_id, st.told_commit)
        if self.commit_point.advance() and self._marks:  # a member that is alone needs no file
            self.version += 1

    def _learn_holds(self, member: MemberId, index: int) -> None:
        st, old = self._st, self._marks.get(member)
        if old is None or index > old.index or st.term > old.term:
            self.learn(member, st.term, index, st.log.term(min(index, st.commit_index)) or 0)

    def save(self, now_ms: int, *, is_last: bool = False) -> None:
        """Write the marks if they have risen. Sync them when that is due, or this `is_last`.

        A failure does not stop the node, because it has promised nothing by these marks.
        """
        has_risen = self.version != self._saved_version
        if has_risen:
            # Timeouts grow with slow disks, whose time this sync would otherwise take from writes.
            growth_ms = self._st.election_max_ms - self._st.settings.election_max_ms
            self._sync_ms = min(self._sync_ms, now_ms + SYNC_MS + growth_ms)
        sync = self._sync_ms < FAR_MS if is_last else self._sync_ms <= now_ms
        if not (has_risen or sync):
            return
        self._saved_version = self.version
        index, term = self.commit_point.entry
        marks = [*self.current(), Watermark(self._st.me, term, index, term)]
        try:
            self._file.save(marks, [*self.commit_point.starts.values()], sync=sync)
        except StorageError as error:
            if not self._is_failing:
                self._report("watermarks.unsaved", error=error.what, why=error.why)
            self._is_failing, self._sync_ms = True, now_ms + SYNC_MS
            return
        if sync:
            self._is_failing, self._sync_ms = False, FAR_MS
