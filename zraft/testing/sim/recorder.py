"""Records a simulated run as the log lines that real nodes would write.

This lets `zraft dashboard export` show a seed like a real cluster. The supervisor's events are
included: process exits, pauses and cut links.
"""

from typing import Any

from zraft.cluster.logs.merge import Line
from zraft.core.messages import LatencyProbe, Message, Watermarks, facts
from zraft.core.model import MemberId
from zraft.core.notices import EntriesAppended, Notice
from zraft.events.catalog import EVENTS
from zraft.events.writer import with_names
from zraft.node.admin.status import timer_ms
from zraft.testing.log_lines import SUPERVISOR, log_line, name_of, state_fields
from zraft.testing.sim.listener import Listener, ProcessEvent
lazy from zraft.testing.sim.world import World

CUT = "cut links"


class Recorder(Listener):
    """A listener that builds log lines. `entries` has all entry payloads, by index and term."""

    def __init__(self) -> None:
        self.entries: dict[tuple[int, int], bytes] = {}
        self._world: World
        self._lines: list[Line] = []
        self._sent: dict[int, tuple[int, Message]] = {}  # by id(): equal ones can be in flight
        self._cut: list[tuple[str, str]] = []

    def lines(self) -> list[Line]:
        """Return the lines in the order of their times.

        A node that waits for its disk is ahead of the world's clock.
        """
        return sorted(self._lines, key=lambda line: line.mono_ns)

    def on_world(self, world: World) -> None:
        """Attach to a world."""
        self._world = world

    def on_life(self, member_id: MemberId, what: ProcessEvent) -> None:
        """Log a process event as the supervisor would; a node logs its own start."""
        if what == "started":
            self._log(member_id, "node.ready", elapsed_ms=0)
            return
        at_us, name = self._now_us(member_id), name_of(member_id)
        if what in {"paused", "resumed"}:
            self._log_supervisor(at_us, f"process.{what}", name=name)
        else:
            signal = "SIGKILL" if what == "killed" else ""
            self._log_supervisor(at_us, "process.exited", name=name, signal=signal)

    def on_notice(self, member_id: MemberId, notice: Notice) -> None:
        """Log a notice, and keep the payloads of appended entries."""
        if isinstance(notice, EntriesAppended):
            log = self._world.nodes[member_id].raft.state.log
            for index in range(notice.first_index, notice.last_index + 1):
                self.entries[index, log.term(index) or 0] = log.payload(index)
        fields = {name: getattr(notice, name) for name in EVENTS[notice.event].fields}
        self._log(member_id, notice.event, **fields)

    def on_sent(self, message: Message) -> None:
        """Log a sent message, with a number that distinguishes it from equal ones."""
        self._sent[id(message)] = len(self._sent) + 1, message
        self._log_message(message.src, "rpc.sent", message.dst, message)

    def on_lost(self, message: Message) -> None:
        """Log a dropped message at its sender."""
        self._log_message(message.src, "rpc.dropped", message.dst, message, reason="sent_dropped")

    def on_arrived(self, message: Message) -> None:
        """Log a delivered message at its receiver."""
        self._log_message(message.dst, "rpc.received", message.src, message)

    def _log_message(
        self, member_id: MemberId, event: str, peer: MemberId, message: Message, **more: object
    ) -> None:
        if type(message) in (Watermarks, LatencyProbe):
            return  # as in a real node's trace
        number, _ = self._sent[id(message)]
        self._log(member_id, event, peer=peer, epoch=0, frame_seq=number, **facts(message), **more)

    def _log(self, member_id: MemberId, event: str, **fields: object) -> None:
        self._log_link_changes()
        node = self._world.nodes[member_id]
        moment: dict[str, object] = {}
        if node.server is not None:
            moment = state_fields(node.raft.state) | {"applied": node.server.applied_index}
            if (due_ms := timer_ms(node.raft, node.now_ms())) is not None:
                moment["due_ms"] = due_ms
        self._write(
            self._now_us(member_id), name_of(member_id), event, with_names(moment | fields, name_of)
        )

    def _now_us(self, member_id: MemberId) -> int:
        """Return the time at a node, which may still be busy with an earlier iteration."""
        return max(self._world.scheduler.now_us, self._world.nodes[member_id].local_us)

    def _log_link_changes(self) -> None:
        links = self._world.network.all_links()
        cut = [(name_of(link.src), name_of(link.dst)) for link in links if not link.carries]
        if cut == self._cut:
            return
        self._cut = cut
        event = "fault.injected" if cut else "fault.cleared"
        rule = {"fault": CUT, "rule": "partition", "links": cut}
        self._log_supervisor(self._world.scheduler.now_us, event, **rule)

    def _log_supervisor(self, at_us: int, event: str, **fields: object) -> None:
        self._write(at_us, SUPERVISOR, event, fields)

    def _write(self, at_us: int, node: str, event: str, fields: dict[str, Any]) -> None:
        self._lines.append(log_line(len(self._lines), at_us * 1000, node, event, fields))
