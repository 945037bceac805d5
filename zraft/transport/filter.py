"""The header filter: accepts frames that a peer's current process sent to this member. No sockets.

A frame passes only if all of this holds, checked in this order: one body frame of bounded size, a
header of a version that this program reads, this cluster, this member as `dst`, with tcp the key of
the host of `src`, another known member as `src`, this lane, and an (incarnation, epoch) not lower
than the highest heard from that member on this lane. `seq` plays no part: networks duplicate and
reorder frames, fault rules do so on purpose, and Raft copes with it. Each reason to drop a frame
has its own counter.

A lower incarnation means either a late frame of a process that has been replaced, or a data
directory that was put back to an older state. The two look the same here, so the sender is told the
highest incarnation heard: only in the second case is it higher than the sender's own.

Two processes of a member never have the same incarnation, unless one of them runs on a copy of the
data directory, or on one that was restored. The random number in `epoch` tells them apart, and the
one that was heard first counts.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from zraft.core.model import MemberId
from zraft.errors import DecodeError, VersionError
from zraft.protocol.entries import MAX_FRAME_BYTES
from zraft.protocol.wire import PeerHeader, decode_header, process_of
from zraft.topology.keys import Role
from zraft.transport.gate import Access


class Refused(NamedTuple):
    """Why a frame was dropped: the name of a counter.

    `older_life` is the sender's incarnation when that is lower than one heard before, else 0.
    `process` is the sender's random number if another process was heard in its place.
    """

    counter: str
    src: MemberId = 0
    older_life: int = 0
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
    """The filter of one lane, and what it remembers of each peer: its life, and what was heard."""

    def __init__(
        self,
        *,
        me: MemberId,
        cluster: bytes,
        peers: Collection[MemberId],
        lane: int,
        access: Access | None = None,
    ) -> None:
        """Start without having heard anything from the members. `access`: with tcp."""
        self._me = me
        self._cluster = cluster
        self._lane = lane
        self._access = access
        self._newest = dict.fromkeys(peers, (0, 0))
        self._heard = dict.fromkeys(peers, 0)
        self._gone: dict[MemberId, tuple[int, int]] = {}

    def add(self, peer: MemberId) -> None:
        """Accept the frames of another member; what was heard of it before still counts."""
        self._newest.setdefault(peer, self._gone.pop(peer, (0, 0)))
        self._heard.setdefault(peer, 0)

    def remove(self, peer: MemberId) -> None:
        """Refuse the frames of a member from now on."""
        self._gone[peer] = self._newest.pop(peer)
        del self._heard[peer]

    def heard(self, peer: MemberId) -> int:
        """Return the highest seq received from `peer`, 0 for none: our header's `heard`."""
        return self._heard[peer]

    def incarnation(self, peer: MemberId) -> int:
        """Return the highest incarnation of `peer` that was heard, 0 for none."""
        return self._newest[peer][0]

    def check(self, parts: list[bytes], key: bytes = b"") -> tuple[PeerHeader, bytes] | Refused:
        """Return the header of a frame that passes (see the module) and the frame, else why not.

        `parts` is what a ROUTER received: the connection's id, then what was sent; with tcp, `key`
        is that of the sender's host.
        """
        if len(parts) != 2:
            return Refused(DROPPED_PARTS)
        frame = parts[1]
        if len(frame) > MAX_FRAME_BYTES:
            return Refused(DROPPED_SIZE)
        try:
            header, _ = decode_header(frame)
        except VersionError:
            return Refused(DROPPED_VERSION)
        except DecodeError:
            return Refused(DROPPED_GARBAGE)
        if header.cluster != self._cluster:
            return Refused(DROPPED_CLUSTER)
        if header.dst != self._me:
            return Refused(DROPPED_DST)
        src = header.src
        newest = self._newest.get(src)
        if self._access is not None and not _speaks_for(self._access, key, src, newest is not None):
            return Refused(DROPPED_KEY)
        if newest is None:
            return Refused(DROPPED_SRC, src)
        if header.lane != self._lane:
            return Refused(DROPPED_LANE, src)
        life = (header.incarnation, header.epoch)
        if life != newest:
            process = process_of(header.epoch)
            if header.incarnation == newest[0] and process != process_of(newest[1]):
                return Refused(DROPPED_COPY, src, process=process)
            if life < newest:
                older_life = header.incarnation if header.incarnation < newest[0] else 0
                return Refused(DROPPED_STALE, src, older_life)
            self._newest[src] = life
            if header.incarnation > newest[0]:
                self._heard[src] = 0
        self._heard[src] = max(self._heard[src], header.seq)
        return header, frame


def _speaks_for(access: Access, key: bytes, src: MemberId, is_known: bool) -> bool:
    """Return whether a frame from `src` may come on a connection of `key`.

    A member that this node has not heard of yet may ask for votes: any host may announce it.
    """
    return access.key_of(src) == key if is_known else access.role_of(key) is Role.HOST
