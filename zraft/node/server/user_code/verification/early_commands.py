"""Stops new code from computing a command's result before its migration has run.

A leader takes no such command (`zraft.node.server.user_code.code_ahead`), but one may be in the log
when the old nodes stop. So a node that is ahead

    runs a command     if a member has settled it. A result that differs is then repaired. Also if
                       the command is older than this node's record, and so may be acknowledged
    waits for a second if a member with other code may yet settle it
    stops              if a power cut may have taken its record. To refuse the command could lose an
                       acknowledged write, and to run it could store wrong rows
    refuses it         otherwise. That is a result like any other, and stands only with a quorum

Both a refusal and a result of the old code may be settled, so the node records what it refuses.
"""

from zraft.core.model import EntryType
from zraft.core.state import RaftState
from zraft.machine.objects.addressed import class_in
from zraft.machine.replica import Replica
from zraft.node.server.user_code.verification import refusals
from zraft.node.server.user_code.verification.recorder import Recorder
from zraft.node.server.user_code.verification.repairs import START_POLLS
from zraft.node.server.user_code.verification.reports import WAIT_POLLS, Reports
from zraft.protocol.entries import Entry


class EarlyCommands:
    """Defers or refuses the commands of databases whose methods are ahead."""

    def __init__(
        self, st: RaftState, replica: Replica, reports: Reports, recorder: Recorder
    ) -> None:
        self.polls = 0
        """For how many polls the next entry has waited; 0 if it does not."""
        self.databases = {
            "" if replica.runs_users_code else database.kind.__name__: database
            for database in (() if replica.durables is None else replica.durables.databases)
        }
        """By the name that requests use."""
        self._st = st
        self._replica = replica
        self._reports = reports
        self._recorder = recorder
        self._tell_databases()

    def admit(self, entries: list[Entry]) -> int:
        """Return how many of the next entries may be applied now; ChangedResultError."""
        polls, self.polls = self.polls, 0
        # A database without tables counts too, because one of these entries may make old ones.
        due = {
            name for name, one in self.databases.items() if one.awaited_version or not one.version
        }
        if not due:
            return len(entries)
        first = self._replica.applied.index + 1
        known_index = max(self._settled_anywhere(), self._recorder.unrecorded_index)
        for index, entry in enumerate(entries, first):
            is_open = index > known_index and index not in self._recorder.refused
            name = class_in(entry.body) if is_open and entry.type == EntryType.COMMAND else None
            if name is None or name not in due:
                continue
            if index > first:
                return index - first  # the entries before it may change the version
            if self.databases[name].awaited_version:
                is_lost = index <= self._recorder.lost_index
                if is_lost and polls > START_POLLS:
                    raise refusals.after_power_cut(index, self.databases[name].kind.__name__)
                if is_lost or (polls <= WAIT_POLLS and self._may_be_settled_elsewhere()):
                    self.polls = polls or 1
                    return 0
                self._refuse_from(index)
        return len(entries)

    def _settled_anywhere(self) -> int:
        reports = [peer.report for peer in self._reports.by_member.values()]
        indices = [max(report.claim_index, report.settled_index) for report in reports]
        stored = (runner.stored_index for runner in self._replica.durables or ())
        return max([self._recorder.verified.index, *stored, *indices])

    def _may_be_settled_elsewhere(self) -> bool:
        reports = self._reports
        return reports.may_differ() or not all(map(reports.has_answered, reports.members))

    def _refuse_from(self, index: int) -> None:
        earlier = self._recorder.refused
        if earlier and earlier[-1] > self._st.log.compacted.index:  # a start may replay those
            index = min(index, earlier.start)
        self._recorder.note_refused(range(index, self._st.commit_index + 1))
        self._tell_databases()

    def _tell_databases(self) -> None:
        for database in self.databases.values():
            database.refused_indices = self._recorder.refused
