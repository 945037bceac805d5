"""A node's part in a deploy: it holds the commands of the user's code, and releases them.

    hold      the leader appends a HOLD entry, and from then on refuses such commands with BUSY
    compact   each node that applies it takes a snapshot, and drops its log up to there
    restart   the operator restarts the nodes with the new code
    release   the leader records the classes' new shapes, and then appends another HOLD entry

So the log has no such command between a hold and its release. A new leader may have a hold in its
log that it has not applied yet. It therefore parks these commands until it has applied an entry of
its own term (`zraft.node.server.user_code.gate`).

**A hold ends** in `Holds._maybe_release`, on the leader. From level 9 on, a deploy's hold names the
builds that it waits for. It ends on request once a quorum runs them in processes that began after
the hold, and by itself once all members that answer do. After ten minutes, it also ends if all of
those members have restarted with one other build, or if the builds show that no member has.

A hold that names no builds ends on request, or when the members that answer share one build, and
that is new or ten minutes have passed. So one with mixed builds never ends by itself.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING

from zraft.advice import suggest
from zraft.core.model import NOBODY, Command, EntryId, EntryType, MemberId
from zraft.core.quorum import holds_quorum
from zraft.core.raft import Raft
from zraft.errors import ControlError, NotLeader
from zraft.events.spec import EventReporter
from zraft.machine.holds import MAX_HOLD_MS, Hold, HoldChange, Rollout, RolloutChange
from zraft.machine.levels import WITH_HOLDS, WITH_ROLLOUTS
from zraft.machine.objects.addressed import is_addressed
from zraft.machine.replica import Replica
from zraft.node.server.members.levels import LevelUpgrader
from zraft.node.server.user_code.forced_compaction import ForcedCompaction, answering_peers
from zraft.protocol.client import Flag, Request
from zraft.protocol.entries import pack
from zraft.protocol.node import HoldStatus

if TYPE_CHECKING:
    from zraft.node.server.user_code.verification.verifier import ResultVerifier

RETRY_MS = 50
"""The delay in the refusal of a held command."""

_NOT_A_COMMAND = int(Flag.BARRIER | Flag.SESSION | Flag.USERS)


class Holds:
    """Follows the hold that the replica has applied. On a leader, it also begins and ends one."""

    def __init__(
        self,
        raft: Raft,
        replica: Replica,
        levels: LevelUpgrader,
        compaction: ForcedCompaction,
        report: EventReporter,
        verifier: ResultVerifier | None,  # None on a node that has only the store
    ) -> None:
        self._raft = raft
        self._replica = replica
        self._levels = levels
        self.compaction = compaction
        self._report = report
        self._verifier = verifier
        self._seen: Hold | None = None
        self._log_time_offset_ms = 0  # from this node's clock, when it saw the hold
        self._appended = EntryId(0, 0)  # the last HOLD entry of this node
        self._release_term = 0  # in which an operator has asked for the release
        self._gives_up = False  # that request is for the old code to go on
        self.can_hold = replica.has_users_code and raft.state.settings.level >= WITH_HOLDS
        """Whether this node has commands to hold."""

    # State

    @property
    def is_ready(self) -> bool:
        """Whether there is a hold, and new code would find no entry from before it on this node."""
        hold = self._replica.hold
        return hold is not None and self.compaction.has_dropped(hold.index)

    @property
    def may_be_holding(self) -> bool:
        """Whether a leader's log ends in a hold, or it cannot tell yet."""
        replica = self._replica
        is_new = replica.applied.term < self._raft.term
        return is_new or replica.hold is not None or self._awaits_entry

    @property
    def _awaits_entry(self) -> bool:
        index, term = self._appended
        return term == self._raft.term and index > self._replica.applied.index

    def concerns(self, write: Request) -> bool:
        """Return whether a write is a command for the user's code."""
        if write.flags & _NOT_A_COMMAND:
            return False
        return self._replica.runs_users_code or is_addressed(write.body)

    def elapsed_ms(self, hold: Hold, now_ms: int) -> int:
        """Return for how long a hold has lasted, at least."""
        log_time_ms = self._replica.applied.log_time_ms
        if hold is self._seen:
            log_time_ms = max(log_time_ms, now_ms + self._log_time_offset_ms)
        return log_time_ms - hold.began_ms

    def status(self, now_ms: int) -> HoldStatus | None:
        """Return the hold in force, for `status`."""
        hold = self._replica.hold
        if hold is None:
            return None
        rollout = self._replica.rollout
        return HoldStatus(
            index=hold.index,
            elapsed_ms=self.elapsed_ms(hold, now_ms),
            is_ready=self.is_ready,
            rollout_index=0 if rollout is None else rollout.index,
        )

    # Requests from operators

    def hold(self, builds: Sequence[int] = (), *, now_ms: int) -> int:
        """Begin a hold, or renew the one in force; return the index of the entry.

        Args:
            builds: those that it waits for, if the level allows that.

        Raises:
            NotLeader, ControlError: nothing was appended.
        """
        what = "the commands cannot be held"
        self._check_leads(what)
        if not self._replica.has_users_code:
            why = "the leader runs no class, and no state machine of yours"
            raise ControlError(what, why=why, try_=suggest("cluster restart"))
        level = self._replica.level.number
        if level < WITH_HOLDS:
            why = f"that needs level {WITH_HOLDS}, and the cluster runs at level {level}"
            error = ControlError(what, why=why, try_="upgrade zraft on all hosts first")
            error.passes = self._levels.may_rise(now_ms)
            raise error
        running = self._answering_builds(now_ms)
        if None in running.values():
            raise _passing(what, "not all members have announced their builds yet")
        self._release_term = 0
        # A node that crashed after the edit has the new build already, which must still be new.
        counts = Counter(build for build in running.values() if build is not None)
        old_builds = sorted(build for build in counts if counts[build] == max(counts.values()))
        if builds and level >= WITH_ROLLOUTS:
            return self._append(RolloutChange(True, tuple(old_builds), tuple(builds)), now_ms)
        return self._append(HoldChange(True, tuple(old_builds)), now_ms)

    def release(self, *, gives_up: bool = False, now_ms: int) -> int:
        """Begin to end the hold, if there is one; return the last index of the log.

        Raises:
            NotLeader, ControlError: the hold stays.
        """
        what = "the commands cannot be released"
        self._check_leads(what)
        if self.may_be_holding:
            if why := self._obstacle(now_ms, gives_up=gives_up):
                raise _passing(what, why)
            self._release_term, self._gives_up = self._raft.term, gives_up
        return self._raft.last_id.index

    def _obstacle(self, now_ms: int, *, gives_up: bool) -> str:
        """Return why a requested release has to wait; "" if it need not."""
        hold, rollout = self._replica.hold, self._replica.rollout
        if hold is None or rollout is None:
            is_shared = self._have_one_shape(now_ms)
            return "" if is_shared else "the members' classes have different commands or fields"
        if gives_up:
            return "" if self._is_untouched(hold, rollout, now_ms) else "a member has restarted"
        is_run = holds_quorum(self._current(rollout, now_ms), self._raft.state.configuration)
        return "" if is_run else "too few members have restarted with the new code"

    def _check_leads(self, what: str) -> None:
        if self._raft.state.leadership is None:
            raise NotLeader(what, why="this node does not lead", try_=suggest("cluster status"))
        if not self._can_append():
            raise _passing(what, "the leadership is changing")

    def _can_append(self) -> bool:
        return self._raft.takes_proposals and self._replica.applied.term == self._raft.term

    def _append(self, change: HoldChange, now_ms: int) -> int:
        entry = self._raft.propose([Command(pack(change), EntryType.HOLD)], now_ms=now_ms)
        assert entry is not None, "it takes proposals"
        self._appended = entry
        return entry.index

    # Upkeep

    def work(self, now_ms: int) -> bool:
        """Follow what was applied, and release if that is due; return whether it appended."""
        hold = self._replica.hold
        if self._replica.freed_index:  # an older snapshot would still refuse another signature
            self.compaction.compact_through(self._replica.freed_index)
            self._replica.freed_index = 0
        if hold is not self._seen:
            self._follow(hold, now_ms)
        has_appended = hold is not None and self._maybe_release(hold, now_ms)
        if now_ms >= self.compaction.due_ms:
            self.compaction.work(now_ms)
        return has_appended

    def _maybe_release(self, hold: Hold, now_ms: int) -> bool:
        """On a leader, take the next step of the release if that is due; return if it appended."""
        if not self._can_append() or self._awaits_entry:
            return False
        release = self._due_release(hold, now_ms)
        if release is None:
            return False
        last_index = self._raft.last_id.index
        if self._levels.record_for_release(now_ms):
            self._release_term = 0
            self._append(release, now_ms)
        return self._raft.last_id.index > last_index

    def _due_release(self, hold: Hold, now_ms: int) -> HoldChange | None:
        """Return the entry that ends the hold, if the leader should append that now."""
        st, rollout, gives_up = self._raft.state, self._replica.rollout, self._gives_up
        is_asked = self._release_term == st.term and not self._obstacle(now_ms, gives_up=gives_up)
        if rollout is not None and not (is_asked and gives_up):
            current = self._current(rollout, now_ms)
            is_done = is_asked or len(current) == len(self._answering_builds(now_ms))
            if is_done and holds_quorum(current, st.configuration):
                if st.me in current:
                    missed_by = sorted({*st.configuration.everybody} - {*current})
                    return RolloutChange(False, builds=rollout.builds, missed_by=tuple(missed_by))
                voters = (member for member in current if member in st.configuration.voters)
                self._raft.transfer(next(voters, NOBODY), now_ms=now_ms)  # it has the migration
                return None
        is_due = is_asked or self._is_over(hold, now_ms)
        return HoldChange(False) if is_due and self._have_one_shape(now_ms) else None

    def _follow(self, hold: Hold | None, now_ms: int) -> None:
        before, self._seen = self._seen, hold
        self._log_time_offset_ms = self._replica.applied.log_time_ms - now_ms
        if before is not None and (hold is None or hold.index != before.index):
            self._report("hold.ended", index=before.index)
        if hold is not None and (before is None or hold.index != before.index):
            self._report("hold.begun", index=hold.index)
            self.compaction.compact_through(hold.index)
            self._levels.is_up_to_date = False  # the release needs the members' fingerprints

    def _is_over(self, hold: Hold, now_ms: int) -> bool:
        """Return whether the leader should release without a request."""
        if not hold.old_builds:
            return True  # a restore has begun it, only to record the shapes
        builds = self._answering_builds(now_ms)
        own = builds[self._raft.state.me]
        if {*builds.values()} != {own} or not holds_quorum(builds, self._raft.state.configuration):
            return False
        rollout = self._replica.rollout
        if self._raft.log_time_ms(now_ms) - hold.renewed_ms < MAX_HOLD_MS:
            return rollout is None and own not in hold.old_builds
        if rollout is None or len(self._fresh(rollout, now_ms)) == len(builds):
            return True
        return self._is_untouched(hold, rollout, now_ms) and not self._may_hide_restart(rollout)

    def _may_hide_restart(self, rollout: Rollout) -> bool:
        """Return whether a member may run the new code, although none that answers is fresh."""
        st = self._raft.state
        if self._build_of(st.me) in rollout.builds:
            return True  # no report shows a new data file, and no node would compare its results
        return any(self._is_fresh(peer, rollout) for peer in st.peers)  # silence does not undo that

    # What the members that answer run

    def _have_one_shape(self, now_ms: int) -> bool:
        return self._levels.announcements.share_classes(now_ms, unknown=False, silent=True)

    def _is_untouched(self, hold: Hold, rollout: Rollout, now_ms: int) -> bool:
        """Return whether they still run what they ran before any deploy."""
        return rollout.index == hold.index and not self._fresh(rollout, now_ms)

    def _fresh(self, rollout: Rollout, now_ms: int) -> list[MemberId]:
        return [m for m in self._answering_builds(now_ms) if self._is_fresh(m, rollout)]

    def _is_fresh(self, member: MemberId, rollout: Rollout) -> bool:
        return self._verifier is not None and self._verifier.processes.is_fresh(member, rollout)

    def _current(self, rollout: Rollout, now_ms: int) -> list[MemberId]:
        return [m for m in self._fresh(rollout, now_ms) if self._build_of(m) in rollout.builds]

    def _build_of(self, member: MemberId) -> int | None:
        return 0 if self._verifier is None else self._verifier.build_of(member)

    def _answering_builds(self, now_ms: int) -> dict[MemberId, int | None]:
        members = self._raft.state.me, *answering_peers(self._raft, now_ms)
        return {member: self._build_of(member) for member in members}


def _passing(what: str, why: str) -> ControlError:
    error = ControlError(what, why=why, try_=suggest("cluster status"))
    error.passes = True
    return error
