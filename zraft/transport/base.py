"""The interfaces of the peer transport, and their delivery guarantees.

Raft's messages are idempotent and carry term and index, so they may be lost, duplicated, reordered
or delayed. Sending therefore never blocks, never raises, never queues in Python, and does not
report success. The transport guarantees only this:

- A message that `receive` returns was sent by the member it names, to this member, in this cluster,
  and not by an earlier incarnation or lane epoch. The staleness filter compares
  (incarnation, epoch), never seq: otherwise duplicates and reordering could not be tested.
- `downs` reports a peer only if its endpoint refused a connection, which a live process never
  does.
"""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from zraft.core.messages import InstallSnapshot, Message
from zraft.core.model import MemberId


class Lane:
    """Numbers of the lanes. The bulk lane carries chunks of snapshots, and nothing else."""

    PEER = 0
    BULK = 1


class PeerDown(NamedTuple):
    """A peer's endpoint refused a raw connect: the process of that incarnation is gone.

    `round_trip_ms`: the longest round trip to the other peers; 0 if negligible or unknown.
    """

    peer: MemberId
    incarnation: int
    round_trip_ms: int = 0


class Peers(Protocol):
    """One-way lanes to every other member."""

    def send(self, messages: Sequence[Message]) -> None:
        """Send each message on the lane of its `dst`; drop and count those that would block."""
        ...

    def receive(self, limit: int) -> list[Message]:
        """Return messages that passed every check, out of at most `limit` frames read."""
        ...

    @property
    def inbox_empty(self) -> bool:
        """Whether timers may fire: the last `receive` left no unread messages."""
        ...

    def downs(self) -> list[PeerDown]:
        """Return the peers found dead since the last call."""
        ...

    def incarnation(self, peer: MemberId) -> int:
        """Return the highest incarnation from which a frame was accepted, 0 for none."""
        ...

    def on_timer(self, now_ms: int) -> None:
        """Reconnect failed lanes; called once an iteration, after the inbox was read."""
        ...


class Bulk(Protocol):
    """Lanes for snapshot chunks, separate from the peer lanes so that heartbeats do not queue.

    A lane exists only between `open` and `shut`, during a transfer. Delivery is not guaranteed: the
    responses, which use the peer lanes, report what arrived. Unlike `Peers.send`, `send` reports
    whether the socket took the chunk, because the sender has it on disk and can retry.
    """

    def open(self, peer: MemberId) -> None:
        """Start connecting to a peer's bulk socket; do nothing if there is a lane."""
        ...

    def send(self, chunk: InstallSnapshot) -> bool:
        """Send a chunk on the lane of its `dst`; False if that would block."""
        ...

    def renew(self, peer: MemberId) -> None:
        """Reconnect, because chunks were sent but no response came for too long."""
        ...

    def shut(self, peer: MemberId) -> None:
        """Close the lane, if there is one; unsent chunks are lost."""
        ...

    def receive(self, limit: int) -> list[InstallSnapshot]:
        """Return chunks that passed every check, out of at most `limit` frames read."""
        ...

    def on_timer(self, now_ms: int) -> None:
        """Reconnect failed lanes; called once an iteration, after `receive`."""
        ...
