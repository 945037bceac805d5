"""Gets a snapshot for a node that cannot reproduce a result, so that it need not stop.

The node applies nothing more, and asks for a snapshot in its reports. Only a leader sends one, and
only of settled state. So a leader that needs one first hands over to a voter that does not. If
the only voters with the result are unreachable, the node waits, because no restart follows an exit.

A snapshot repairs the state, and not the code. So the node stops after all if no voter can help it,
or if it differs a second time while the others are a quorum without it. The commands from before
its start do not count for that, because the first snapshot may end before they do. Nor do those
for which no quorum has computed one result.
"""

from collections.abc import Iterable

from zraft.core.model import NOBODY, MemberId
from zraft.core.quorum import holds_quorum
from zraft.core.raft import Raft
from zraft.errors import ChangedResultError
from zraft.events.spec import EventReporter
from zraft.node.server.user_code.verification.reports import SILENT_MS, WAIT_POLLS, Claim, Reports

START_POLLS = 5 * WAIT_POLLS
"""How long to wait for help while a voter has not been heard. It may be importing its code."""


class Repairs:
    """This node's need of a snapshot, and that of its followers."""

    def __init__(self, raft: Raft, reports: Reports, report: EventReporter) -> None:
        self.cause: ChangedResultError | None = None
        """While this node waits for a snapshot: the error with which it stops if none can come."""
        self.last_cause = ""
        """What the last snapshot has repaired; empty if there was none."""
        self.awaited_voters: list[MemberId] = []
        """The silent voters that alone have the result, unless they are a quorum by themselves."""
        self._raft = raft
        self._st = raft.state
        self._reports = reports
        self._report = report
        self._helpless_polls = 0
        self._settled_index = 0  # when the wait began

    def claim_to_pass_on(self) -> Claim:
        """Return the furthest claim that a waiting node knows. Its leader may not have heard it."""
        reports = [peer.report for peer in self._reports.by_member.values()]
        return max([Claim(0, 0), *(Claim(one.claim_index, one.claim_digest) for one in reports)])

    def begin(
        self, error: ChangedResultError, settled_index: int, *, is_own_fault: bool, now_ms: int
    ) -> None:
        """Begin to wait for a snapshot, or raise the error.

        Args:
            is_own_fault: whether a quorum has computed the other result since this process began.
        """
        st = self._st
        recent = self._reports.recent(now_ms).values()
        further = [report.src for report in recent if report.settled_index > settled_index]
        is_spared = holds_quorum(further, st.configuration)
        if not st.peers or (self.last_cause and is_own_fault and is_spared):
            raise error
        self.cause, self._helpless_polls, self._settled_index = error, 0, settled_index
        self._report("repair.begun", reason=error.what)

    def on_restored(self) -> None:
        """Note that a snapshot has replaced the state."""
        if self.cause is not None:
            self.last_cause, self.cause, self.awaited_voters = self.cause.what, None, []
            self._report("repair.ended", index=self._st.applied_index)

    def count_poll(self, lagging: Iterable[MemberId], now_ms: int) -> None:
        """Hand over if this node leads. Raise the cause if no voter has been able to help.

        Args:
            lagging: the followers that wait for a snapshot from this node.
        """
        st = self._st
        if self.cause is None or not st.wanted_snapshot_index:
            return
        helper = self._choose_helper({*lagging}, now_ms)
        silent = [] if helper != NOBODY else self._voters_with_result()
        # A quorum may well serve clients, and this node be the one that is cut off.
        self.awaited_voters = [] if holds_quorum(silent, st.configuration) else silent
        if helper == NOBODY and not silent:
            self._helpless_polls += 1
            has_heard_all = self._reports.by_member.keys() >= {*st.peers}
            if self._helpless_polls > (WAIT_POLLS if has_heard_all else START_POLLS):
                raise self.cause
            return
        self._helpless_polls = 0
        if helper != NOBODY and st.leadership is not None and self._raft.transfer_to == NOBODY:
            self._raft.transfer(helper, now_ms=now_ms)

    def _voters_with_result(self) -> list[MemberId]:
        reports = (peer.report for peer in self._reports.by_member.values())
        further = (one for one in reports if one.settled_index > self._settled_index)
        sound = {one.src for one in further if not one.wanted_index}
        return sorted(sound.intersection(self._st.configuration.voters))

    def _choose_helper(self, lagging: set[MemberId], now_ms: int) -> MemberId:
        st = self._st
        sound = {
            member: report
            for member, report in self._reports.recent(now_ms, SILENT_MS).items()
            if not report.wanted_index and member not in lagging
        }
        voters = [st.leader_id] if st.leader_id in sound else st.configuration.voters
        able = [member for member in voters if member in sound]
        return max(able, key=lambda member: sound[member].settled_index, default=NOBODY)

    def wanted_by_followers(self) -> dict[MemberId, int]:
        """On a leader, return the index that a snapshot must reach for each that asks for one."""
        if self._st.leadership is None or self.cause is not None:
            return {}
        recent = self._reports.recent(self._st.now_ms, SILENT_MS).items()
        return {
            m: one.wanted_index for m, one in recent if one.wanted_index and m in self._st.peers
        }
