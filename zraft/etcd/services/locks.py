"""The Lock service: Lock and Unlock."""

from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import Code
from zraft.etcd.rpc.messages import Message, pb
from zraft.etcd.services.lock_queue import LockQueue, as_nested_call
from zraft.etcd.store.backend import Backend

SESSION_EXPIRED = Code.UNKNOWN, "mutex: session is expired"


class LockService:
    """Mutual exclusion between leases."""

    def __init__(self, backend: Backend, queue: LockQueue) -> None:
        self._backend = backend
        self._queue = queue

    async def lock(self, call: Call, request: Message) -> Message:
        """Wait for a lock; return the key that exists as long as the caller holds it."""
        ticket, revision = await self._queue.acquire(
            call, request.name, request.lease, b"", if_lost=SESSION_EXPIRED
        )
        return self._backend.stamp(pb.LockResponse(key=ticket.key), revision)

    async def unlock(self, call: Call, request: Message) -> Message:
        """Release a lock by deleting its key."""
        with as_nested_call():
            done = await self._queue.kv.delete_range(call, pb.DeleteRangeRequest(key=request.key))
        return pb.UnlockResponse(header=done.header)
