"""The queue behind locks and elections, with the keys of `etcdctl lock` and `etcdctl elect`.

Each contender has the key `NAME/LEASE-IN-HEX`, attached to its lease. The oldest key owns the name.
A waiter watches only the key just before its own, so a release wakes one waiter.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager, suppress
from typing import NamedTuple

from zraft import clock
from zraft.etcd.rpc import errors
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import Code, CompactedError, RpcError, Status
from zraft.etcd.rpc.limits import MemoryBudget
from zraft.etcd.rpc.messages import CompareTarget, EventType, Message, SortOrder, SortTarget, pb
from zraft.etcd.services.kv import MAX_WRITE_BYTES, KvService
from zraft.etcd.services.leases import LeaseService
from zraft.etcd.services.watcher import Watcher
from zraft.etcd.store.backend import Backend
from zraft.machine.rights.needs import Needs
from zraft.machine.rights.ranges import Rights

DEFAULT_TTL_S = 60  # of the lease of a contender that brings none; never renewed
RETRY_S = 0.1

_TRANSIENT = {errors.NO_LEADER, errors.TIMED_OUT, errors.TOO_MANY_REQUESTS}


class Ticket(NamedTuple):
    """A contender's key. `create_revision` is its place in the queue."""

    key: bytes
    lease: int
    create_revision: int
    mod_revision: int


class LockQueue:
    """Queues contenders, and removes those that give up."""

    def __init__(self, backend: Backend, max_waiters: int) -> None:
        self.kv = KvService(backend)
        self._backend = backend
        self._leases = LeaseService(backend)
        self._max_waiters = max_waiters
        self._waiters = 0
        self._withdrawals = backend.cleanups

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Count a call that may wait indefinitely; RpcError if there are too many."""
        if self._waiters + len(self._withdrawals) >= self._max_waiters:
            raise RpcError(*errors.TOO_MANY_REQUESTS)
        self._waiters += 1
        try:
            yield
        finally:
            self._waiters -= 1

    async def acquire(
        self, call: Call, name: bytes, lease: int, value: bytes, *, if_lost: Status
    ) -> tuple[Ticket, int]:
        """Wait until a lease owns a name; return its ticket, and a revision at which it did.

        A call that fails or is cancelled leaves the queue. It fails with `if_lost` if its key is
        gone when its turn comes.

        It leaves shortly before its deadline. So it wins no name for a client that no longer
        waits, and its key is usually gone when the client gets the error.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(call.take_deadline_s()):
                return await self._acquire(call, name, lease, value, if_lost)
        await asyncio.sleep((call.ends_ms - clock.now_ms()) / 1000)
        raise RpcError(*errors.DEADLINE_EXCEEDED)

    async def _acquire(
        self, call: Call, name: bytes, lease: int, value: bytes, if_lost: Status
    ) -> tuple[Ticket, int]:
        with self.waiting(), as_nested_call():
            call.reserve(2 * (len(name) + len(value)))
            if not lease:
                lease = (await self._leases.grant(call, pb.LeaseGrantRequest(TTL=DEFAULT_TTL_S))).ID
            key = b"%s/%x" % (name, lease)
            await self.require_rights(call, name, key)
            # The put outlives a cancelled call, so that the removal can come after it.
            entry = asyncio.create_task(self._enter(call.user, key, lease, value))
            has_waited = False
            try:
                ticket = await asyncio.shield(entry)
                while True:
                    with suppress(CompactedError):
                        ahead = await self.read(call, _predecessor(name, ticket))
                        if not ahead.kvs:
                            break
                        has_waited = True
                        await self._until_deleted(call, ahead.kvs[0].key, ahead.header.revision)
                own = await self.read(call, pb.RangeRequest(key=ticket.key, keys_only=True))
                if not own.kvs or own.kvs[0].create_revision != ticket.create_revision:
                    raise RpcError(*if_lost)
                if has_waited:
                    await self.require_rights(call, name, key)
            except RpcError, asyncio.CancelledError:
                withdrawal = asyncio.create_task(self._withdraw(name, entry, has_waited=has_waited))
                self._withdrawals.add(withdrawal)
                withdrawal.add_done_callback(self._withdrawals.discard)
                raise
            call.on_rights = None  # it has won, so its client must learn its key
            return ticket, own.header.revision

    async def require_rights(self, call: Call, name: bytes, *own_keys: bytes) -> None:
        """End a call, now or while it waits, unless it may read a queue and write its keys."""
        needs = Needs(reads=[(name + b"/", name + b"0")], writes=[(key, None) for key in own_keys])

        def check(rights: Rights) -> None:
            if not self._backend.users.permits(call, "lock or election", rights, needs):
                raise RpcError(Code.UNKNOWN, errors.PERMISSION_DENIED[1])  # see `as_nested_call`

        check(await self._backend.users.current_rights(call, needs))
        call.on_rights = check

    async def _enter(self, user: int, key: bytes, lease: int, value: bytes) -> Ticket:
        """Write the contender's key, also if it exists.

        A repeated call keeps its place that way, and a late removal for the call before it finds
        another `mod_revision`, so it cannot delete a key that has won meanwhile.
        """
        put = pb.PutRequest(key=key, value=value, lease=lease, prev_kv=True)
        call = _detached_call()
        call.user = user
        done = await self.kv.put(call, put)
        revision = done.header.revision
        return Ticket(key, lease, done.prev_kv.create_revision or revision, revision)

    async def _withdraw(self, name: bytes, entry: Awaitable[Ticket], *, has_waited: bool) -> None:
        """Delete the key of a call that gave up. If that fails, the key ends with its lease."""
        with suppress(RpcError):
            ticket, call = await entry, _detached_call()
            if not has_waited and ticket.create_revision != ticket.mod_revision:
                ahead = await self.read(call, _predecessor(name, ticket))
                if not ahead.kvs:
                    return  # an earlier call may have told the client that it is the owner
            is_unchanged = pb.Compare(
                key=ticket.key, target=CompareTarget.MOD, mod_revision=ticket.mod_revision
            )
            delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=ticket.key))
            txn = pb.TxnRequest(compare=[is_unchanged], success=[delete])
            await self._persist(call, self.kv.txn, txn)

    async def _until_deleted(self, call: Call, key: bytes, after: int) -> None:
        async with aclosing(self.events(call, after, key=key)) as events:
            async for event in events:
                if event.type == EventType.DELETE:
                    return

    async def read(self, call: Call, request: Message) -> Message:
        """Read a range linearizably, waiting for a leader as long as the client waits."""
        return await self._persist(call, self.kv.range, request)

    async def events(self, call: Call, after: int, **bounds: bytes) -> AsyncGenerator[Message]:
        """Yield the events of a range after a revision, indefinitely; CompactedError."""
        watcher = Watcher(call.fork(), 0, pb.WatchCreateRequest(**bounds), after)
        try:
            while True:
                try:
                    async with aclosing(self._backend.subscribe(watcher.position)) as answers:
                        changes = []
                        async for answer in answers:
                            if changes := watcher.take(answer):
                                break  # or answers would pile up while the caller is busy
                except RpcError as error:
                    await self._back_off(call, error)
                    continue
                for response in watcher.responses(changes):
                    for event in response.events:
                        yield event
        finally:
            watcher.call.release()

    async def _persist(
        self, call: Call, method: Callable[[Call, Message], Awaitable[Message]], request: Message
    ) -> Message:
        """Repeat an idempotent request until it has an outcome."""
        while True:
            attempt = call.fork()
            try:
                return await method(attempt, request)
            except RpcError as error:
                await self._back_off(call, error)
            finally:
                attempt.release()

    async def _back_off(self, call: Call, error: RpcError) -> None:
        """Pause before another attempt, or raise the error with which the call ends."""
        if error.status not in _TRANSIENT:
            raise error
        if call.requires_leader and self._backend.monitor.leader_lost.is_set():
            raise RpcError(*errors.NO_LEADER) from error
        await asyncio.sleep(RETRY_S)


def contenders(name: bytes) -> dict[str, bytes]:
    """Return the bounds of the keys in a name's queue."""
    return {"key": name + b"/", "range_end": name + b"0"}


def owner(name: bytes) -> Message:
    """Return the range request for the oldest key in a name's queue."""
    return pb.RangeRequest(
        **contenders(name), limit=1, sort_target=SortTarget.CREATE, sort_order=SortOrder.ASCEND
    )


def _predecessor(name: bytes, ticket: Ticket) -> Message:
    request = owner(name)
    request.sort_order, request.keys_only = SortOrder.DESCEND, True
    request.max_create_revision = ticket.create_revision - 1
    return request


@contextmanager
def as_nested_call() -> Iterator[None]:
    """Report refusals as etcd's Lock and Election do: with the KV service's text, but code 2."""
    try:
        yield
    except RpcError as error:
        if error.status in {errors.LEASE_NOT_FOUND, errors.EMPTY_KEY, errors.PERMISSION_DENIED}:
            raise RpcError(Code.UNKNOWN, error.message) from error
        raise


def _detached_call() -> Call:
    """Return a call for one write that must not end with the client's deadline or rights."""
    return Call(MemoryBudget(4 * MAX_WRITE_BYTES))
