"""The commit point: the newest entry of this member's own log that it knows to be committed.

Raft forgets the commit index at a restart, because every leader has the committed entries anyway.
A leader that was elected with the vote of a restored disk may lack some, and would overwrite their
last copy. So the commit point is kept on disk, and a member stops if a leader's log contradicts it.

**While disks keep what they synced, no leader does.** The commit point was committed in a term no
later than this member's, and only leaders of this member's term or a later one are judged. By
Leader Completeness and Log Matching their logs equal this one up to the commit point. That survives
a crash, because the commit point moves only to an entry that is durable, and only while the term is
durable too. With an older term, a deposed leader with other entries would be judged (Raft Fig. 8).
A commit point that lags is still committed, so no write waits for it.

A leader whose log is compacted shows only a snapshot, whose last entry says nothing of the ones
before. So members also remember where the last terms start in the committed log, and who led them,
and a leader names the starts of its own log. Two histories part where one of them starts a term.
"""

from collections.abc import Iterable, Iterator, Sequence

from zraft.core.log import NOTHING
from zraft.core.messages import AppendEntries, InstallSnapshot, TermStart
from zraft.core.model import MAX_TERM_STARTS, NOBODY, EntryId
from zraft.core.state import RaftState


class CommitPoint:
    """The committed part of this member's log, against which it checks leaders."""

    def __init__(self, st: RaftState, recorded: EntryId, starts: Iterable[TermStart]) -> None:
        """Take what was recorded, unless the log has since been replaced by one without it."""
        is_compacted = recorded.index < st.log.compacted.index
        is_kept = is_compacted or st.log.term(recorded.index) == recorded.term
        self.entry = recorded if is_kept else NOTHING
        """What may be recorded. The commit index may be ahead of it."""
        self.starts: dict[int, TermStart] = {}
        """By term, up to `entry`. Some may be missing: their entries came in a snapshot."""
        self._st = st
        self.learn(starts)

    def advance(self) -> bool:
        """Follow the commit index as far as that is durable; return whether this point moved."""
        st = self._st
        index = min(st.commit_index, st.log.persisted_index)
        if index <= self.entry.index or st.durable.term != st.term:
            return False
        old, self.entry = self.entry, self._entry_at(index)
        if self.entry.term != old.term:
            self.learn(self._starts_in_log(old.term))
        return True

    def learn(self, starts: Iterable[TermStart]) -> bool:
        """Keep the committed starts of a log that fits; return whether any was new."""
        before = self.starts
        new = {one.term: one for one in starts if one.index <= self.entry.index}
        named = {term: one for term, one in before.items() if one.leader != NOBODY}
        self.starts = dict(sorted((before | new | named).items())[-MAX_TERM_STARTS:])
        return self.starts != before

    def starts_of_leader(self) -> list[TermStart]:
        """Return a leader's last known starts, committed or not; none if this is no leader."""
        st = self._st
        if st.leadership is None:
            return []
        known = [*self.starts.values(), *self._starts_in_log(self.entry.term)]
        earlier = sorted(one for one in known if one.term < st.term)
        return [*earlier, TermStart(st.leadership.noop_index, st.term, st.me)][-MAX_TERM_STARTS:]

    def _starts_in_log(self, after_term: int) -> Iterator[TermStart]:
        st, log = self._st, self._st.log
        last = log.last_id
        while last.term > max(after_term, log.compacted.term):
            index = log.first_index_of_term(last.index)
            yield TermStart(index, last.term, st.leader_id if last.term == st.term else NOBODY)
            last = self._entry_at(index - 1)

    def _entry_at(self, index: int) -> EntryId:
        term = self._st.log.term(index)
        assert term is not None, (index, self._st.log.compacted, self._st.log.last_index)
        return EntryId(index, term)

    # Checks. Each returns an entry of the leader that no log with the committed ones can have.

    @property
    def committed(self) -> EntryId:
        """The newest entry that this process knows to be committed, durable or not."""
        return max(self.entry, self._entry_at(self._st.commit_index))

    def check_message(self, m: AppendEntries | InstallSnapshot) -> EntryId | None:
        """Check the sender's claim to its term, and the entries that the message shows."""
        start = self.starts.get(m.term)
        if start is not None and start.leader not in (NOBODY, m.src):
            return EntryId(start.index, start.term)
        if isinstance(m, InstallSnapshot):
            return self._check_entries([m.last_included])
        # Logs that differ go on differing, so the last entry up to the committed one decides.
        terms, first_index = [m.prev_log_term, *m.entries.terms], m.prev_log_index
        index = max(first_index, min(self.committed.index, m.last_new_index))
        return self._check_entries([EntryId(index, terms[index - first_index])])

    def check_starts(self, starts: Sequence[TermStart]) -> EntryId | None:
        """Check the starts of a leader's terms. A term that has started twice has two histories."""
        for theirs in starts:
            mine = self.starts.get(theirs.term, theirs)
            leaders = {mine.leader, theirs.leader} - {NOBODY}
            if mine.index != theirs.index or len(leaders) > 1:
                return EntryId(theirs.index, theirs.term)
        return self._check_entries(EntryId(one.index, one.term) for one in starts)

    def _check_entries(self, entries: Iterable[EntryId]) -> EntryId | None:
        return next((entry for entry in entries if not self._fits(entry)), None)

    def _fits(self, entry: EntryId) -> bool:
        """Return whether a log can hold both this entry and the committed ones."""
        log, committed = self._st.log, self.committed
        if entry.index > committed.index:
            return entry.term >= committed.term  # terms never fall along a log
        if entry.index >= log.compacted.index:
            return entry.term == log.term(entry.index)
        return entry.term <= log.compacted.term and all(
            (entry.index >= start.index) == (entry.term >= start.term)
            for start in self.starts.values()
        )
