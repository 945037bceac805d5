"""Rejections of old incarnations, copied data directories and removed members.

This module limits rejections to one per second and peer, and records the cases that it found. Its
owner sends them to the member's address and, for a copy, also back on the copy's connection. The
owner also decides how to react when this process is rejected, with one exception: proof that this
data directory was rolled back or copied ends the process.
"""

from collections import deque
from collections.abc import Callable

from zraft.advice import suggest
from zraft.core.model import MemberId
from zraft.errors import CopiedDataError, OutdatedDataError
from zraft.events.spec import EventReporter
from zraft.protocol.wire import REJECTED_COPY, REJECTED_REMOVED, REJECTED_ROLLED_BACK, Rejected
from zraft.transport.reports import REPORT_MS

MAX_KEPT = 16
_ADVICE = suggest("doctor", note="says whether the other nodes can replace this member")


class Rejections:
    """The sender and handler of `Rejected` messages. `send` returns whether a frame was sent."""

    def __init__(
        self,
        *,
        me: MemberId,
        incarnation: int,
        process: int,
        send: Callable[[Rejected, int], bool],
        report: EventReporter,
        label: Callable[[MemberId], str],
    ) -> None:
        self._me = me
        self._incarnation = incarnation
        self._process = process
        self._send = send
        self._emit = report
        self._label = label
        self._sent_ms: dict[MemberId, int] = {}
        self._copies: deque[tuple[MemberId, int]] = deque(maxlen=MAX_KEPT)
        self._rolled_back: deque[tuple[MemberId, int, int]] = deque(maxlen=MAX_KEPT)

    def reject_removed(self, peer: MemberId, index: int, now_ms: int) -> bool:
        """Notify a member that the configuration committed at `index` removed it.

        Returns whether that was sent now.
        """
        return self._reject(peer, REJECTED_REMOVED, index, now_ms)

    def reject_rolled_back(self, peer: MemberId, incarnation: int, seen: int, now_ms: int) -> None:
        """Send a peer the highest incarnation seen from it; it checks for a rollback itself."""
        if not self._reject(peer, REJECTED_ROLLED_BACK, seen, now_ms):
            return
        rolled_back = peer, incarnation, seen
        if rolled_back not in self._rolled_back:
            self._rolled_back.append(rolled_back)
            self._emit(
                "peer.rolled_back", peer=self._label(peer), incarnation=incarnation, seen=seen
            )

    def reject_copy(
        self, peer: MemberId, process: int, now_ms: int, answer: Callable[[Rejected], None]
    ) -> None:
        """Notify `process` that another process was seen first with the same identity.

        `answer` replies on the sender's connection. The rejection also goes to the member's
        address, where any other process ignores it.
        """
        if not self._may_send(peer, now_ms):
            return
        self._sent_ms[peer] = now_ms
        rejected = Rejected(self._me, peer, REJECTED_COPY, process)
        answer(rejected)
        self._send(rejected, now_ms)
        if (peer, process) not in self._copies:
            self._copies.append((peer, process))
            self._emit("peer.copied", peer=self._label(peer))

    def _reject(self, peer: MemberId, reason: int, number: int, now_ms: int) -> bool:
        if not self._may_send(peer, now_ms):
            return False
        if not self._send(Rejected(self._me, peer, reason, number), now_ms):
            return False
        self._sent_ms[peer] = now_ms
        return True

    def _may_send(self, peer: MemberId, now_ms: int) -> bool:
        last_ms = self._sent_ms.get(peer)
        return last_ms is None or now_ms - last_ms >= REPORT_MS

    def on_rejected(self, rejected: Rejected) -> int | None:
        """Handle a rejection; return the index at which this member was removed, if it was.

        Raises:
            OutdatedDataError: the peer saw a later incarnation of this member (exit code 65).
            CopiedDataError: the peer saw another process with this identity (exit code 75).
        """
        if rejected.reason == REJECTED_REMOVED:
            return rejected.number
        if rejected.reason == REJECTED_ROLLED_BACK and rejected.number > self._incarnation:
            # otherwise the peer only rejected a delayed frame of an earlier incarnation
            raise OutdatedDataError(
                "this data directory was rolled back to an older state",
                why=f"peer {self._label(rejected.src)} has seen incarnation {rejected.number} "
                f"of this member, and this is incarnation {self._incarnation}: votes and entries "
                "that it acknowledged since are not in this directory",
                try_=_ADVICE,
            )
        if rejected.reason == REJECTED_COPY and rejected.number == self._process:
            raise CopiedDataError(
                "another process has run as this member, with the same incarnation",
                why=f"peer {self._label(rejected.src)} has seen it: this data directory is a copy"
                " or was restored from one, and lacks what that process has acknowledged since",
                try_=_ADVICE,
            )
        return None
