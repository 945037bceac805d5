"""Notices that an append is still arriving over tcp, while heartbeats wait behind it.

Only a leader sends large frames, so one connection is watched: that of the latest append. Nothing
is looked at while frames arrive on time. Once a heartbeat is late, the connection's byte count is
read at short intervals. If it grows and no frame ends, a large one is under way (ADR 25).
"""

from zraft.core.model import NOBODY
from zraft.protocol.wire import KIND_APPEND_ENTRIES, PeerHeader
from zraft.transport.traffic import FLOW_BYTES, Traffic, traffic

MAX_QUIET_MS = 250  # before the first look; the sender replaces its socket after a second
MAX_LOOK_MS = 100
MIN_LOOK_MS = 5


class Inflow:
    """The connection on which the leader's frames arrive. `peer` and `epoch` name its sender."""

    def __init__(self, port: int, heartbeat_ms: int) -> None:
        """`port` is that of this node's inbox."""
        self.peer = NOBODY
        self.epoch = 0
        self.due_ms: int | None = None
        """When to call `look`; None if there is nothing to look at."""
        self.hears_us = False
        """Whether the peer has acknowledged anything new on this connection."""
        self._port = port
        self._quiet_ms = min(MAX_QUIET_MS, heartbeat_ms * 5 // 4 + 1)
        self._look_ms = min(MAX_LOOK_MS, max(MIN_LOOK_MS, heartbeat_ms // 4))
        self._term = 0
        self._heard = 0
        self._connection = b""  # its routing id
        self._fd = -1
        self._opened: Traffic | None = None
        self._received_bytes: int | None = None  # at the last progress; None after a frame

    def on_frame(self, header: PeerHeader, connection: bytes, fd: int, now_ms: int) -> bool:
        """Note an accepted frame; return whether it came on the watched connection."""
        if header.kind == KIND_APPEND_ENTRIES and header.term >= self._term:
            self._term = header.term
            if header.src != self.peer:
                self.peer, self._heard = header.src, 0
        elif header.src != self.peer:
            return False
        if connection != self._connection:
            self._connection, self._fd, self.epoch = connection, fd, header.epoch
            self._opened, self.hears_us = traffic(fd), False
        if header.heard != self._heard:
            self._heard, self.hears_us = header.heard, True
        self._received_bytes = None
        self.due_ms = now_ms + self._quiet_ms
        return True

    def look(self, now_ms: int) -> bool:
        """Return whether more of an unfinished frame has arrived."""
        opened, now = self._opened, traffic(self._fd)
        if not (opened and now and now.remote == opened.remote and now.local_port == self._port):
            self.due_ms = None  # closed, and the descriptor may be another connection's
            return False
        self.due_ms = now_ms + self._look_ms
        before = self._received_bytes
        flows = before is not None and now.received_bytes - before >= FLOW_BYTES
        if flows or before is None:
            self._received_bytes = now.received_bytes
        return flows
