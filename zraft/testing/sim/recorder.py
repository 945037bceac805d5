"""Writes what happens in a simulated world as the log lines that real nodes would write.

So `zraft dashboard export` shows a seed as it shows a cluster. What the supervisor would report is
here as well: processes that end or pause, and links that are cut.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from zraft.cluster.logs.merge import Line
from zraft.core.messages import Message, facts
from zraft.core.model import MemberId
from zraft.core.notices import EntriesAppended, Notice
from zraft.events.catalog import EVENTS
from zraft.events.writer import with_names
from zraft.node.admin.status import timer_ms
from zraft.testing.sim.listener import Life, Listener

if TYPE_CHECKING:
    from zraft.testing.sim.world import World

SUPERVISOR = "supervisor"
CUT = "cut links"


def name_of(member_id: MemberId) -> str:
    """Return what a member is called."""
    return f"n{member_id}"


class Recorder(Listener):
    """See the module. `entries` are the payloads of all entries, by index and term."""

    def __init__(self) -> None:
        self.entries: dict[tuple[int, int], bytes] = {}
        self._world: World
        self._lines: list[Line] = []
        self._sent: dict[int, tuple[int, Message]] = {}  # by identity: equal ones may be on the way
        self._cut: list[tuple[str, str]] = []

    def lines(self) -> list[Line]:
        """Return the lines in the order of their times.

        A node that works is ahead of the world's clock: its disk has not answered yet.
        """
        return sorted(self._lines, key=lambda line: line.mono_ns)

    def on_world(self, world: World) -> None:
        """Look at this world from now on."""
        self._world = world

    def on_life(self, member_id: MemberId, what: Life) -> None:
        """Say what the supervisor would; only the node itself says that it is up."""
        if what == "started":
            self._say(member_id, "node.ready", elapsed_ms=0)
            return
        at_us, name = self._now_us(member_id), name_of(member_id)
        if what in {"paused", "resumed"}:
            self._supervised(at_us, f"process.{what}", name=name)
        else:
            signal = "SIGKILL" if what == "killed" else ""
            self._supervised(at_us, "process.exited", name=name, signal=signal)

    def on_notice(self, member_id: MemberId, notice: Notice) -> None:
        """Write it; keep the entries that it tells of."""
        if isinstance(notice, EntriesAppended):
            log = self._world.nodes[member_id].raft.state.log
            for index in range(notice.first_index, notice.last_index + 1):
                self.entries[index, log.term(index) or 0] = log.payload(index)
        fields = {name: getattr(notice, name) for name in EVENTS[notice.event].fields}
        self._say(member_id, notice.event, **fields)

    def on_sent(self, message: Message) -> None:
        """Number it, so that its arrival can be told from that of its double."""
        self._sent[id(message)] = len(self._sent) + 1, message
        self._tell(message.src, "rpc.sent", message.dst, message)

    def on_lost(self, message: Message) -> None:
        """Its sender would find a dead connection, or a fault in force."""
        self._tell(message.src, "rpc.dropped", message.dst, message, reason="sent_dropped")

    def on_arrived(self, message: Message) -> None:
        """Write it into the receiver's log."""
        self._tell(message.dst, "rpc.received", message.src, message)

    def _tell(
        self, who: MemberId, event: str, peer: MemberId, message: Message, **more: object
    ) -> None:
        number, _ = self._sent[id(message)]
        self._say(who, event, peer=peer, epoch=0, frame_seq=number, **facts(message), **more)

    def _say(self, who: MemberId, event: str, **fields: object) -> None:
        self._look_at_links()
        node = self._world.nodes[who]
        moment: dict[str, object] = {}
        if node.server is not None:
            state = node.raft.state
            moment = {
                "role": state.role.value,
                "term": state.term,
                "own_term": state.term,
                "leader": state.leader_id,
                "commit": state.commit_index,
                "applied": node.server.applied_index,
                "last": state.log.last_index,
            }
            if (due_ms := timer_ms(node.raft, node.now_ms())) is not None:
                moment["due_ms"] = due_ms
        self._write(self._now_us(who), name_of(who), event, with_names(moment | fields, name_of))

    def _now_us(self, member_id: MemberId) -> int:
        """Return the time at a node, which may still be working on what came before."""
        return max(self._world.agenda.now_us, self._world.nodes[member_id].local_us)

    def _look_at_links(self) -> None:
        links = self._world.network.all_links()
        cut = [(name_of(link.src), name_of(link.dst)) for link in links if not link.carries]
        if cut == self._cut:
            return
        self._cut = cut
        event = "fault.injected" if cut else "fault.cleared"
        rule = {"fault": CUT, "rule": "partition", "links": cut}
        self._supervised(self._world.agenda.now_us, event, **rule)

    def _supervised(self, at_us: int, event: str, **fields: object) -> None:
        self._write(at_us, SUPERVISOR, event, fields)

    def _write(self, at_us: int, node: str, event: str, fields: dict[str, Any]) -> None:
        place = len(self._lines)
        line = {"node": node, "event": event, **fields}
        self._lines.append(Line(node, 0, 0, (place, 0), at_us * 1000, "", False, b"", line))
