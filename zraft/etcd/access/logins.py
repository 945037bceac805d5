"""Passwords and tokens of users.

A token is the id of a user's password, with a MAC. So it works at every gateway, never expires, and
ends only with that password or with `auth disable`, which discards the secret.

Passwords are verified in one thread, at which the names take turns. A flood of logins therefore
takes one core at most, and holds up only the name that it uses.
"""

import asyncio
import hmac
import re
import secrets
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import lru_cache

from zraft.etcd.passwords import verify_password
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import TOO_MANY_REQUESTS, RpcError
from zraft.etcd.store.users import Users
from zraft.machine.rights.messages import GetUser, User, UserInfo

TOKEN = re.compile(rb"([0-9]{1,15})\.[0-9a-f]{32}")

_UNKNOWN = User("", 0)  # stands for all unknown names, which so share one turn


@dataclass
class _Account:
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    verified: bytes = b""  # a MAC of the last right password and its hash


class Logins:
    """Verifies passwords, and makes and reads tokens."""

    def __init__(self, users: Users, cluster_id: int) -> None:
        self.users = users
        self._cluster_id = cluster_id  # a restored cluster has the secret, and uses ids again
        self._accounts: dict[int, _Account] = {}
        self._key = secrets.token_bytes(32)
        self._thread = ThreadPoolExecutor(1)  # it starts with the first login

    def token_for(self, password_id: int) -> bytes:
        """Return the token of a password, while authentication is enabled."""
        return _token(self.users.state.secret, self._cluster_id, password_id)

    def holder(self, token: bytes) -> int:
        """Return the id in a token that matches `TOKEN`; 0 if this cluster has not signed it."""
        claimed = int(token.partition(b".")[0])
        return claimed if hmac.compare_digest(token, self.token_for(claimed)) else 0

    def forget_ended(self) -> None:
        """Drop what is remembered of passwords that no longer exist."""
        for ended in self._accounts.keys() - self.users.by_id.keys() - {0}:
            del self._accounts[ended]

    async def verify(self, call: Call, name: str, password: bytes) -> int:
        """Return the id of a user's password; 0 if the login is wrong. RpcError if it is late."""
        user = _UNKNOWN
        if name in self.users.by_name:
            user = (await self.users.ask(GetUser(name), UserInfo)).user
        try:
            async with asyncio.timeout(call.timeout_s):
                return user.password_id if await self._verify(user, password) else 0
        except TimeoutError:
            raise RpcError(*TOO_MANY_REQUESTS) from None

    async def _verify(self, user: User, password: bytes) -> bool:
        # Even a remembered password waits its turn, and a wrong one keeps the turn after its client
        # has left. Otherwise the lack of a quick answer would let guesses skip the slow hash.
        account = self._accounts.setdefault(user.password_id, _Account())
        mac = hmac.digest(self._key, user.password_hash + password, "sha256")
        await account.turn.acquire()
        if hmac.compare_digest(mac, account.verified):
            account.turn.release()
            return True

        def finish(job: asyncio.Future[bool]) -> None:
            account.turn.release()
            if job.result():
                account.verified = mac

        loop = asyncio.get_running_loop()
        job = loop.run_in_executor(self._thread, verify_password, password, user.password_hash)
        job.add_done_callback(finish)
        return await asyncio.shield(job)


@lru_cache(maxsize=16_384)
def _token(secret: bytes, cluster_id: int, password_id: int) -> bytes:
    mac = hmac.digest(secret, b"%d %d" % (cluster_id, password_id), "sha256")
    return f"{password_id}.{mac[:16].hex()}".encode()
