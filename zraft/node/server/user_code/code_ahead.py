"""Limits the harm of code that has started without a hold, *ahead* of its migration.

Such a migration converts rows (`zraft.machine.database.conversions`), including those that the new
methods have already written in the new form. So a leader takes no command of that class while
members that are ahead could decide its result.

That cannot be complete: a command may be in the log when the old nodes stop, and after a failed
migration, commands must be able to mend the rows. So each node also reports the commands that it
has run early. Only a hold before the first stop prevents them.
"""

from __future__ import annotations

from bisect import bisect_right

from zraft.core.messages import NeededVersions
from zraft.core.quorum import holds_quorum
from zraft.core.raft import Raft
from zraft.events.spec import EventReporter
from zraft.machine.replica import Replica
from zraft.node.server.user_code.class_versions import ClassUpgrader
from zraft.node.server.user_code.forced_compaction import answering_peers
from zraft.node.server.user_code.settling.settler import Settler
from zraft.protocol.node import EarlyCommands

REPORT_MS = 10_000  # between two events, while more commands run early


class CodeAhead:
    """Knows which members are ahead, and which commands have run early on this one."""

    def __init__(
        self,
        raft: Raft,
        replica: Replica,
        versions: ClassUpgrader,
        settler: Settler,
        report: EventReporter,
    ) -> None:
        self.early: dict[str, EarlyCommands] = {}
        """By class: what this process has run ahead of a migration, with results that stand."""
        self._raft = raft
        self._versions = versions
        self._settler = settler
        self._report = report
        self._databases = {  # by the name that requests use
            "" if replica.runs_users_code else database.kind.__name__: database
            for database in (() if replica.durables is None else replica.durables.databases)
        }
        self._unreported: set[str] = set()
        self._report_due_ms = 0

    # Who is ahead

    def is_ahead(self, name: str) -> bool:
        """Return whether this node's methods of a class must not run before a due migration."""
        return bool(self._needed_version(name))

    def needed_versions(self) -> NeededVersions:
        """Return each such class with the version of that migration, for the peers."""
        return (
            *((name, need) for name in self._databases if (need := self._needed_version(name))),
        )

    def _needed_version(self, name: str) -> int:
        if not self._versions.has_due_migration(name):
            return 0
        database = self._databases[name]
        return database.needed_conversion(database.version)

    def paused_classes(self, now_ms: int) -> set[str]:
        """On a leader, return the classes for which no quorum answers with code that fits."""
        if not self._databases:
            return set()
        if self._versions.is_up_to_date and not self._settler.builds_may_differ:
            return set()
        return {name for name in self._databases if self._could_decide(name, now_ms)}

    def _could_decide(self, name: str, now_ms: int) -> bool:
        st, reports = self._raft.state, self._settler.reports
        # This goes by builds, because a node before 0.11.0 does not report that it is ahead.
        ahead = {
            peer.report.build
            for peer in reports.by_member.values()
            if dict(peer.report.needed_versions).get(name, 0) > self._databases[name].version
        }
        # For its own build, the leader knows best whether the migration has failed.
        own = {reports.fingerprint}
        ahead = ahead | own if self.is_ahead(name) else ahead - own
        if not ahead:
            return False
        answering = st.me, *answering_peers(self._raft, now_ms)
        fitting = [member for member in answering if reports.build_of(member) not in {None, *ahead}]
        return not holds_quorum(fitting, st.configuration)

    def waiting_classes(self, now_ms: int) -> list[str]:
        """Return the classes whose commands or queries this node refuses as the leader."""
        if self._raft.state.leadership is None:
            return []
        names = self.paused_classes(now_ms).union(filter(self.is_ahead, self._databases))
        return sorted(self._databases[name].kind.__name__ for name in names)

    def describe_wait(self, name: str) -> str:
        """Return which migration the calls of a class wait for."""
        database, peers = self._databases[name], self._settler.reports.by_member.values()
        needed = (dict(peer.report.needed_versions).get(name, 0) for peer in peers)
        return (
            f"{database.kind.__name__} waits for its migration to version"
            f" {max([database.last_script, *needed])}, which needs the new code on all members"
        )

    # What has run early

    def report_early(self, now_ms: int, *, at_once: bool = False) -> None:
        """Warn of early commands once they are settled. Old code may yet outvote the others."""
        for name, database in self._databases.items():
            indices = database.early_indices
            if count := bisect_right(indices, self._settler.settled_index):
                before = self.early.get(name)
                self.early[name] = EarlyCommands(
                    name=database.kind.__name__,
                    count=count + (before.count if before else 0),
                    first=before.first if before else indices[0],
                    last=indices[count - 1],
                )
                self._unreported.add(name)
                del indices[:count]
        if self._unreported and (at_once or now_ms >= self._report_due_ms):
            for one in (self.early[name] for name in sorted(self._unreported)):
                self._report(
                    "migration.late", name=one.name, count=one.count, first=one.first, last=one.last
                )
            self._unreported.clear()
            self._report_due_ms = now_ms + REPORT_MS
