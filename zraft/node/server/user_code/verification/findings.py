"""Tells the operator which command differs between the nodes, and what could not be checked."""

from collections.abc import Callable

from zraft.core.model import EntryType, MemberId
from zraft.core.state import RaftState
from zraft.events.spec import EventReporter
from zraft.machine.objects.addressed import is_addressed
from zraft.machine.replica import Replica
from zraft.node.server.user_code.entry_names import describe_entry
from zraft.node.server.user_code.verification.reports import WINDOW, Reports, compare
from zraft.protocol.entries import decode_entry
from zraft.text import join_and

MAX_NAMES = 3  # of commands in one sentence


class Findings:
    """The events and the texts for status. Each text follows this node's name."""

    def __init__(
        self,
        st: RaftState,
        replica: Replica,
        reports: Reports,
        report: EventReporter,
        name_of: Callable[[MemberId], str],
    ) -> None:
        self.odd_result = ""
        """The last difference after which this node has taken or imposed a result."""
        self.imposed_index = 0
        """The last entry whose result this node has imposed on peers that differ, or 0."""
        self.unchecked = ""
        """Set once edited code has replayed commands whose effect no digest shows."""
        self._st = st
        self._replica = replica
        self._reports = reports
        self._report = report
        self._name_of = name_of
        self._last_tie = 0, False  # that was reported: its entry, and whether a result was imposed

    # Differences

    def name_entries(self, first: int, last: int) -> str:
        """Name these entries, with their commands as far as the log still has them in memory."""
        log, replica = self._st.log, self._replica
        indices = range(max(first, log.released_index + 1, last - WINDOW), last + 1)
        entries = [decode_entry(log.payload(index)) for index in indices]
        if len(entries) > 1:
            commands = (entry for entry in entries if entry.type == EntryType.COMMAND)
            entries = [one for one in commands if replica.runs_users_code or is_addressed(one.body)]
        names = [*dict.fromkeys(describe_entry(entry, replica) for entry in entries)]
        listed = ", ".join(names[:MAX_NAMES]) + ", …" * (len(names) > MAX_NAMES)
        where = f"entry {first}" if first == last else f"one of the entries {first} to {last}"
        return f"{where} ({listed})" if names else where

    def _first_difference(self, settled_index: int) -> tuple[int, list[str]]:
        """Return the first unsettled entry for which peers show another digest, and their names."""
        recent, history = self._reports.recent(self._st.now_ms), self._replica.history
        others = {member: compare(report, history)[1] for member, report in recent.items()}
        others = {member: max(at, settled_index + 1) for member, at in others.items() if at}
        return min(others.values(), default=0), sorted(map(self._name_of, others))

    def dispute(self, settled_index: int, own_vote: tuple[int, int]) -> str:
        """Return why a quorum that runs cannot agree on this node's digest; empty if it can."""
        index, peers = self._first_difference(settled_index)
        if index:
            entry = self.name_entries(index, index)
            return f"computes another result than {join_and(peers)} for {entry}"
        recent = self._reports.recent(self._st.now_ms).values()
        for index, digest in own_vote, *((one.vote_index, one.vote_digest) for one in recent):
            if index > settled_index and self._replica.history.at(index) not in (None, digest):
                entries = self.name_entries(settled_index + 1, index)
                return f"computes another result than the one that was recorded for {entries}"
        return ""

    def on_tie(self, settled_index: int, *, is_imposed: bool) -> None:
        """Report that this leader lacks a quorum, and whether it has asked for promises."""
        index, peers = self._first_difference(settled_index)
        if index and (index, is_imposed) > self._last_tie:
            self._last_tie = index, is_imposed
            entry = self.name_entries(index, index)
            if not is_imposed:
                self._report("result.disputed", entry=entry, peers=join_and(peers))
            else:
                self.imposed_index = index
                self._report("result.imposed", entry=entry, peers=join_and(peers))
                self.odd_result = (
                    f"has computed another result than {join_and(peers)} for {entry}, and its"
                    " own stands because no majority agreed"
                )

    # Replays with edited code

    def on_edited_replay(self, first: int, last: int, *, is_recorded: bool) -> None:
        """Report what proves nothing about these entries from before this process began."""
        if not is_recorded:
            self._report("replay.unchecked", first=first, last=last)
        if not (self.unchecked or self._replica.has_digest):
            self._report("replay.without_digest", first=first)
            self.unchecked = (
                f"has replayed the entries from {first} on with edited code. Their effect on"
                " the state is unchecked, because the state machine has no digest()"
            )
