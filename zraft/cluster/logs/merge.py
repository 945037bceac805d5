"""Merges the log lines of many processes: by time, but never a receive before its send.

Each process writes its lines in the order of `seq`, and all processes of a host share
CLOCK_MONOTONIC. A node logs a message after it has passed it to the socket, so the line of the
receiver may have the earlier time. In that case, the merger holds back the receiver's lines until
the send has come out. A send may be missing from the files: suppressed, rotated away, or lost with
a killed process. Then the receiver waits only until later traces of the sender show that the line
will not come, or for a second. If it comes after all, it is dropped and counted.

This module only orders lines; it reads no file and prints nothing.
"""

import heapq
from collections import OrderedDict
from collections.abc import Iterable
from typing import Any, NamedTuple

WINDOW_NS = 250_000_000  # telemetry buffers for 100 ms, and readers poll every 100 ms
WINDOW_ELSEWHERE_NS = 600_000_000  # lines of other hosts also need a round trip
GIVE_UP_NS = 1_000_000_000
SLACK_NS = 50_000_000
REMEMBERED_SENDS = 20_000

Process = tuple[str, int, int]
"""Node, incarnation, pid: `seq` counts per process."""

When = tuple[int, str]
"""A line's sort key: its `mono_ns`, and its node."""

Link = tuple[str, str, str, int, int]
"""Sender, receiver, kind, epoch, frame_seq: these match a send with its receive."""


class Line(NamedTuple):
    """One parsed log line.

    `position` orders the lines of one process. `old` is the wall time of a line from before the
    last boot, and empty for the others. Such a line had another CLOCK_MONOTONIC, so its `mono_ns`
    is computed from that wall time.
    """

    node: str
    inc: int
    pid: int
    position: tuple[int, int]  # seq, and a counter for non-JSON text after that line
    mono_ns: int
    old: str
    trace: bool
    raw: bytes
    fields: dict[str, Any]

    @property
    def process(self) -> Process:
        """Return the process that wrote the line."""
        return self.node, self.inc, self.pid

    @property
    def when(self) -> When:
        """Return the key that orders lines of different processes."""
        return self.mono_ns, self.node


def sent_link(line: Line) -> Link | None:
    """Return the link if the line reports a sent message; otherwise None."""
    return _link(line, "rpc.sent", line.node, line.fields.get("peer"))


def received_link(line: Line) -> Link | None:
    """Return the link if the line reports a received message; otherwise None."""
    return _link(line, "rpc.received", line.fields.get("peer"), line.node)


def _link(line: Line, event: str, sender: object, receiver: object) -> Link | None:
    fields = line.fields
    if fields.get("event") != event:
        return None
    epoch, frame_seq = fields.get("epoch"), fields.get("frame_seq")
    if not isinstance(epoch, int) or not isinstance(frame_seq, int):
        return None
    return str(sender), str(receiver), str(fields.get("kind")), epoch, frame_seq


class Merger:
    """A buffer that accepts lines as they are read and returns them in merged order.

    `drain` returns everything, for files that are read once. `ready` returns the lines that no new
    line can precede, for files that are followed. `before` is for files that are read in parts.
    """

    def __init__(self, window_ns: int = WINDOW_NS) -> None:
        self.late_sends = 0
        self._window_ns = window_ns
        self._queues: dict[Process, list[tuple[tuple[int, ...], int, Line]]] = {}
        self._added = 0
        self._pending_sends: dict[Link, int] = {}
        self._sent: OrderedDict[Link, None] = OrderedDict()
        self._orphans: OrderedDict[Link, None] = OrderedDict()
        self._traced_ns: dict[str, int] = {}

    def __len__(self) -> int:
        return sum(map(len, self._queues.values()))

    def add(self, lines: Iterable[Line]) -> None:
        """Take lines, in any order."""
        for line in lines:
            self._added += 1
            queue = self._queues.setdefault(line.process, [])
            # Supervisors have no incarnation, and in containers they all have the same pid.
            order = line.position if line.inc else (line.mono_ns, *line.position)
            heapq.heappush(queue, (order, self._added, line))
            if (link := sent_link(line)) is not None:
                self._pending_sends[link] = self._pending_sends.get(link, 0) + 1
            if line.trace and line.mono_ns >= self._traced_ns.get(line.node, line.mono_ns):
                self._traced_ns[line.node] = line.mono_ns

    def drain(self) -> list[Line]:
        """Return all lines, in order."""
        return self._take(now_ns=None)

    def ready(self, now_ns: int) -> list[Line]:
        """Return the lines that no later line can precede, in order."""
        return self._take(now_ns)

    def before(self, edge: When) -> list[Line]:
        """Return the lines that are older than `edge`, in order."""
        return self._take(None, edge)

    def _take(self, now_ns: int | None, edge: When | None = None) -> list[Line]:
        """Repeatedly take the smallest head; a receive waits for its send."""
        result: list[Line] = []
        heads = [self._head(process) for process in self._queues]
        heapq.heapify(heads)
        waiting: dict[Link, list[tuple[Any, Process]]] = {}
        stuck: list[tuple[Any, Process]] = []
        while heads or (waiting and now_ns is None and edge is None):
            if not heads:  # only lines that contradict each other lead here: the oldest goes first
                stuck = sorted(head for held in waiting.values() for head in held)
                waiting.clear()
                when, process = stuck.pop(0)
                heads = stuck
                heapq.heapify(heads)
                forced = True
            else:
                when, process = heapq.heappop(heads)
                forced = False
            line = self._queues[process][0][2]
            if now_ns is not None and not line.old and line.mono_ns > now_ns - self._window_ns:
                continue
            if edge is not None and when >= edge:
                break
            link = received_link(line)
            if link is not None and not forced and link not in self._sent:
                if link in self._pending_sends:
                    waiting.setdefault(link, []).append((when, process))
                    continue
                if now_ns is not None and self._may_still_come(line, link, now_ns):
                    continue
            # Between the parts of a file, a send that comes late is better shown late than lost.
            self._pop(process, line, link if forced or now_ns is not None else None, result)
            if self._queues[process]:
                heapq.heappush(heads, self._head(process))
            else:
                del self._queues[process]
            if (sent := sent_link(line)) is not None:
                for head in waiting.pop(sent, ()):
                    heapq.heappush(heads, head)
        return result

    def _head(self, process: Process) -> tuple[Any, Process]:
        return self._queues[process][0][2].when, process

    def _may_still_come(self, line: Line, link: Link, now_ns: int) -> bool:
        """Return whether the send may still come: the sender has not traced past it yet."""
        if line.old or now_ns - line.mono_ns > GIVE_UP_NS:
            return False
        return self._traced_ns.get(link[0], line.mono_ns) <= line.mono_ns + SLACK_NS

    def _pop(self, process: Process, line: Line, received: Link | None, result: list[Line]) -> None:
        """Move a head to the result, or drop a send whose receive is already out."""
        heapq.heappop(self._queues[process])
        if received is not None and received not in self._sent:
            _remember(self._orphans, received)
        sent = sent_link(line)
        if sent is not None:
            left = self._pending_sends[sent] - 1
            if left:
                self._pending_sends[sent] = left
            else:
                del self._pending_sends[sent]
            _remember(self._sent, sent)
            if sent in self._orphans:
                self.late_sends += 1
                return
        result.append(line)


def _remember(links: OrderedDict[Link, None], link: Link) -> None:
    links[link] = None
    if len(links) > REMEMBERED_SENDS:
        links.popitem(last=False)
