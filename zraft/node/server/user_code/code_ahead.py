"""Pauses the calls of code that has started without a hold, *ahead* of its migration.

Such a migration converts rows (`zraft.machine.database.conversions`), including those that the new
methods have already written in the new form. So a leader takes no command of that class while
members that are ahead could decide its result.

That also holds after the migration has failed. `verification.early_commands` deals with the
commands that are in the log when the old nodes stop.
"""

from zraft.core.messages import NeededVersions
from zraft.core.quorum import holds_quorum
from zraft.core.raft import Raft
from zraft.node.server.user_code.class_versions import ClassUpgrader
from zraft.node.server.user_code.forced_compaction import answering_peers
from zraft.node.server.user_code.verification.verifier import ResultVerifier


class CodeAhead:
    """Knows which members are ahead."""

    def __init__(self, raft: Raft, versions: ClassUpgrader, verifier: ResultVerifier) -> None:
        self._raft = raft
        self._versions = versions
        self._verifier = verifier
        self._databases = verifier.early.databases

    def is_ahead(self, name: str) -> bool:
        """Return whether this node's methods of a class must not run before a due migration."""
        return name in self._databases and bool(self._databases[name].awaited_version)

    def needed_versions(self) -> NeededVersions:
        """Return each such class with the version of that migration, for the peers."""
        databases = self._databases.items()
        return (*((name, need) for name, one in databases if (need := one.awaited_version)),)

    def paused_classes(self, now_ms: int) -> set[str]:
        """On a leader, return the classes for which no quorum answers with code that fits."""
        if not self._databases:
            return set()
        if self._versions.is_up_to_date and not self._verifier.builds_may_differ:
            return set()
        return {name for name in self._databases if self._could_decide(name, now_ms)}

    def _could_decide(self, name: str, now_ms: int) -> bool:
        st, reports = self._raft.state, self._verifier.reports
        # A report does not say that its sender is ahead, so this goes by builds.
        ahead = {
            peer.report.build
            for peer in reports.by_member.values()
            if dict(peer.report.needed_versions).get(name, 0) > self._databases[name].version
        }
        if self.is_ahead(name):
            ahead.add(reports.fingerprint)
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
        database, peers = self._databases[name], self._verifier.reports.by_member.values()
        if database.has_given_up:
            return f"{database.kind.__name__} waits for a correction of its failed migration"
        needed = (dict(peer.report.needed_versions).get(name, 0) for peer in peers)
        return (
            f"{database.kind.__name__} waits for its migration to version"
            f" {max([database.last_script, *needed])}, which needs the new code on all members"
        )
