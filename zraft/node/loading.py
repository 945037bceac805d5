"""Answers the peers' question for the watermarks while this node loads its log and snapshot.

That may take minutes, and a peer waits a second at most (ADR 24). Without an answer, members
on restored disks would elect a leader although this one knows better. Watermarks need no log: they
are facts about the others, in a file of their own.

A node with a user's code also names its verified digest, so that no majority that replays with
other code can outvote it meanwhile (`zraft.node.server.user_code.verification`).

The node takes no part in Raft yet, so it drops those messages, which their senders repeat.
"""

import contextlib
from collections.abc import Callable

from zraft import clock
from zraft.core.messages import DigestReport, MarksAndStarts, Watermark, Watermarks
from zraft.core.model import MemberId
from zraft.errors import DecodeError, OutdatedDataError
from zraft.node.server.iteration import INBOX_FRAMES
from zraft.node.server.members.rollbacks import ASK_MS
from zraft.protocol.wire import Here
from zraft.transport.gate import ZapHandler
from zraft.transport.peers import PeerSockets
from zraft.transport.reports import PeerObserver


class EarlyAnswers:
    """Serves the peer socket between the steps of loading; satisfies `PeerObserver`."""

    def __init__(self, peers: PeerSockets, zap: ZapHandler | None, marks: list[Watermark]) -> None:
        """`marks` are those of the other members."""
        self.answer_report: Callable[[DigestReport], DigestReport] | None = None
        """With a user's code: returns the answer to a peer's report."""
        self._peers = peers
        self._zap = zap
        self._marks = MarksAndStarts(marks, [])
        self._due_ms = clock.now_ms() + ASK_MS  # a short start loses no message
        self._announced: dict[MemberId, Here] = {}
        self._removed_index: int | None = None
        self._rejection: OutdatedDataError | None = None
        peers.strangers = self

    def on_step(self) -> None:
        """Answer the questions that have arrived, at most as often as a peer asks."""
        if clock.now_ms() < self._due_ms or self._rejection is not None:
            return
        self._due_ms = clock.now_ms() + ASK_MS
        try:
            if self._zap is not None:
                self._zap.answer()
            messages = self._peers.receive(INBOX_FRAMES)
        except OutdatedDataError as error:  # it must not pass through the state machine
            self._rejection = error
            return
        questions = {m.src: m for m in messages if type(m) is Watermarks and m.nonce}
        self._peers.send(
            [Watermarks(m.dst, m.src, 0, 0, m.nonce, self._marks) for m in questions.values()]
        )
        if self.answer_report is not None:
            reports = {m.src: m for m in messages if type(m) is DigestReport and m.asks}
            self._peers.send([*map(self.answer_report, reports.values())])

    def finish(self, observer: PeerObserver) -> None:
        """Hand the socket to the running node, with what peers announce only once.

        Raises:
            OutdatedDataError: a peer has rejected this process meanwhile.
        """
        if self._rejection is not None:
            raise self._rejection
        self._peers.strangers = observer
        for here in self._announced.values():
            with contextlib.suppress(DecodeError):
                observer.on_here(here, clock.now_ms())
        if self._removed_index is not None:
            observer.on_told_removed(self._removed_index, clock.now_ms())

    def on_here(self, here: Here, now_ms: int) -> None:
        """Keep a member's newest address and member list for `finish`."""
        self._announced[here.src] = here

    def on_told_removed(self, index: int, now_ms: int) -> None:
        """Keep the newest notice of this member's removal for `finish`."""
        self._removed_index = max(index, self._removed_index or 0)

    def _ignore(self, number: int, now_ms: int) -> None:
        """Drop a report. If it still holds, it comes again."""

    on_connected = on_unknown = on_candidate = _ignore
