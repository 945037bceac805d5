"""Whom the transport refuses openly: an earlier life of a member, a copy, and a member that left.

This module limits the answers to one per second and peer, and keeps a list of what was found. Its
owner sends them to the member's address, and to a copy wherever it is. Its owner also decides what
a rejection of this process means, with one exception: proof that this data directory was put back
to an older state, or copied, ends the process.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from zraft.core.model import MemberId
from zraft.errors import CopiedDataError, OutdatedDataError
from zraft.events.spec import Report
from zraft.protocol.wire import REJECTED_COPY, REJECTED_REMOVED, REJECTED_ROLLED_BACK, Rejected
from zraft.transport.reports import REPORT_MS, RolledBack

MAX_KEPT = 16
REPLACE = "zraft node replace NAME    an empty directory joins as a new member"


class Rejections:
    """See the module. `send` returns whether the frame left."""

    def __init__(
        self,
        *,
        me: MemberId,
        incarnation: int,
        process: int,
        send: Callable[[Rejected, int], bool],
        report: Report,
        label: Callable[[MemberId], str],
    ) -> None:
        """Start without having refused anybody."""
        self._me = me
        self._incarnation = incarnation
        self._process = process
        self._send = send
        self._emit = report
        self._label = label
        self._told_ms: dict[MemberId, int] = {}
        self._copies: deque[tuple[MemberId, int]] = deque(maxlen=MAX_KEPT)
        self._rolled_back: deque[RolledBack] = deque(maxlen=MAX_KEPT)

    def rolled_back(self) -> list[RolledBack]:
        """Return the peers of which an earlier life spoke after a later one, each pair once."""
        return list(self._rolled_back)

    def tell_removed(self, peer: MemberId, index: int, now_ms: int) -> bool:
        """Tell a process that it left with the configuration committed at `index`.

        Returns whether that was sent now.
        """
        return self._tell(peer, REJECTED_REMOVED, index, now_ms)

    def tell_rolled_back(self, peer: MemberId, incarnation: int, seen: int, now_ms: int) -> None:
        """Tell a peer the highest incarnation heard of it; only the peer knows what it means."""
        if not self._tell(peer, REJECTED_ROLLED_BACK, seen, now_ms):
            return
        rolled_back = RolledBack(peer, incarnation, seen)
        if rolled_back not in self._rolled_back:
            self._rolled_back.append(rolled_back)
            self._emit(
                "peer.rolled_back", peer=self._label(peer), incarnation=incarnation, seen=seen
            )

    def tell_copy(
        self, peer: MemberId, process: int, now_ms: int, answer: Callable[[Rejected], None]
    ) -> None:
        """Tell a peer that another process was heard in the place of `process`.

        `answer` takes it back to whoever spoke. It also goes to the member's address, where a
        process that is not meant ignores it.
        """
        if not self._is_time(peer, now_ms):
            return
        self._told_ms[peer] = now_ms
        rejected = Rejected(self._me, peer, REJECTED_COPY, process)
        answer(rejected)
        self._send(rejected, now_ms)
        if (peer, process) not in self._copies:
            self._copies.append((peer, process))
            self._emit("peer.copied", peer=self._label(peer))

    def _tell(self, peer: MemberId, reason: int, number: int, now_ms: int) -> bool:
        if not self._is_time(peer, now_ms):
            return False
        if not self._send(Rejected(self._me, peer, reason, number), now_ms):
            return False
        self._told_ms[peer] = now_ms
        return True

    def _is_time(self, peer: MemberId, now_ms: int) -> bool:
        last_ms = self._told_ms.get(peer)
        return last_ms is None or now_ms - last_ms >= REPORT_MS

    def on_rejected(self, rejected: Rejected) -> int | None:
        """Handle what a peer says; return the index at which this process left, if it did.

        Raises:
            OutdatedDataError: it has heard a later life of this member (exit code 65).
            CopiedDataError: it has heard another process in the place of this one (exit code 75).
        """
        if rejected.reason == REJECTED_REMOVED:
            return rejected.number
        if rejected.reason == REJECTED_ROLLED_BACK and rejected.number > self._incarnation:
            # a late frame of an earlier life of this process was refused rightly
            raise OutdatedDataError(
                "this data directory was put back to an older state",
                why=f"peer {self._label(rejected.src)} has heard incarnation {rejected.number} "
                f"of this member, and this is incarnation {self._incarnation}: votes and entries "
                "that it acknowledged since are not in this directory",
                try_=REPLACE,
            )
        if rejected.reason == REJECTED_COPY and rejected.number == self._process:
            raise CopiedDataError(
                "another process was this member before, with the same boot count",
                why=f"peer {self._label(rejected.src)} has heard it: this data directory is a copy"
                " or was restored from one, and lacks what that process has said since",
                try_=REPLACE,
            )
        return None
