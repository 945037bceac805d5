"""Records a cluster of bare cores as the log lines that real nodes would write.

A script's steps take no time. So each arrival, crash and start gets a moment of its own.
"""

from typing import Any

from zraft.cluster.logs.merge import Line
from zraft.core.messages import Message, facts
from zraft.core.notices import Notice
from zraft.core.ready import Ready
from zraft.events.catalog import EVENTS
from zraft.events.writer import with_names
from zraft.testing.log_lines import SUPERVISOR, log_line, name_of, state_fields
from zraft.testing.rafttest.core_cluster import Member, Watcher

STEP_NS = 10_000_000


class ScriptRecorder(Watcher):
    """A watcher that builds log lines. `entries` has all entry payloads, by index and term."""

    def __init__(self) -> None:
        self.entries: dict[tuple[int, int], bytes] = {}
        self._lines: list[Line] = []
        self._now_ns = 0
        self._last: Member | None = None  # the one that did something last
        self._sent: dict[int, tuple[int, Message]] = {}  # by id(): equal ones can be in flight
        self._losses: dict[int, Line] = {}  # by position, for each message that has not arrived

    def lines(self) -> list[Line]:
        """Return the lines in order. A message that never arrives is lost when it is sent.

        A violation may end a script before the last step's Ready, so its notices are added.
        """
        lines = []
        for position, line in enumerate(self._lines):
            lines.append(line)
            if position in self._losses:
                lines.append(self._losses[position])
        if self._last is not None and self._last.raft is not None:
            lines += [self._notice(self._last, one) for one in self._last.raft.state.notices]
        return lines

    def on_start(self, member: Member) -> None:
        """Log a start, as a node does."""
        self._now_ns += STEP_NS
        self._lines.append(self._line(member, "node.ready", elapsed_ms=0))

    def on_crash(self, member: Member) -> None:
        """Log a crash, as the supervisor does."""
        self._now_ns += STEP_NS
        fields = {"name": name_of(member.member_id), "signal": "SIGKILL"}
        position = len(self._lines)
        self._lines.append(log_line(position, self._now_ns, SUPERVISOR, "process.exited", fields))

    def on_ready(self, member: Member, ready: Ready) -> None:
        """Log the notices, and keep the payloads of new entries."""
        for notice in ready.notices:
            self._lines.append(self._notice(member, notice))
        if ready.entries is not None:
            first_index, terms, payloads = ready.entries
            self.entries.update(zip(enumerate(terms, first_index), payloads, strict=True))

    def on_sent(self, member: Member, message: Message) -> None:
        """Log a sent message, with a number that distinguishes it from equal ones."""
        position = len(self._lines)
        self._sent[id(message)] = position, message
        fields = {"peer": message.dst, "epoch": 0, "frame_seq": position, **facts(message)}
        self._lines.append(self._line(member, "rpc.sent", **fields))
        self._losses[position] = self._line(member, "rpc.dropped", reason="sent_dropped", **fields)

    def on_arrived(self, member: Member, message: Message) -> None:
        """Log a delivered message at its receiver."""
        self._now_ns += STEP_NS
        position, _ = self._sent.get(id(message), (0, message))  # a script may have injected it
        self._losses.pop(position, None)
        fields = {"peer": message.src, "epoch": 0, "frame_seq": position, **facts(message)}
        self._lines.append(self._line(member, "rpc.received", **fields))

    def _notice(self, member: Member, notice: Notice) -> Line:
        fields = {name: getattr(notice, name) for name in EVENTS[notice.event].fields}
        return self._line(member, notice.event, **fields)

    def _line(self, member: Member, event: str, **fields: Any) -> Line:
        assert member.raft is not None
        self._last = member
        named = with_names(state_fields(member.raft.state) | fields, name_of)
        return log_line(len(self._lines), self._now_ns, name_of(member.member_id), event, named)
