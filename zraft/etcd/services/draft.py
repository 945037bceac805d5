"""Counts the memory of a response while it is being built."""

import asyncio

from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import DEADLINE_EXCEEDED, Code, RpcError

MAX_RESPONSE_BYTES = (1 << 31) - 1  # gRPC's limit, in etcd too
INLINE_BYTES = 64 << 10  # of memory for the items that a response holds as ordinary messages
MAX_WAIT_MS = 1 << 40


class Draft:
    """Reserves what the lists of one response need at their peak, until the call ends."""

    __slots__ = ("_finished_bytes", "_inline_bytes", "_reserved_bytes", "call")

    def __init__(self, call: Call) -> None:
        self.call = call
        self._finished_bytes = self._inline_bytes = self._reserved_bytes = 0

    def try_room(self, size_bytes: int) -> bool:
        """Reserve so much beside the finished lists, if that needs no waiting."""
        missing_bytes = self._finished_bytes + size_bytes - self._reserved_bytes
        if missing_bytes > 0:
            if not self.call.lists.try_grow(self.call, missing_bytes):
                return False
            self._reserved_bytes += missing_bytes
        return True

    async def make_room(self, size_bytes: int) -> None:
        """Reserve so much beside the finished lists; RpcError at the client's deadline."""
        if self.try_room(size_bytes):
            return
        call, total_bytes = self.call, self._finished_bytes + size_bytes
        try:
            async with asyncio.timeout(call.within_deadline_s(MAX_WAIT_MS)):
                await call.lists.grow(call, total_bytes - self._reserved_bytes)
        except TimeoutError:
            raise RpcError(*DEADLINE_EXCEEDED) from None
        self._reserved_bytes = total_bytes

    def check_length(self, size_bytes: int) -> None:
        """Raise RpcError if the response cannot be sent with another list of that encoded size."""
        if (total_bytes := self._finished_bytes + size_bytes) > MAX_RESPONSE_BYTES:
            sizes = f"{total_bytes} vs. {MAX_RESPONSE_BYTES}"
            text = f"grpc: trying to send message larger than max ({sizes})"
            raise RpcError(Code.RESOURCE_EXHAUSTED, text)

    def add_list(self, size_bytes: int) -> None:
        """Count a finished list of that encoded size."""
        self.check_length(size_bytes)
        self._finished_bytes += size_bytes

    def try_inline(self, size_bytes: int) -> bool:
        """Count a finished list that stays in ordinary messages, unless that would be too many.

        The first one may be a single item of any size.
        """
        if self._inline_bytes and self._inline_bytes + size_bytes > INLINE_BYTES:
            return False
        self._inline_bytes += size_bytes
        self._finished_bytes += size_bytes
        return True
