"""The bulk lanes, which carry snapshot chunks separately from Raft's other messages.

They have sockets, connections and buffers of their own, so a heartbeat never waits behind a chunk
(measured: up to 170 ms behind chunks on one connection, 5 ms beside them). A lane to a peer exists
only while this node sends it a snapshot. InstallSnapshot is the only kind accepted here.

No frame comes back on a bulk lane, so `heard` cannot show whether it works. Instead, the snapshot
sender calls `renew` when responses stop arriving on the peer lane.

The loop drives it like any `FrameSocket`.
"""

from collections.abc import Callable, Collection
from typing import Unpack

import zmq

from zraft.core.messages import InstallSnapshot
from zraft.core.model import MemberId
from zraft.protocol.wire import KIND_INSTALL_SNAPSHOT, PeerHeader, UnknownKind, decode_message
from zraft.transport.base import Lane
from zraft.transport.frames import FrameSocket, SocketOwner
from zraft.transport.lanes import BULK_LANE
from zraft.transport.reports import (
    COUNTERS,
    HEARD_SENT,
    REJECTED_SENT,
    SENT,
    SENT_FAULT,
    SENT_UNKNOWN,
)

MAX_BULK_FRAME_BYTES = 1 << 20


class BulkSockets(FrameSocket[InstallSnapshot]):
    """The ZeroMQ implementation of `Bulk`."""

    NAME = "bulk"
    LANE = Lane.BULK
    OPTIONS = BULK_LANE
    MAX_FRAME_BYTES = MAX_BULK_FRAME_BYTES
    COUNTERS = tuple(name for name in COUNTERS if name not in {REJECTED_SENT, HEARD_SENT})

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        *,
        peers: Collection[MemberId],
        endpoint_of: Callable[[MemberId], str | None],
        **owner: Unpack[SocketOwner],
    ) -> None:
        """Bind, and accept chunks from `peers` other than `me`. `open` connects to them.

        Raises:
            SupervisorError: the endpoint is in use (exit code 75).
            StorageError: the endpoint cannot be bound.
        """
        super().__init__(context, [peer for peer in peers if peer != owner["me"]], **owner)
        self._poller.register(self.inbox, zmq.POLLIN)
        self._endpoint_of = endpoint_of
        self._is_inbox_ready = False

    def add_peer(self, peer: MemberId) -> None:
        """Accept the chunks of another member."""
        self._filter.add(peer)

    def drop_peer(self, peer: MemberId) -> None:
        """Refuse the chunks of a member from now on, and send it none."""
        self.shut(peer)
        self._filter.remove(peer)

    def open(self, peer: MemberId) -> None:
        """Start connecting to a peer's bulk socket; see `Bulk.open`."""
        if peer in self._lanes:
            return
        endpoint = self._endpoint_of(peer)
        if endpoint is None:
            self._counters[SENT_UNKNOWN] += 1
        else:
            self._connect(peer, endpoint)

    def send(self, chunk: InstallSnapshot) -> bool:
        """Hand a chunk to the lane of its `dst`; see `Bulk.send`."""
        # a chunk dropped by a fault rule counts as sent, like one lost in the network
        return self._send(chunk, self._now_ms()) in {SENT, SENT_FAULT}

    def renew(self, peer: MemberId) -> None:
        """Reconnect; see `Bulk.renew`."""
        lane = self._lanes.get(peer)
        if lane is not None:
            self._reconnect(lane, self._now_ms())

    def shut(self, peer: MemberId) -> None:
        """Close the lane to a peer; see `Bulk.shut`."""
        if peer in self._lanes:
            self._disconnect(peer)

    def on_ready(self, pollable: object) -> bool:
        """Handle a pollable that is ready; return whether it was the inbox or a monitor."""
        if pollable is self.inbox:
            self._is_inbox_ready = True
            return True
        return super().on_ready(pollable)

    def receive(self, limit: int) -> list[InstallSnapshot]:
        """Take at most `limit` frames; return the chunks of those that passed every check."""
        if not self._is_inbox_ready:  # nearly always; a read could consume the poller's signal
            return super().receive(0) if self._arriving else []
        self._is_inbox_ready = False
        return super().receive(limit)

    def _read(self, header: PeerHeader, frame: bytes) -> InstallSnapshot:
        if header.kind != KIND_INSTALL_SNAPSHOT:
            raise UnknownKind(f"kind {header.kind} is not expected here")
        message = decode_message(header, frame)
        assert isinstance(message, InstallSnapshot), "the kind was checked"
        return message

    def counters(self) -> dict[str, int]:
        """Return the frame counters, with the prefix `bulk.`."""
        return {f"bulk.{name}": count for name, count in super().counters().items()}
