"""Gossip of addresses and member lists, for members that moved or missed membership changes.

It is used only with tcp; with ipc, a member's name determines its endpoint.
docs/internals/protocol.md specifies the messages. The leader updates every address that is outdated
in the log, or missing from it. That is also how addresses first enter the log after bootstrap.
"""

from typing import Protocol

from zraft.core.model import NOBODY, ChangeKind, MemberChange, MemberId
from zraft.core.raft import Raft
from zraft.errors import ControlError, DecodeError
from zraft.machine.levels import WITH_KEYS
from zraft.machine.replica import Replica
from zraft.node.discovery.member_table import MemberTable
from zraft.protocol.entries import decode_configuration, encode_configuration
from zraft.protocol.wire import Here
from zraft.topology.addresses import NodeAddress

ASK_MS = 1000
"""How often a node asks all members for the member list while it may be out of date."""
ANSWER_MS = 200
"""The minimum interval between two member lists sent to one member."""
CORRECT_MS = 100
"""The minimum interval between attempts to update addresses; one change runs at a time."""


class SendHere(Protocol):
    """Sends a `Here`. Returns False if the connection is not ready yet, so the caller retries."""

    def __call__(self, here: Here, now_ms: int, /) -> bool: ...


class Gossip:
    """Exchanges `Here` messages and updates the member table, which `AddressBook` follows."""

    def __init__(
        self, raft: Raft, replica: Replica, where: MemberTable, *, address: str, tell: SendHere
    ) -> None:
        """`address` is this node's own."""
        self._raft = raft
        self._replica = replica
        self._where = where
        self._address = address.encode()
        self._tell = tell
        self._may_be_outdated = False
        self._ask_ms = 0
        self._correct_ms = 0
        self._answered_ms: dict[MemberId, int] = {}
        self._to_greet: set[MemberId] = set()

    def on_connected(self, peer: MemberId, now_ms: int) -> None:
        """Send this node's address to a peer that has just been connected."""
        if not self._send_here(peer, now_ms):
            self._to_greet.add(peer)

    def on_unknown_peer(self) -> None:
        """Record contact from an unknown peer: this node's member list may be out of date."""
        self._may_be_outdated = True

    def on_here(self, here: Here, now_ms: int) -> None:
        """Record a member's address and member list; reply with a newer list if there is one.

        Raises:
            DecodeError: the message has no valid address.
        """
        try:
            address = str(NodeAddress.parse(here.address.decode()))
        except ControlError, UnicodeDecodeError:
            raise DecodeError("a Here without an address") from None
        self._where.move(here.src, address)
        if here.members:
            self._where.learn(decode_configuration(here.members)._replace(index=here.index))
        elif here.index < self._where.index:
            last_ms = self._answered_ms.get(here.src)
            if last_ms is None or now_ms - last_ms >= ANSWER_MS:
                self._answered_ms[here.src] = now_ms
                members = encode_configuration(self._where.list_members())
                self._send_here(here.src, now_ms, members)

    def on_iteration(self, now_ms: int) -> None:
        """Ask for the member list if it may be out of date; as the leader, update addresses."""
        raft = self._raft
        if self._to_greet:
            self._to_greet = {peer for peer in self._to_greet if not self._send_here(peer, now_ms)}
        if (self._may_be_outdated or raft.leader_id == NOBODY) and now_ms >= self._ask_ms:
            self._ask_ms = now_ms + ASK_MS
            self._may_be_outdated = False
            for member in self._where.members:
                if member != raft.state.me:
                    self._send_here(member, now_ms)
        if raft.leader_id == raft.state.me and now_ms >= self._correct_ms:
            self._correct_ms = now_ms + CORRECT_MS
            self._correct(now_ms)

    def _correct(self, now_ms: int) -> None:
        """Propose the addresses that the log lacks. A refused change is retried later."""
        if self._replica.level.number < WITH_KEYS or self._replica.applied.term != self._raft.term:
            return
        corrections = self._where.corrections()
        if corrections:
            changes = [MemberChange(ChangeKind.UPDATE, info) for info in corrections]
            self._raft.change_members(changes, now_ms=now_ms)

    def _send_here(self, peer: MemberId, now_ms: int, members: bytes = b"") -> bool:
        here = Here(self._raft.state.me, peer, self._address, self._where.index, members)
        return self._tell(here, now_ms)
