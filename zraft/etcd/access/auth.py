"""Who may call what: credentials and roles.

The gateway has its host's key, so the node lets it do everything, and it enforces the roles itself.
A token is the login itself. So it works at every gateway, and never expires under a watch.
"""

from __future__ import annotations

import asyncio
import base64
import binascii
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple, NoReturn

from zraft.cluster.provision.etcd_credentials import (
    NAME_DIGITS,
    certificate_key,
    login_key,
    login_of,
    name_prefix,
)
from zraft.etcd.http.connection import Connection, Exchange
from zraft.etcd.methods import Access, Method
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import NO_LEADER, TIMED_OUT, TOO_MANY_REQUESTS, Code, RpcError, Status
from zraft.etcd.rpc.limits import Limits
from zraft.etcd.rpc.messages import ONEOF, Message, pb
from zraft.etcd.store.monitor import NodeMonitor
from zraft.etcd.wire.grpc import metadata_of
from zraft.protocol.node import GetKnown, KnownReply
from zraft.topology.keys import Role

REFRESH_S = 1.0
MIN_REFRESH_S = 0.05  # between two reads of the key table, however many logins fail
ANY_CERTIFICATE = "any certificate"  # stands where a row's key would

NOT_ENABLED = Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled"
USER_EMPTY = Code.INVALID_ARGUMENT, "etcdserver: user name is empty"
AUTH_FAILED = (
    Code.INVALID_ARGUMENT,
    "etcdserver: authentication failed, invalid user ID or password",
)
INVALID_TOKEN = Code.UNAUTHENTICATED, "etcdserver: invalid auth token"
PERMISSION_DENIED = Code.PERMISSION_DENIED, "etcdserver: permission denied"
SCRAPE_REFUSED = Code.UNAUTHENTICATED, "zraft: /metrics needs a certificate of the CA, or a token"

_ACCESS: dict[str, Access] = {
    Role.READER: Access.READ,
    Role.CLIENT: Access.WRITE,
    Role.ADMIN: Access.ADMIN,
}


class Credential(NamedTuple):
    """What a caller presented."""

    keys: tuple[str, ...]
    """Of the rows that may be meant for it. The first one that exists counts."""
    refusal: Status
    """The error if there is no such row."""


class Authenticator:
    """Checks calls against a copy of the node's key table."""

    def __init__(
        self, monitor: NodeMonitor, limits: Limits, required: bool, *, is_ipc: bool = False
    ) -> None:
        """Unless credentials are `required`, every caller may do everything.

        Over ipc, so may every certificate of the CA until the first credential is added: before
        0.6.0, such a cluster could list none, and its clients must keep working.
        """
        self.method = Method(
            "etcdserverpb.Auth/Authenticate",
            "auth/authenticate",
            pb.AuthenticateRequest,
            Access.PUBLIC,
            self._authenticate,
            uses_store=False,
        )
        self.is_required = required
        self._monitor = monitor
        self._limits = limits
        self._is_ipc = is_ipc
        self._is_replaying = is_ipc  # over tcp, a node that starts has the table in known.json
        self._access: dict[str, Access] = {}
        self._is_current = False  # whether the last read succeeded
        self._wanted = asyncio.Event()
        self._next_read = asyncio.Event()  # set after a read that has not begun yet

    async def run(self) -> NoReturn:
        """Keep the copy up to date, until cancelled. If the node is silent, the last one holds."""
        if not self.is_required:
            await asyncio.Future()
        while True:
            self._wanted.clear()
            read, self._next_read = self._next_read, asyncio.Event()
            try:
                self._access = await self._read_table()
                self._is_current = True
            except RpcError:
                self._is_current = False
            read.set()
            await asyncio.sleep(MIN_REFRESH_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(REFRESH_S - MIN_REFRESH_S):
                    await self._wanted.wait()

    async def _read_table(self) -> dict[str, Access]:
        if self._is_replaying and (await self._monitor.status()).staleness_ms is None:
            raise RpcError(*TIMED_OUT)  # its table may still lack a revocation, or seem unused
        reply = await self._monitor.expect(GetKnown(), KnownReply)
        self._is_replaying = False
        if self._is_ipc and not reply.has_had_keys:
            return {ANY_CERTIFICATE: Access.ADMIN}
        rows = {row.key: _ACCESS[row.role] for row in reply.known.keys if row.role in _ACCESS}
        by_prefix: dict[str, Access] = {}  # the rows of common names are found this way
        for key, access in rows.items():
            prefix = key[:NAME_DIGITS]
            by_prefix[prefix] = min(access, by_prefix.get(prefix, access))
        return rows | by_prefix

    async def admit(self, exchange: Exchange, method: Method, call: Call) -> Credential | None:
        """Check a call before its request is read; return its credential if it needs one."""
        if not self.is_required:
            return None
        if method is self.method:
            await self._wait_for_table(call)
        if method.access is Access.PUBLIC:
            return None
        credential = _credential_of(exchange.connection, exchange.headers)
        if self._is_replaying:
            # Operators need Status most without a leader, and it tells no more than /metrics.
            if method.request_type is pb.StatusRequest and exchange.connection.certificate:
                return None
            await self._wait_for_table(call)
        try:
            await self._verify(exchange.connection, credential)
        except RpcError as error:
            # `etcdctl endpoint health` takes a Range that is denied for proof of a quorum.
            is_probe = error.status == PERMISSION_DENIED and method.request_type is pb.RangeRequest
            if is_probe and (await self._monitor.status()).leader is None:
                raise RpcError(*NO_LEADER) from None
            raise
        self._require(credential, Access.READ if _is_txn(method) else method.access)
        return credential

    async def _wait_for_table(self, call: Call) -> None:
        """Wait until a node that starts has caught up; else RpcError: nothing was applied."""
        with suppress(TimeoutError):
            async with asyncio.timeout(call.timeout_s):
                while self._is_replaying and not self._monitor.leader_lost.is_set():
                    self._wanted.set()
                    await self._next_read.wait()
        if self._is_replaying:
            raise RpcError(*NO_LEADER)

    def admit_at_once(
        self, connection: Connection, headers: Mapping[bytes, bytes], needed: Access
    ) -> None:
        """Raise RpcError unless the table gives a call this access now. `admit` may know better."""
        connection.credential_key = self._require(_credential_of(connection, headers), needed)

    async def check_request(
        self, exchange: Exchange, method: Method, credential: Credential | None, request: Message
    ) -> None:
        """Check what only the request shows: a login, or whether a transaction can write."""
        if credential is not None:
            is_read = _is_txn(method) and not can_write(request)
            self._require(credential, Access.READ if is_read else method.access)
        elif self.is_required and method is self.method:
            key = login_key(login_of(request.name, request.password))
            await self._verify(exchange.connection, Credential((key,), AUTH_FAILED))

    async def admit_scrape(self, exchange: Exchange) -> None:
        """Raise RpcError unless a request has a credential, or any certificate of the CA."""
        if exchange.connection.certificate is not None:
            return
        try:
            credential = _credential_of(exchange.connection, exchange.headers)
        except RpcError:
            raise RpcError(*SCRAPE_REFUSED) from None
        await self._verify(exchange.connection, credential)

    def knows(self, exchange: Exchange) -> bool:
        """Return whether a request has a credential that is in the table right now."""
        try:
            return self._find(_credential_of(exchange.connection, exchange.headers)) is not None
        except RpcError:
            return False

    def is_trusted(self, connection: Connection | None) -> bool:
        """Return whether a connection has shown a credential that still holds, or needs none."""
        key = connection.credential_key if connection else None
        return not self.is_required or key in self._access

    async def fail_when_revoked(self, credential: Credential, needed: Access) -> NoReturn:
        """Raise RpcError once the table no longer gives a credential this access."""
        while True:
            self._require(credential, needed)
            await self._next_read.wait()

    async def _authenticate(self, call: Call, request: Message) -> Message:
        """Return the token for a login that `check_request` has accepted."""
        if not self.is_required:
            raise RpcError(*NOT_ENABLED)
        token = base64.b64encode(login_of(request.name, request.password)).decode()
        response = pb.AuthenticateResponse(token=token)
        response.header.raft_term = self._monitor.term
        return response

    async def _verify(self, connection: Connection, credential: Credential) -> None:
        """Raise RpcError unless a credential is in the table."""
        failures, limit = connection.failed_logins, self._limits.failed_logins_per_s
        if self._find(credential) is None:
            if failures.count >= limit:  # never for a valid one: a proxy may share the connection
                raise RpcError(*TOO_MANY_REQUESTS)
            self._wanted.set()  # it may have been added a moment ago
            await self._next_read.wait()
        if (key := self._find(credential)) is None:
            if not self._is_current:
                raise RpcError(*TIMED_OUT)
            raise RpcError(*(TOO_MANY_REQUESTS if failures.add() > limit else credential.refusal))
        connection.credential_key = key

    def _find(self, credential: Credential) -> str | None:
        for key in credential.keys:
            if key in self._access:
                return key
        return None

    def _require(self, credential: Credential, needed: Access) -> str:
        """Return the key of the row that gives a credential this access; RpcError if none does."""
        if (key := self._find(credential)) is None:
            raise RpcError(*credential.refusal)
        if self._access[key] < needed:
            raise RpcError(*PERMISSION_DENIED)
        return key


def _credential_of(connection: Connection, headers: Mapping[bytes, bytes]) -> Credential:
    """Return a call's token or, like etcd, else its connection's certificate."""
    if token := metadata_of(headers, b"token") or metadata_of(headers, b"authorization"):
        try:
            login = base64.b64decode(token.removeprefix(b"Bearer "), validate=True)
        except binascii.Error:
            login = b""
        return Credential((login_key(login),), INVALID_TOKEN)
    if connection.certificate:
        return _certified(connection.certificate, connection.common_name)
    raise RpcError(*USER_EMPTY)


@lru_cache(maxsize=64)
def _certified(certificate: bytes, common_name: str) -> Credential:
    by_name = (name_prefix(common_name),) if common_name else ()
    return Credential((certificate_key(certificate), *by_name, ANY_CERTIFICATE), PERMISSION_DENIED)


def _is_txn(method: Method) -> bool:
    return method.request_type is pb.TxnRequest


def can_write(txn: Message) -> bool:
    """Return whether either branch of a transaction has anything but reads, at any depth."""
    for operations in (txn.success, txn.failure):
        for operation in operations:
            kind = operation.WhichOneof(ONEOF)
            if kind != "request_range" and (
                kind != "request_txn" or can_write(operation.request_txn)
            ):
                return True
    return False
