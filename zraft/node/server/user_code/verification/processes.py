"""Tracks which processes run the code of the last deploy, and ends this one if it does not.

Equal builds do not prove equal code, because a build misses data files. So a process is *fresh*
only if its log had the deploy's hold when it began, and *current* if it also has a wanted build.

A release needs only a quorum of current processes. Each other member then learns that it has missed
the deploy:

    its process began before the hold        it ends, and its supervisor starts a new one
    it has a build that the deploy replaced  it stops until the new code is installed
    it was down, and has the wanted build    it runs
"""

from zraft.advice import suggest
from zraft.core.model import NOBODY, EntryId, MemberId
from zraft.core.raft import Raft
from zraft.errors import ConfigError, MissedDeployError
from zraft.machine.holds import Rollout
from zraft.machine.replica import Replica
from zraft.node.server.user_code.verification.recorder import Recorder
from zraft.node.server.user_code.verification.reports import Reports


class Processes:
    """Compares the members' processes with the replica's rollouts."""

    def __init__(self, raft: Raft, replica: Replica, reports: Reports, recorder: Recorder) -> None:
        self._st = raft.state
        self._replica = replica
        self._reports = reports
        self._recorder = recorder
        self._first_commit: int | None = None  # of the first leader that this process has known

    def is_fresh(self, member: MemberId, rollout: Rollout) -> bool:
        """Return whether a member's process is known to have begun after the hold."""
        if member == self._st.me:
            return rollout.precedes(self._reports.start_id)
        report = self._reports.current(member)
        return report is not None and rollout.precedes(
            EntryId(report.start_index, report.start_term)
        )

    def note_leader(self) -> None:
        """Call this before entries are applied."""
        st = self._st
        if self._first_commit is None and st.leader_id != NOBODY:
            if st.leadership is not None:
                self._first_commit = st.commit_index
            elif st.told_ms:
                self._first_commit = st.told_commit

    def check_release(self, rollout: Rollout | None) -> None:
        """Raise MissedDeployError if this process has certainly begun before the deploy."""
        me = self._st.me
        if rollout is None or me not in rollout.missed_by or self.is_fresh(me, rollout):
            return
        if self._first_commit is not None and self._first_commit < rollout.index:
            raise MissedDeployError(
                f"this process began before the deploy of entry {rollout.index}",
                why="it has run no command since. Its next start loads the installed code",
            )

    def check_build(self) -> None:
        """Raise ConfigError if this member has missed a deploy, and still has the old code."""
        rollout, reports = self._replica.missed_rollout, self._reports
        if rollout is None or self._st.me not in rollout.missed_by:
            return
        if reports.fingerprint not in rollout.old_builds:
            return
        if self._replica.hold is not None:
            return  # no command runs, and the deploy in progress may want this build again
        if self._first_commit is None or self._replica.applied.index < self._first_commit:
            return  # a later deploy may want this build again
        common = self._recorder.common_build
        if common is not None and common.fingerprint in rollout.builds:
            return  # it has had the new code, and the user has gone back
        if any(reports.build_of(member) in rollout.builds for member in self._st.peers):
            raise ConfigError(
                f"this node has missed the deploy of entry {rollout.index}",
                why="it still has the code from before that. No data was lost",
                try_="install the deployed code on this host, then: " + suggest("cluster up"),
            )
