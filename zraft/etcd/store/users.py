"""The gateway's copy of the users, and its requests about them.

Nodes check each read and write against their own table. The copy only names callers, and decides
what no node sees: watches, which share subscriptions, and waiting. It follows the node's status, so
it may lag a moment. Before it decides about a call, it catches up:

    to admit a call    the node's own table will do, once the node has applied its log's changes
    to refuse a call   it needs a read index, because the node may lag behind a grant or a password
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import NoReturn

from zraft import clock
from zraft.client.aio.client import AsyncClient
from zraft.client.engine.sessions import ClientSession
from zraft.errors import ZraftError
from zraft.etcd.rpc import errors
from zraft.etcd.rpc.call import REQUEST_TIMEOUT_MS, Call
from zraft.etcd.rpc.errors import RpcError, translate
from zraft.etcd.store.monitor import LEADERLESS_MS, NodeMonitor
from zraft.machine.levels import WITH_USERS
from zraft.machine.rights import messages
from zraft.machine.rights.messages import ROOT, AuthState, User, UserInfo, decode_answer
from zraft.machine.rights.needs import Needs, permits
from zraft.machine.rights.ranges import ADMIN, Rights
from zraft.machine.rights.words import missing_right, user_name
from zraft.protocol.client import ANONYMOUS, Consistency, Flag, as_user
from zraft.protocol.entries import pack
from zraft.protocol.node import NodeStatus

RETRY_S = 0.05
LAGGING_MS = 5_000  # after a read index came too late, calls do not wait for one unless they must


@lru_cache(maxsize=4096)  # each operation on a Flag is slow
def flags_of(user: int, flags: Flag = Flag.NONE) -> Flag:
    """Return the flags of a user's request."""
    return flags | as_user(user)


def is_outdated(status: NodeStatus) -> bool:
    """Return whether a node's log may have replaced the rights of the gateway's callers."""
    if status.auth_outdated is None or status.level < WITH_USERS:
        return status.staleness_ms is None  # it cannot tell before it has caught up with a leader
    return status.auth_outdated


class _KnownRights:
    """A user's rights at a version of the table. Its calls share one read."""

    def __init__(self) -> None:
        self.rights, self.version, self.reading = Rights(()), -1, asyncio.Lock()


class Users:
    """Who exists, without hashes; the rights of those who watch or wait; and their sessions."""

    def __init__(self, client: AsyncClient, monitor: NodeMonitor) -> None:
        self.state = AuthState(0, is_enabled=False, secret=b"", users=0, roles=0)
        self.by_name: dict[str, User] = {}
        self.by_id: dict[int, User] = {}
        """By both of their ids."""
        self.on_change: Callable[[], None] = lambda: None
        self.on_refusal: Callable[[str, str, str], None] = lambda _user, _operation, _missing: None
        """Gets each refusal of the gateway's own, for the audit trail."""
        self._client = client
        self._monitor = monitor
        self._rights: dict[int, _KnownRights] = defaultdict(_KnownRights)
        self._sessions: dict[int, ClientSession] = {}
        self._reading = asyncio.Lock()  # so that all who wait share a read
        self._lags_until_ms = 0

    async def run(self) -> NoReturn:
        """Follow the node, until cancelled."""
        while True:
            await self._monitor.users_changed.wait()
            self._monitor.users_changed.clear()
            while self._monitor.users_version > self.state.version:
                with suppress(RpcError):
                    await self.refresh()
                await asyncio.sleep(RETRY_S)

    async def refresh(self) -> None:
        """Take what the node had at its last status; RpcError."""
        if self._monitor.users_version > self.state.version:
            await self.read_table()

    async def read_table(self) -> None:
        """Take what the node has now; RpcError."""
        await self._adopt(await self.ask(messages.GetAuth(), AuthState))

    async def try_to_catch_up(self, call: Call) -> bool:
        """Take every change that was answered, and return True; RpcError.

        If the node lags or has no leader, take every change in its log, and return False.
        """
        ends_ms = _ends_ms(call)
        if clock.now_ms() >= self._lags_until_ms and await self._take_confirmed(call):
            return True
        await self._take_local(ends_ms)
        return False

    async def catch_up(self, call: Call) -> None:
        """Take every change that was answered; without a leader, those in the log. RpcError."""
        ends_ms = _ends_ms(call)
        while not await self._take_confirmed(call):
            if self._monitor.leader_lost.is_set():
                await self._take_local(ends_ms)
                return
            if clock.now_ms() >= ends_ms:
                raise RpcError(*errors.NO_LEADER)
            await asyncio.sleep(RETRY_S)

    async def prepare_refusal(self, call: Call) -> None:
        """Catch up far enough to refuse a call, which its client will not repeat; RpcError."""
        await self.catch_up(call)
        monitor = self._monitor
        if monitor.leader_lost.is_set() and not monitor.has_replayed:
            raise RpcError(*errors.NO_LEADER)  # the node may have been down during a change

    async def _take_confirmed(self, call: Call) -> bool:
        """Take the table after a read index; return False if that takes longer than an election."""
        monitor = self._monitor
        if monitor.level < WITH_USERS and (status := await monitor.status()).level < WITH_USERS:
            return not is_outdated(status)
        if monitor.leader_lost.is_set():
            return False
        # The other half of the call's time is for the node's own table.
        timeout_s = min(LEADERLESS_MS / 1000, call.timeout_s / 2)
        try:
            query, fresh = messages.GetAuth(), Consistency.LINEARIZABLE
            state = await self.ask(query, AuthState, fresh, timeout_s=timeout_s)
        except RpcError as error:
            if error.status != errors.NO_LEADER:
                raise
            if timeout_s * 1000 >= LEADERLESS_MS and monitor.health.knows_leader:
                self._lags_until_ms = clock.now_ms() + LAGGING_MS
            return False
        self._lags_until_ms = 0
        await self._adopt(state)
        return True

    async def _take_local(self, ends_ms: float) -> None:
        """Take the node's own table, once the node has applied the changes in its log."""
        while is_outdated(await self._monitor.status()):
            if self._monitor.leader_lost.is_set() or clock.now_ms() >= ends_ms:
                raise RpcError(*errors.NO_LEADER)
            await asyncio.sleep(RETRY_S)
        await self.refresh()

    async def _adopt(self, state: AuthState) -> None:
        async with self._reading:
            if state.version <= self.state.version:
                return
            users = await self.ask(messages.ListUsers(), list[User])
            self.state = state
            self.by_name = {user.name: user for user in users}
            self.by_id = {one: user for user in users for one in (user.id, user.password_id) if one}
            for kept in self._sessions, self._rights:
                for ended in kept.keys() - self.by_id.keys():
                    del kept[ended]
            self.on_change()

    async def rights_of(self, user: int) -> Rights:
        """Return a caller's rights, as of the copy or later; RpcError if it is no longer one."""
        if user == ANONYMOUS and self.state.is_enabled:
            raise RpcError(*errors.USER_EMPTY)
        if user <= ANONYMOUS:
            return ADMIN
        known = self._rights[user]
        async with known.reading:
            while known.version < self.state.version:
                info = await self._info_of(user)
                known.rights = Rights(info.rights, is_admin=ROOT in info.user.roles)
                known.version = info.version
            return known.rights

    async def _info_of(self, user: int) -> UserInfo:
        """Ask as the gateway: a request of the user itself might have to wait for a leader."""
        try:
            return await self.ask(messages.GetUser(id=user), UserInfo)
        except RpcError as error:
            if error.status == errors.USER_NOT_FOUND:
                raise RpcError(*errors.INVALID_TOKEN) from None
            raise

    async def current_rights(self, call: Call, needs: Needs) -> Rights:
        """Return a call's rights, which are recent enough to decide about a request."""
        is_current = not (call.user and self.state.version) or await self.try_to_catch_up(call)
        rights = await self.rights_of(call.user)
        if is_current or permits(rights, needs):
            return rights
        await self.prepare_refusal(call)
        return await self.rights_of(call.user)

    async def require(self, call: Call, operation: str, needs: Needs) -> None:
        """Raise RpcError unless a call's current rights suffice."""
        if not self.permits(call, operation, await self.current_rights(call, needs), needs):
            raise RpcError(*errors.PERMISSION_DENIED)

    def permits(self, call: Call, operation: str, rights: Rights, needs: Needs) -> bool:
        """Return whether a call's rights suffice, and report it if they do not."""
        if permits(rights, needs):
            return True
        self.on_refusal(user_name(self.by_id, call.user), operation, missing_right(rights, needs))
        return False

    def session_of(self, user: int) -> ClientSession | None:
        """Return a user's session, in which no other may write. None: the gateway's own."""
        if user > ANONYMOUS and user not in self._sessions:
            self._sessions[user] = ClientSession(is_managed=True)
        return self._sessions.get(user)

    async def ask[T](
        self,
        query: messages.Query,
        kind: type[T],
        consistency: Consistency = Consistency.STALE,
        *,
        user: int = 0,
        timeout_s: float = REQUEST_TIMEOUT_MS / 1000,
    ) -> T:
        """Return the node's answer to a query of its table; RpcError."""
        body, flags = pack(query), flags_of(user, Flag.USERS)
        try:
            answer = await self._client.call(body, consistency, flags=flags, timeout=timeout_s)
            return decode_answer(answer.body, kind)
        except ZraftError as error:
            raise translate(error) from error


def _ends_ms(call: Call) -> float:
    return clock.now_ms() + 1000 * call.timeout_s
