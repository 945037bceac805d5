"""Members that move, and members that slept: they tell each other where they are, and who there is.

Only with tcp; with ipc, a member's name says where it listens. See "Members that move" in
docs/PROTOCOL.md for what is said when. The leader puts into the log what it says wrongly, or not
yet: after the birth of a cluster that is how the addresses get there.
"""

from __future__ import annotations

from typing import Protocol

from zraft.core.model import NOBODY, ChangeKind, MemberChange, MemberId
from zraft.core.raft import Raft
from zraft.errors import ControlError, DecodeError
from zraft.machine.levels import WITH_KEYS
from zraft.machine.replica import Replica
from zraft.node.discovery.member_table import Whereabouts
from zraft.protocol.entries import decode_configuration, encode_configuration
from zraft.protocol.wire import Here
from zraft.topology.addresses import NodeAddress

ASK_MS = 1000
"""How often a node asks everybody who the members are, while it has a reason to."""
ANSWER_MS = 200
"""The shortest time between two lists that one member gets."""
CORRECT_MS = 100
"""The shortest time between two attempts to correct the log, which makes one change at a time."""


class Tell(Protocol):
    """Sends a Here. False: the connection is too new to take it, so say it again."""

    def __call__(self, here: Here, now_ms: int, /) -> bool: ...


class Moves:
    """See the module. `where` changes here; whoever has lanes looks there after each turn."""

    def __init__(
        self, raft: Raft, replica: Replica, where: Whereabouts, *, address: str, tell: Tell
    ) -> None:
        """`address`: of this node."""
        self._raft = raft
        self._replica = replica
        self._where = where
        self._address = address.encode()
        self._tell = tell
        self._has_reason = False
        self._ask_ms = 0
        self._correct_ms = 0
        self._answered_ms: dict[MemberId, int] = {}
        self._to_greet: set[MemberId] = set()

    def on_connected(self, peer: MemberId, now_ms: int) -> None:
        """Greet a peer to which a connection was made."""
        if not self._say(peer, now_ms):
            self._to_greet.add(peer)

    def on_stranger(self) -> None:
        """Note that somebody called whom this node does not know: it may lack a list of members."""
        self._has_reason = True

    def on_here(self, here: Here, now_ms: int) -> None:
        """Learn where a member is, and who the members are; answer if it knows less.

        Raises:
            DecodeError: no member says that.
        """
        try:
            address = str(NodeAddress.parse(here.address.decode()))
        except (ControlError, UnicodeDecodeError):
            raise DecodeError("a Here without an address") from None
        self._where.move(here.src, address)
        if here.members:
            self._where.learn(decode_configuration(here.members)._replace(index=here.index))
        elif here.index < self._where.index:
            last_ms = self._answered_ms.get(here.src)
            if last_ms is None or now_ms - last_ms >= ANSWER_MS:
                self._answered_ms[here.src] = now_ms
                members = encode_configuration(self._where.list_members())
                self._say(here.src, now_ms, members)

    def on_turn(self, now_ms: int) -> None:
        """Ask the others if there is a reason; as the leader, correct the log."""
        raft = self._raft
        if self._to_greet:
            self._to_greet = {peer for peer in self._to_greet if not self._say(peer, now_ms)}
        if (self._has_reason or raft.leader_id == NOBODY) and now_ms >= self._ask_ms:
            self._ask_ms = now_ms + ASK_MS
            self._has_reason = False
            for member in self._where.members:
                if member != raft.state.me:
                    self._say(member, now_ms)
        if raft.leader_id == raft.state.me and now_ms >= self._correct_ms:
            self._correct_ms = now_ms + CORRECT_MS
            self._correct(now_ms)

    def _correct(self, now_ms: int) -> None:
        """Begin a change if the log lacks something; if it is refused now, the next try follows."""
        if self._replica.level.number < WITH_KEYS or self._replica.applied.term != self._raft.term:
            return
        corrections = self._where.corrections()
        if corrections:
            changes = [MemberChange(ChangeKind.UPDATE, info) for info in corrections]
            self._raft.change_members(changes, now_ms=now_ms)

    def _say(self, peer: MemberId, now_ms: int, members: bytes = b"") -> bool:
        here = Here(self._raft.state.me, peer, self._address, self._where.index, members)
        return self._tell(here, now_ms)
