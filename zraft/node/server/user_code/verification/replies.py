"""Defers the replies that rest on unsettled state. Every reply of a node passes through here."""

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from zraft.core.state import RaftState
from zraft.node.server.ports import ReplyPort
from zraft.protocol.client import Code, Reply

MAX_DEFER_MS = 5_000
"""After this long a reply is dropped, like one that the network loses. That bounds the memory."""

_WITHOUT_STATE = frozenset({Code.UNAVAILABLE, Code.NOT_LEADER, Code.BUSY, Code.UNKNOWN})


class _Deferred(NamedTuple):
    needs_index: int
    since_ms: int
    client: bytes
    replies: list[Reply]


class DeferredReplies:
    """A `ReplyPort` in front of the real one."""

    def __init__(self, port: ReplyPort, st: RaftState, unsettled_index: Callable[[], int]) -> None:
        """`unsettled_index` returns the entry that a reply has to wait for, or 0."""
        self._unsettled_index = unsettled_index
        self._port = port
        self._st = st
        self._deferred: deque[_Deferred] = deque()

    def __len__(self) -> int:
        return len(self._deferred)

    def reply(self, client: bytes, reply: Reply) -> None:
        """Queue a reply, now or once the present state is settled."""
        if self._unsettled_index():
            self.reply_all(client, [reply])
        else:
            self._port.reply(client, reply)

    def reply_all(self, client: bytes, replies: list[Reply]) -> None:
        """Queue several replies, in order."""
        needs_index = self._unsettled_index()
        if needs_index and any(map(self._shows_state, replies)):
            self._deferred.append(_Deferred(needs_index, self._st.now_ms, client, replies))
        else:
            self._port.reply_all(client, replies)

    def _shows_state(self, reply: Reply) -> bool:
        # The leader has settled a reply that this node only passes on.
        return reply.member_id == self._st.me and reply.code not in _WITHOUT_STATE

    def release(self, settled_index: int) -> None:
        """Pass on the replies that waited for entries up to this one."""
        while self._deferred and self._deferred[0].needs_index <= settled_index:
            deferred = self._deferred.popleft()
            self._port.reply_all(deferred.client, deferred.replies)

    def expire(self, now_ms: int) -> None:
        """Drop the replies that have waited too long."""
        while self._deferred and self._deferred[0].since_ms + MAX_DEFER_MS <= now_ms:
            self._deferred.popleft()

    def drop(self) -> None:
        """Drop all replies, because the state that gave them will never be checked."""
        self._deferred.clear()
