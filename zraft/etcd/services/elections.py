"""The Election service: Campaign, Proclaim, Leader, Observe and Resign."""

from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress

from zraft.etcd.rpc.call import Call, Stream
from zraft.etcd.rpc.errors import Code, CompactedError, RpcError
from zraft.etcd.rpc.messages import CompareTarget, EventType, Message, pb
from zraft.etcd.services.lock_queue import LockQueue, as_nested_call, contenders, owner
from zraft.etcd.store.backend import Backend

NOT_LEADER = Code.UNKNOWN, "election: not leader"
NO_LEADER = Code.UNKNOWN, "election: no leader"
MISSING_LEADER_KEY = Code.UNKNOWN, '"leader" field must be provided'


class ElectionService:
    """Leader election between leases: a lock whose holder publishes a value."""

    def __init__(self, backend: Backend, queue: LockQueue) -> None:
        self._backend = backend
        self._queue = queue

    async def campaign(self, call: Call, request: Message) -> Message:
        """Wait until the caller leads; return the proof that Proclaim and Resign need."""
        ticket, revision = await self._queue.acquire(
            call, request.name, request.lease, request.value, if_lost=NOT_LEADER
        )
        leader = pb.LeaderKey(
            name=request.name, key=ticket.key, rev=ticket.create_revision, lease=ticket.lease
        )
        return self._backend.stamp(pb.CampaignResponse(leader=leader), revision)

    async def proclaim(self, call: Call, request: Message) -> Message:
        """Replace the leader's value."""
        leader = request.leader
        put = pb.PutRequest(key=leader.key, value=request.value, lease=leader.lease)
        put.ignore_lease = not leader.lease  # the key must still end with its lease
        done = await self._if_leader(call, request, pb.RequestOp(request_put=put))
        if not done.succeeded:
            raise RpcError(*NOT_LEADER)
        return pb.ProclaimResponse(header=done.header)

    async def resign(self, call: Call, request: Message) -> Message:
        """Give up leadership. It is no error if that has ended already."""
        delete = pb.DeleteRangeRequest(key=request.leader.key)
        done = await self._if_leader(call, request, pb.RequestOp(request_delete_range=delete))
        return pb.ResignResponse(header=done.header)

    async def _if_leader(self, call: Call, request: Message, operation: Message) -> Message:
        if not request.HasField("leader"):
            raise RpcError(*MISSING_LEADER_KEY)
        leader = request.leader
        leads = pb.Compare(key=leader.key, target=CompareTarget.CREATE, create_revision=leader.rev)
        with as_nested_call():
            return await self._queue.kv.txn(
                call, pb.TxnRequest(compare=[leads], success=[operation])
            )

    async def leader(self, call: Call, request: Message) -> Message:
        """Return the current leader's key and value."""
        with as_nested_call():
            found = await self._queue.kv.range(call, owner(request.name))
        if not found.kvs:
            raise RpcError(*NO_LEADER)
        return pb.LeaderResponse(header=found.header, kv=found.kvs[0])

    async def observe(self, call: Call, stream: Stream) -> None:
        """Send the current leader's value, and then each new value or leader."""
        request = await stream.receive()
        if request is None:
            raise RpcError(Code.INTERNAL, "grpc: the call has no request")
        await self._queue.require_rights(call, request.name)
        sent_revision = 0
        with self._queue.waiting():
            while True:
                with suppress(CompactedError):  # the client was slow: go on with the present
                    async with aclosing(self._term(call, request.name)) as values:
                        async for item, revision in values:
                            if item.mod_revision == sent_revision:
                                continue
                            sent_revision = item.mod_revision
                            stream.send(self._backend.stamp(pb.LeaderResponse(kv=item), revision))
                            await stream.drain()

    async def _term(self, call: Call, name: bytes) -> AsyncGenerator[tuple[Message, int]]:
        """Yield the values of the current leader, or else of the next one, each with a revision."""
        found = await self._queue.read(call, owner(name))
        revision = found.header.revision
        if call.confirm_rights is not None and not call.user:
            await call.confirm_rights(revision)
        if found.kvs:
            item = found.kvs[0]
        else:
            async with aclosing(self._queue.events(call, revision, **contenders(name))) as events:
                item = (await anext(events)).kv  # of an empty range, so it is a put
            revision = item.mod_revision
        yield item, revision
        async with aclosing(self._queue.events(call, revision, key=item.key)) as events:
            async for event in events:
                if event.type == EventType.DELETE:
                    return
                yield event.kv, event.kv.mod_revision
