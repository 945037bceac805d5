"""The store as the services use it: reads and writes through the gateway's own node.

Every write goes through a session, so the client library repeats it across a change of leader, and
it is applied once.

A port does not go back in time while its node has a leader. A follower passes on the leader's reply
before it has applied the write itself, so a local read may be older than a revision that this port
has reported. Such a read lets the node catch up, for a second at most, and is repeated. So is the
first one of a gateway, which does not know what the gateway before it has reported. A client's read
of the newest state waits longer. The leader's answer to a read is never ahead of the node
(`zraft.client.engine.home`).
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from math import inf
from typing import Protocol

from zraft import clock
from zraft.client.aio.client import AsyncClient
from zraft.client.values.results import CallResult
from zraft.errors import ZraftError
from zraft.etcd.rpc.call import REQUEST_TIMEOUT_MS, Call
from zraft.etcd.rpc.errors import (
    FUTURE_REVISION,
    NO_LEADER,
    NOT_CAPABLE,
    TOO_MANY_REQUESTS,
    RpcError,
    translate,
)
from zraft.etcd.rpc.messages import Message, pb
from zraft.etcd.store.codec import decode_changes_result
from zraft.etcd.store.monitor import LEADERLESS_MS, NodeMonitor
from zraft.etcd.store.users import Users, flags_of
from zraft.machine.kv.commands import Watch, encode_watch
from zraft.machine.kv.results import ChangesResult
from zraft.machine.levels import WITH_BULK
from zraft.machine.rights.messages import Change
from zraft.protocol.client import Consistency, Flag, Reply
from zraft.protocol.entries import pack
from zraft.transport.pacing import LARGE_BYTES, transfer_ms

LEVEL = WITH_BULK  # of the store: the first with etcd's request size and atomic deletes
DELETED_BYTES_PER_MS = 2_000  # far less than a node deletes, even beside a snapshot
MAX_WRITE_MS = 60_000
LEVEL_WAIT_MS = 2_000  # a new cluster raises its level just after its first election
LEVEL_POLL_S = 0.02
LAG_POLL_MS = 50
SUBSCRIPTION_MS = 3_600_000  # the client's keep-alives prolong an idle one for this long
MAX_PAGES = 16  # on their way from the node, for local and for linearizable reads each
MAX_LATER_PAGES = 2  # one that the node makes, and one that the gateway takes


class Revisioned(Protocol):
    """Any result of the store."""

    @property
    def revision(self) -> int:
        """The store's revision when it made the result."""
        ...


_CURRENT_REVISION = encode_watch(Watch(b"\0", None, 0))
WRITE, LINEARIZABLE, STALE = Consistency.WRITE, Consistency.LINEARIZABLE, Consistency.STALE
"""Faster than through their class."""


class Backend:
    """Sends commands and queries to the node, and raises etcd's errors for zraft's."""

    def __init__(
        self, client: AsyncClient, monitor: NodeMonitor, *, cluster_id: int, member_id: int
    ) -> None:
        """`client` must send its requests to the node that `monitor` polls."""
        self.monitor = monitor
        self.users = Users(client, monitor)
        self.cluster_id = cluster_id
        self.member_id = member_id
        self.revision = 0
        """The highest revision that the node has reported."""
        self.cleanups: set[asyncio.Task[None]] = set()
        """Work that outlives its call. A gateway that stops waits for it."""
        self.later_pages = asyncio.Semaphore(MAX_LATER_PAGES)
        """Held to read any page but the first, so that few stand before a call at the node."""
        self.enforce_rights: Callable[[int], Awaitable[None]] | None = None
        """Gets each new `Part.rights_digest`, and returns once all watches obey those rights."""
        self._rights_digest = 0
        self._has_caught_up = False  # with what earlier gateways at this port have reported
        self._client = client
        self._only_header = pb.PutResponse()  # the header is the first field of every response
        self._header = self._only_header.header
        self._header.cluster_id, self._header.member_id = cluster_id, member_id
        self._applied = 0  # by the node, as the reads that wait for it have last seen
        self._next_poll_ms = 0
        self._pages = {is_local: asyncio.Semaphore(MAX_PAGES) for is_local in (False, True)}

    @property
    def least_revision(self) -> float:
        """What a local read that begins now has to reach, so that the port does not go back."""
        return self.revision if self._has_caught_up else inf

    def stamp(self, response: Message, revision: int) -> Message:
        """Fill in the header of a response, and return the response."""
        header = response.header
        header.cluster_id, header.member_id = self.cluster_id, self.member_id
        header.revision, header.raft_term = revision, self.monitor.term
        return response

    def encode(self, response: Message, revision: int) -> bytes:
        """Return the bytes that a response without a header would have after `stamp`."""
        header = self._header
        header.revision, header.raft_term = revision, self.monitor.term
        encoded: bytes = self._only_header.SerializeToString() + response.SerializeToString()
        return encoded

    async def require_level(self, call: Call, level: int = LEVEL) -> None:
        """Raise RpcError unless the store has a level; by default, that of etcd's guarantees."""
        if self.monitor.level >= level:
            return
        ends_ms = clock.now_ms() + min(LEVEL_WAIT_MS, int(call.timeout_s * 1000))
        commit_index = 0  # the first that the node has heard of; later ones may always be ahead
        while (status := await self.monitor.status()).level < level:
            commit_index = commit_index or status.told_commit
            if (left_ms := ends_ms - clock.now_ms()) <= 0:
                # A node that catches up may not have come to the entry that raises the level.
                is_current = status.leader is not None and status.applied >= commit_index > 0
                raise RpcError(*(NOT_CAPABLE if is_current else NO_LEADER))
            await asyncio.sleep(min(LEVEL_POLL_S, left_ms / 1000))

    @asynccontextmanager
    async def page_slot(self, call: Call, *, is_local: bool) -> AsyncGenerator[None]:
        """Limit the reads of whole pages, whose memory cannot be counted before they arrive.

        Local reads have their own slots, because without a leader the others hold theirs for long.
        """
        slots = self._pages[is_local]
        try:
            async with asyncio.timeout(call.timeout_s):
                await slots.acquire()
        except TimeoutError:
            is_leaderless = self.monitor.leader_lost.is_set()
            raise RpcError(*(NO_LEADER if is_leaderless else TOO_MANY_REQUESTS)) from None
        try:
            yield
        finally:
            slots.release()

    def write_ms(self, command: bytes, *, deletes_many: bool = False) -> int:
        """Return how long a write may take.

        A large one gets time to cross slow links. One that may delete any number of keys gets more
        time, the larger the store is. All get more while the election timeouts have grown.
        """
        more_ms = transfer_ms(len(command)) if len(command) >= LARGE_BYTES else 0
        if deletes_many:
            more_ms += self.monitor.store_bytes // DELETED_BYTES_PER_MS
        usual_ms = REQUEST_TIMEOUT_MS + self.monitor.grown_timeout_ms
        if not more_ms or self.monitor.leader_lost.is_set():
            return usual_ms
        return min(usual_ms + more_ms, MAX_WRITE_MS)

    async def write[Result: Revisioned](
        self,
        call: Call,
        command: bytes,
        decode: Callable[[bytes], Result],
        *,
        is_idempotent: bool = False,
        deletes_many: bool = False,
    ) -> Result:
        """Apply a command once, and return its result. An idempotent one needs no session."""
        timeout_s = call.within_deadline_s(self.write_ms(command, deletes_many=deletes_many))
        send = self._client.idempotent().call if is_idempotent else self._once(call.user)
        try:
            answer = await send(command, WRITE, flags=flags_of(call.user), timeout=timeout_s)
            return self.take(answer, decode, WRITE)
        except ZraftError as error:
            raise translate(error) from error

    async def change_users(self, call: Call, change: Change) -> None:
        """Change the table of users, once."""
        flags = flags_of(call.user, Flag.USERS)
        try:
            await self._once(call.user)(pack(change), WRITE, flags=flags, timeout=call.timeout_s)
        except ZraftError as error:
            raise translate(error) from error

    def _once(self, user: int) -> Callable[..., Awaitable[CallResult]]:
        session = self.users.session_of(user)
        return partial(self._client.call, session=session) if session else self._client.once().call

    async def read[Result: Revisioned](
        self,
        call: Call,
        query: bytes,
        decode: Callable[[bytes], Result],
        *,
        serializable: bool = False,
        flags: Flag = Flag.NONE,
        is_page: bool = False,
        must_be_recent: bool = False,
    ) -> Result:
        """Answer a query: linearizably, or from the node's own state, also without a leader.

        Args:
            flags: with `Flag.CLIENT_CONFIRMED`, the leader may answer in the node's place.
            is_page: it needs a `page_slot` while it is at the node.
            must_be_recent: raise RpcError rather than miss a revision that the port has reported.
                A node without a leader would never get there, so its state counts as it is.
        """
        flags = flags_of(call.user, flags)

        async def ask() -> Result:
            consistency = STALE if serializable else LINEARIZABLE
            async with self.page_slot(call, is_local=serializable) if is_page else nullcontext():
                return await self._query(query, decode, consistency, call.timeout_s, flags)

        if not serializable:
            return await ask()
        least, reported, leader_lost = self.least_revision, self.revision, self.monitor.leader_lost
        began_ms = clock.now_ms()
        try:
            if (result := await ask()).revision >= least or leader_lost.is_set():
                return result
        except RpcError as error:
            if error.status != FUTURE_REVISION or leader_lost.is_set():
                raise
            await self.current_revision(call, serializable=False)
        else:
            must_wait = must_be_recent and result.revision < reported
            del result  # any number of reads may wait here, so they must hold nothing
            spare_ms = clock.now_ms() - began_ms if must_wait else 0  # to ask once more
            if not await self._try_to_catch_up(call, spare_ms) and must_wait:
                # Only the read index may be late. A poll would show that, but cost a query more.
                if (result := await ask()).revision >= reported or leader_lost.is_set():
                    return result
                del result
                await self._wait_until_applied(call, reported)
        return await ask()

    async def _try_to_catch_up(self, call: Call, spare_ms: int) -> bool:
        """Wait briefly until the node has applied all that is committed; return whether it has.

        This takes at most half of the time that the call has beyond `spare_ms`.
        """
        left_ms = call.within_deadline_ms(REQUEST_TIMEOUT_MS) - spare_ms
        timeout_s = max(1, min(left_ms / 2, LEADERLESS_MS)) / 1000
        try:
            await self._query(_CURRENT_REVISION, decode_changes_result, LINEARIZABLE, timeout_s)
        except RpcError as error:
            if error.status != NO_LEADER:
                raise
            return False
        return True

    async def _wait_until_applied(self, call: Call, revision: int) -> None:
        """Wait until the node has reached a revision or lost its leader; RpcError at the deadline.

        All callers share the polls. These are local: over a link that is slow enough, a read index
        never comes in time.
        """
        ends_ms = clock.now_ms() + call.within_deadline_ms(REQUEST_TIMEOUT_MS)
        while self._applied < revision and not self.monitor.leader_lost.is_set():
            if (now_ms := clock.now_ms()) >= ends_ms:
                raise RpcError(*NO_LEADER)
            if now_ms < self._next_poll_ms:
                await asyncio.sleep((min(self._next_poll_ms, ends_ms) - now_ms) / 1000)
            else:
                self._next_poll_ms = now_ms + LAG_POLL_MS
                query, decode = _CURRENT_REVISION, decode_changes_result
                found = await self._query(query, decode, STALE, call.timeout_s)
                self._applied = found.revision

    async def read_local[Result: Revisioned](
        self, call: Call, query: bytes, decode: Callable[[bytes], Result]
    ) -> Result:
        """Answer a query from what the node has applied, however old that is."""
        return await self._query(query, decode, STALE, call.timeout_s, flags_of(call.user))

    async def current_revision(self, call: Call, *, serializable: bool = True) -> int:
        """Return the store's revision, which every user may know."""
        call, query, decode = call.unchecked(), _CURRENT_REVISION, decode_changes_result
        return (await self.read(call, query, decode, serializable=serializable)).revision

    async def subscribe(self, watch: Watch) -> AsyncGenerator[ChangesResult]:
        """Yield the changes after a position, in a few answers; then subscribe again.

        The node checks no rights here, so an answer waits for `enforce_rights`.
        """
        answers = self._client.subscribe(
            encode_watch(watch), wait_ms=SUBSCRIPTION_MS, timeout=REQUEST_TIMEOUT_MS / 1000
        )
        try:
            async for answer in answers:
                if self.enforce_rights is not None:
                    digest = self._client.core.rights_digest  # of this answer, or of a later one
                    if digest != self._rights_digest:
                        await self.enforce_rights(digest)
                        self._rights_digest = digest
                yield self.take(answer, decode_changes_result, STALE)  # it may have waited long
        except ZraftError as error:
            raise translate(error) from error
        finally:
            await answers.aclose()  # type: ignore[attr-defined]  # it is a generator

    async def _query[Result: Revisioned](
        self,
        query: bytes,
        decode: Callable[[bytes], Result],
        consistency: Consistency,
        timeout_s: float,
        flags: Flag = Flag.NONE,
    ) -> Result:
        try:
            answer = await self._client.call(query, consistency, flags=flags, timeout=timeout_s)
            return self.take(answer, decode, consistency)
        except ZraftError as error:
            raise translate(error) from error

    def take[Result: Revisioned](
        self,
        answer: CallResult | Reply,
        decode: Callable[[bytes], Result],
        consistency: Consistency,
    ) -> Result:
        """Return the result in an answer, and note what it shows about the node."""
        result = decode(answer.body)
        if consistency is not STALE:
            self.monitor.note_leader()  # the next read must not take the node for leaderless
            if consistency is LINEARIZABLE:
                self._has_caught_up = True
        if result.revision > self.revision:  # noqa: PLR1730  # `max` is slower
            self.revision = result.revision
        if answer.term > self.monitor.term:  # noqa: PLR1730
            self.monitor.term = answer.term
        return result
