"""The header filter, which accepts only frames from a peer's current process to this member.

A frame must pass these checks, in this order: one body frame of bounded size, a header of a
supported version, this cluster, this member as `dst`, with tcp the CURVE key of the host of `src`,
another known member as `src`, this lane, and an (incarnation, epoch) not lower than the highest
seen from that member on this lane. `seq` is not checked: networks duplicate and reorder frames,
fault rules do so on purpose, and Raft tolerates it. Each reason to drop a frame has its own
counter.

A lower incarnation means either a delayed frame of a process that has been replaced, or a data
directory that was rolled back. The two look the same here, so the sender is told the highest
incarnation seen: only in the second case is it higher than the sender's own.

Two processes of a member never have the same incarnation, unless one of them runs on a copied or
restored data directory. The random id in `epoch` distinguishes them, and the one that was seen
first is accepted.

A process goes on record only once it takes part in Raft. Until then it is *provisional*: its frames
are checked against the record, and do not change it. It may run on a copy, and however it ends, the
member's real directory lacks nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, NamedTuple

from zraft.core.model import MemberId
from zraft.errors import DecodeError, VersionError
from zraft.protocol.entries import MAX_FRAME_BYTES
from zraft.protocol.wire import PeerHeader, decode_header, is_provisional, process_of
from zraft.topology.keys import Role

if TYPE_CHECKING:  # the playground imports this module, and has no zmq
    from zraft.transport.gate import Access


class DroppedFrame(NamedTuple):
    """A dropped frame. `counter` names the reason.

    `old_incarnation` is the sender's incarnation if a higher one was seen before, else 0. `process`
    is the sender's random id if another process was seen with the same identity.
    """

    counter: str
    src: MemberId = 0
    old_incarnation: int = 0
    process: int = 0


DROPPED_PARTS = "dropped_parts"
DROPPED_SIZE = "dropped_size"
DROPPED_GARBAGE = "dropped_garbage"
DROPPED_VERSION = "dropped_version"
DROPPED_CLUSTER = "dropped_cluster"
DROPPED_DST = "dropped_dst"
DROPPED_KEY = "dropped_key"
DROPPED_SRC = "dropped_src"
DROPPED_LANE = "dropped_lane"
DROPPED_STALE = "dropped_stale"
DROPPED_COPY = "dropped_copy"
DROPPED_FAULT = "dropped_fault"
DROPPED_UNKNOWN_KIND = "dropped_unknown_kind"

DROP_COUNTERS = (
    DROPPED_PARTS,
    DROPPED_SIZE,
    DROPPED_GARBAGE,
    DROPPED_VERSION,
    DROPPED_CLUSTER,
    DROPPED_DST,
    DROPPED_KEY,
    DROPPED_SRC,
    DROPPED_LANE,
    DROPPED_STALE,
    DROPPED_COPY,
    DROPPED_FAULT,
    DROPPED_UNKNOWN_KIND,
)

FOREIGN_COUNTERS = frozenset(DROP_COUNTERS[:9])
"""Counters of frames that no member of this cluster should have sent to this socket."""


class HeaderFilter:
    """The filter of one lane, with each peer's newest incarnation, epoch and seq."""

    def __init__(
        self,
        *,
        me: MemberId,
        cluster: bytes,
        peers: Collection[MemberId],
        lane: int,
        access: Access | None = None,
    ) -> None:
        """`access` is required with tcp."""
        self._me = me
        self._cluster = cluster
        self._lane = lane
        self._access = access
        self._newest = dict.fromkeys(peers, (0, 0))
        self._heard = dict.fromkeys(peers, 0)
        self._removed: dict[MemberId, tuple[int, int]] = {}
        self._provisional: dict[MemberId, tuple[int, int]] = {}  # if it sent the last frame
        self.on_process: Callable[[MemberId], None] = lambda _peer: None
        """Called when another process of a peer is heard, and when one goes on record."""

    def add(self, peer: MemberId) -> None:
        """Accept frames from a member; an incarnation seen before its removal still counts."""
        self._newest.setdefault(peer, self._removed.pop(peer, (0, 0)))
        self._heard.setdefault(peer, 0)

    def remove(self, peer: MemberId) -> None:
        """Refuse the frames of a member from now on."""
        self._removed[peer] = self._newest.pop(peer)
        del self._heard[peer]
        self._provisional.pop(peer, None)

    def heard(self, peer: MemberId) -> int:
        """Return the highest seq received from `peer`, 0 for none: our header's `heard`."""
        return self._heard[peer]

    def incarnation(self, peer: MemberId) -> int:
        """Return the incarnation of the last accepted frame of `peer`, 0 for none."""
        provisional = self._provisional.get(peer)
        return self.recorded_incarnation(peer) if provisional is None else provisional[0]

    def recorded_incarnation(self, peer: MemberId) -> int:
        """Return the highest incarnation of `peer` that has taken part in Raft, 0 for none."""
        return (self._newest.get(peer) or self._removed.get(peer, (0, 0)))[0]

    def check(
        self, parts: list[bytes], key: bytes = b""
    ) -> tuple[PeerHeader, bytes] | DroppedFrame:
        """Return the header and the frame if it passes every check, else the reason.

        `parts` is what a ROUTER received: the connection's id, then what was sent; with tcp, `key`
        is that of the sender's host.
        """
        if len(parts) != 2:
            return DroppedFrame(DROPPED_PARTS)
        frame = parts[1]
        if len(frame) > MAX_FRAME_BYTES:
            return DroppedFrame(DROPPED_SIZE)
        try:
            header, _ = decode_header(frame)
        except VersionError:
            return DroppedFrame(DROPPED_VERSION)
        except DecodeError:
            return DroppedFrame(DROPPED_GARBAGE)
        if header.cluster != self._cluster:
            return DroppedFrame(DROPPED_CLUSTER)
        if header.dst != self._me:
            return DroppedFrame(DROPPED_DST)
        src = header.src
        newest = self._newest.get(src)
        if self._access is not None and not _may_send_as(
            self._access, key, src, newest is not None
        ):
            return DroppedFrame(DROPPED_KEY)
        if newest is None:
            return DroppedFrame(DROPPED_SRC, src)
        if header.lane != self._lane:
            return DroppedFrame(DROPPED_LANE, src)
        generation = (header.incarnation, header.epoch)
        if generation != newest or src in self._provisional:
            process = process_of(header.epoch)
            if header.incarnation == newest[0] and process != process_of(newest[1]):
                return DroppedFrame(DROPPED_COPY, src, process=process)
            if generation < newest:
                old_incarnation = header.incarnation if header.incarnation < newest[0] else 0
                return DroppedFrame(DROPPED_STALE, src, old_incarnation)
            self._note_sender(header)
        self._heard[src] = max(self._heard[src], header.seq)
        return header, frame

    def _note_sender(self, header: PeerHeader) -> None:
        src, recorded = header.src, self._newest[header.src]
        last_incarnation, last_epoch = self._provisional.pop(src, recorded)
        # A late frame does not take a process off the record.
        is_unrecorded = header.incarnation > recorded[0]
        table = self._provisional if is_unrecorded and is_provisional(header) else self._newest
        table[src] = header.incarnation, header.epoch
        sender = header.incarnation, process_of(header.epoch)
        is_another = sender != (last_incarnation, process_of(last_epoch))
        if is_another:
            self._heard[src] = 0
        if is_another or self._newest[src][0] > recorded[0]:
            self.on_process(src)


def _may_send_as(access: Access, key: bytes, src: MemberId, is_known: bool) -> bool:
    """Return whether a frame from `src` may come on a connection of `key`.

    A member that this node does not know yet may request votes, so any host's key is accepted.
    """
    return access.key_of(src) == key if is_known else access.role_of(key) is Role.HOST
