"""Who may call what: credentials and roles.

The gateway has its host's key, so the node believes whom it names. A caller is one of three:

    a row of the key table   its role covers all keys, and is enforced here. Its token is its login
    a user                   while authentication is enabled. Nodes check each of its requests
    anonymous                where no credential is required: the owner or root, or anyone with
                             `etcd.insecure`. Nodes refuse it once authentication is enabled
"""

import asyncio
import base64
import binascii
import os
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
from zraft.core.records import new_record
from zraft.etcd.access.logins import TOKEN, Logins
from zraft.etcd.access.long_calls import LongCalls
from zraft.etcd.http.connection import Connection, Exchange
from zraft.etcd.methods import AUTH_SERVICE, Access, Method
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import (
    INVALID_TOKEN,
    NO_LEADER,
    PERMISSION_DENIED,
    TIMED_OUT,
    TOO_MANY_REQUESTS,
    USER_EMPTY,
    Code,
    RpcError,
    Status,
)
from zraft.etcd.rpc.limits import Limits
from zraft.etcd.rpc.messages import ONEOF, Message, pb
from zraft.etcd.store.monitor import NodeMonitor
from zraft.etcd.store.users import RETRY_S, Users, is_outdated
from zraft.etcd.wire.grpc import metadata_of
from zraft.machine.rights import words
from zraft.machine.rights.messages import ROOT
from zraft.protocol.client import ANONYMOUS
from zraft.protocol.node import GetKnown, KnownReply
from zraft.system.peers import PeerProcesses
from zraft.text import printable
from zraft.topology.keys import Role

REFRESH_S = 1.0
MIN_REFRESH_S = 0.05  # between two reads of the key table, however many logins fail
ANY_CERTIFICATE = "any certificate"  # stands where a row's key would

NOT_ENABLED = Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled"
AUTH_FAILED = (
    Code.INVALID_ARGUMENT,
    "etcdserver: authentication failed, invalid user ID or password",
)
SCRAPE_REFUSED = Code.UNAUTHENTICATED, "zraft: /metrics needs a certificate of the CA, or a token"
NOT_THE_OWNER = (
    Code.PERMISSION_DENIED,
    (
        "zraft: without authentication, this port serves only the cluster's owner and root:"
        " enable authentication, or start the cluster with --etcd-insecure"
    ),
)

_MISSING = {
    NOT_THE_OWNER: "the uid of the cluster's owner",
    AUTH_FAILED: "the right name and password",
    USER_EMPTY: "credentials",
    INVALID_TOKEN: "a valid token",
    PERMISSION_DENIED: "a known certificate",
}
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
    token: bytes = b""
    """If it has the form of a user's."""
    common_name: str | None = None
    """If it is a certificate."""


class Caller(NamedTuple):
    """Whom a credential proves."""

    key: str | int | None
    """That of its row, or its id as a user."""
    access: Access
    user: int = 0


_WRITE, _ADMIN = Access.WRITE, Access.ADMIN  # faster than through their class
_NO_CREDENTIAL = Credential((), USER_EMPTY)
_ANYONE = Caller(None, Access.ADMIN, ANONYMOUS)
_ANY_CERTIFIED = _ANYONE._replace(key=ANY_CERTIFICATE)
_ABOUT_ONESELF = pb.AuthUserGetRequest, pb.AuthRoleGetRequest
_TOKEN_FIELDS = frozenset(
    prefix + name for prefix in (b"", b"grpc-metadata-") for name in (b"token", b"authorization")
)


class Authenticator:
    """Checks calls against copies of the node's key table and of its users."""

    def __init__(
        self,
        monitor: NodeMonitor,
        limits: Limits,
        required: bool,
        *,
        is_ipc: bool = False,
        logins: Logins | None = None,
        owner_only: bool = False,
    ) -> None:
        """Unless credentials are `required` or authentication is enabled, all may do everything.

        With `owner_only`, that holds only for this process's user and for root.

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
        self.is_required = self._is_protected = required
        self._logins = logins
        if logins is not None:
            logins.users.on_change = self._on_users
        self.long_calls = LongCalls(monitor, self._read_tables)
        self._monitor = monitor
        self._limits = limits
        self._is_ipc = is_ipc
        self._peers = PeerProcesses() if owner_only else None
        self._is_replaying = is_ipc  # over tcp, a node that starts has the table in known.json
        self._access: dict[str, Access] = {}
        self._labels: dict[str, str] = {}  # of the rows, by the same keys
        self._is_current = False  # whether the last read succeeded
        self._wanted = asyncio.Event()
        self._next_read = asyncio.Event()  # set after a read that has not begun yet

    def _on_users(self) -> None:
        assert self._logins is not None
        self._logins.forget_ended()
        self.is_required = self._is_protected or self._logins.users.state.is_enabled
        self._wanted.set()
        self.long_calls.on_change()

    async def run(self) -> NoReturn:
        """Keep the copy up to date, until cancelled. If the node is silent, the last one holds."""
        if not self.is_required:
            await self._wanted.wait()
        while True:
            self._wanted.clear()
            read, self._next_read = self._next_read, asyncio.Event()
            try:
                if (access := await self._read_table()) != self._access:
                    self._access = access
                    self.long_calls.on_change()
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
        if self._is_replaying and self._logins is not None:
            await self._logins.users.refresh()
        reply = await self._monitor.expect(GetKnown(), KnownReply)
        self._is_replaying = False
        if self._is_ipc and not reply.has_had_keys:
            return {ANY_CERTIFICATE: Access.ADMIN}
        rows = {row.key: _ACCESS[row.role] for row in reply.known.keys if row.role in _ACCESS}
        self._labels = {
            key: row.label for row in reply.known.keys for key in (row.key, row.key[:NAME_DIGITS])
        }
        by_prefix: dict[str, Access] = {}  # the rows of common names are found this way
        for key, access in rows.items():
            prefix = key[:NAME_DIGITS]
            by_prefix[prefix] = min(access, by_prefix.get(prefix, access))
        return rows | by_prefix

    async def _read_tables(self) -> None:
        """Bring both copies up to what the node has now; RpcError."""
        if self._logins is not None:
            await self._logins.users.read_table()
        if self.is_required and not self._is_replaying:  # until then, no row admits a call
            self._wanted.set()
            await self._next_read.wait()
            if not self._is_current:
                raise RpcError(*TIMED_OUT)

    async def admit(self, exchange: Exchange, method: Method, call: Call) -> Credential | None:
        """Check a call before its request is read; return its credential if it needs one."""
        if method is self.method and self.is_required and not self._has_users:
            await self._wait_for_table(call)
        if method.access is Access.PUBLIC:
            return None
        credential = _credential_of(exchange.connection, exchange.headers)
        if method.request_type is pb.StatusRequest and await self._is_status_open(credential):
            return None
        needed = Access.READ if _is_txn(method) else method.access
        if self._is_replaying and self.is_required and not credential.token:
            await self._wait_for_table(call)
        if self._logins is not None and self._is_in_doubt(credential, needed, method):
            await self._resolve_doubt(self._logins.users, call, credential, needed, method)
            if self._is_replaying and self.is_required and not credential.token:
                await self._wait_for_table(call)  # authentication has turned out to be enabled
        try:
            caller = await self._verify(exchange.connection, credential)
        except RpcError as error:
            # `etcdctl endpoint health` takes a Range that is denied for proof of a quorum.
            is_probe = error.status == PERMISSION_DENIED and method.request_type is pb.RangeRequest
            if is_probe and (await self._monitor.status()).leader is None:
                raise RpcError(*NO_LEADER) from None
            raise
        self.check_peer(exchange.connection)  # only now is it known whether authentication is on
        if caller.access < needed and not (caller.user and method.request_type in _ABOUT_ONESELF):
            raise RpcError(*PERMISSION_DENIED)
        call.user = caller.user
        return credential

    def check_peer(self, connection: Connection) -> None:
        """Raise RpcError if no credential is required, and the client runs as another user."""
        if self.is_required or self._peers is None:
            return
        if connection.is_owners is None:
            peer, local = map(connection.transport.get_extra_info, ("peername", "sockname"))
            uid = self._peers.uid_of(peer[:2], local[:2]) if peer and local else None
            connection.is_owners = uid in {0, os.geteuid()}
        if not connection.is_owners:
            raise RpcError(*NOT_THE_OWNER)

    @property
    def _has_users(self) -> bool:
        return self._logins is not None and self._logins.users.state.version > 0

    async def _is_status_open(self, credential: Credential) -> bool:
        """Return whether a call of Status is served although its credential cannot be checked yet.

        Operators need Status most without a leader, and it tells no more than /metrics.
        """
        if credential.common_name is not None and self._is_replaying and self.is_required:
            return True
        if self._logins is None:
            return False
        if credential is _NO_CREDENTIAL and self.is_required and not self._is_protected:
            status = await self._monitor.status()
            return status.leader is None and is_outdated(status)  # no caller can get a token then
        if not (credential.token or credential.common_name):
            return False
        is_trusted = credential.common_name is not None or not self._is_protected
        return is_trusted and is_outdated(await self._monitor.status())

    def _is_in_doubt(self, credential: Credential, needed: Access, method: Method) -> bool:
        """Return whether a change of the users that the copy lacks could decide about a call."""
        caller = self._find(credential)
        if caller is None:
            return bool(credential.token or credential.common_name) or not self._is_protected
        if not caller.user:
            return False
        if caller.access < needed or not _is_checked_later(caller, needed, method):
            return True
        # A stream that begins with an ended token is refused. Later, it is told to log in again.
        return self._may_be_user(caller, credential) or bool(method.streaming and self._has_users)

    async def _resolve_doubt(
        self, users: Users, call: Call, credential: Credential, needed: Access, method: Method
    ) -> None:
        """Bring the copy of the users as far as the decision about a call needs it; RpcError."""
        if await users.try_to_catch_up(call):
            return
        caller = self._find(credential)
        if caller is None and credential.keys:  # it may be a row's, which needs no leader
            await self._wait_for_table(call)
            self._wanted.set()
            await self._next_read.wait()
            caller = self._find(credential)
        if caller is None or (caller.user and caller.access < needed):
            await users.prepare_refusal(call)
        elif caller.user and not _is_checked_later(caller, needed, method):
            await users.catch_up(call)

    def _may_be_user(self, caller: Caller, credential: Credential) -> bool:
        """Return whether an anonymous caller is a user, if authentication was just enabled."""
        if caller.user != ANONYMOUS or self._logins is None:
            return False
        return bool(credential.token) or credential.common_name in self._logins.users.by_name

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
    ) -> int:
        """Return a call's user if it has this access now; else RpcError: `admit` knows better."""
        credential = _credential_of(connection, headers)
        caller = self._require(credential, needed)
        if self._may_be_user(caller, credential):
            raise RpcError(*credential.refusal)
        connection.credential_key = caller.key
        return caller.user

    def check_request(self, method: Method, credential: Credential, request: Message) -> None:
        """Check a call again once its request has come, which shows whether a Txn can write."""
        if self.is_required:
            is_read = _is_txn(method) and not can_write(request)
            is_read = is_read or method.request_type in _ABOUT_ONESELF
            self._require(credential, Access.READ if is_read else method.access)

    async def check_login(self, connection: Connection, call: Call, request: Message) -> None:
        """Raise RpcError unless a login is a row's or a user's. The latter becomes `call.user`."""
        credential = Credential((login_key(login_of(request.name, request.password)),), AUTH_FAILED)
        logins, row = self._logins, credential.keys[0]
        is_current = True
        if logins is not None and row not in self._access:
            if connection.failed_logins.count >= self._limits.failed_logins_per_s:
                raise RpcError(*TOO_MANY_REQUESTS)
            is_current = await logins.users.try_to_catch_up(call)
            call.user = await self._verify_password(logins, call, request)
        if not call.user and self.is_required:
            await self._wait_for_table(call)
        if logins is not None and not (call.user or is_current or row in self._access):
            # A client believes a failed login, and also that authentication is not enabled.
            version = logins.users.state.version
            await logins.users.prepare_refusal(call)
            if logins.users.state.version > version:
                call.user = await self._verify_password(logins, call, request)
        if not call.user:
            await self._verify(connection, credential)

    async def _verify_password(self, logins: Logins, call: Call, request: Message) -> int:
        """Return the id of a login's password; 0 if the login is no user's."""
        while self.is_required and logins.users.by_name:
            password_id = await logins.verify(call, request.name, request.password.encode())
            if not password_id:
                break
            # The hash takes a while. If the password was set again meanwhile, its id has ended.
            await logins.users.read_table()
            if password_id in logins.users.by_id:
                return password_id
        return 0

    def report_refusal(
        self, exchange: Exchange, method: Method, error: RpcError, login: Message | None = None
    ) -> None:
        """Report an error of `admit`, `check_request` or `check_login`, if it is a refusal."""
        if self._logins is None or error.status not in _MISSING:
            return
        users, missing = self._logins.users, _MISSING[error.status]
        credential = _credential_of(exchange.connection, exchange.headers)
        if login is not None:  # a name that is no user's may be a password in the wrong field
            name = printable(login.name) if login.name in users.by_name else words.UNKNOWN
        elif error.status == NOT_THE_OWNER or (caller := self._find(credential)) is None:
            name = words.NO_ONE if credential is _NO_CREDENTIAL else words.UNKNOWN
        elif caller.user:
            name, missing = words.user_name(users.by_id, caller.user), words.ROOT_ROLE
        else:
            name = f"(key {printable(self._labels.get(str(caller.key), ''))})"
            missing = "the role admin" if method.access is Access.ADMIN else "the role client"
        users.on_refusal(name, method.name.rpartition("/")[2], missing)

    async def admit_scrape(self, exchange: Exchange) -> None:
        """Raise RpcError unless a request has a credential, or any certificate of the CA."""
        if exchange.connection.certificate is not None:
            return
        credential = _credential_of(exchange.connection, exchange.headers)
        if credential is _NO_CREDENTIAL:
            raise RpcError(*SCRAPE_REFUSED)
        await self._verify(exchange.connection, credential)

    def knows(self, exchange: Exchange) -> bool:
        """Return whether a request has a credential that holds right now."""
        return self._find(_credential_of(exchange.connection, exchange.headers)) is not None

    def is_trusted(self, connection: Connection | None) -> bool:
        """Return whether a connection has shown a credential that still holds, or needs none."""
        key = connection.credential_key if connection else None
        is_user = self._logins is not None and key in self._logins.users.by_id
        return not self.is_required or is_user or key in self._access

    async def fail_when_revoked(
        self, connection: Connection, call: Call, credential: Credential, needed: Access
    ) -> NoReturn:
        """Raise RpcError once a long call lacks this access, and tell it of its changing rights."""
        while True:
            changed, generation = self.long_calls.changed, self.long_calls.generation
            self.check_peer(connection)
            call.user = self._require(credential, needed).user
            if self._logins is not None:
                try:
                    rights = await self._logins.users.rights_of(call.user)
                except RpcError as error:
                    if error.code not in {Code.UNAVAILABLE, Code.RESOURCE_EXHAUSTED}:
                        raise
                    await asyncio.sleep(RETRY_S)  # the call gets no new data meanwhile
                    continue
                if call.on_rights is not None:
                    call.on_rights(rights)
            self.long_calls.note_checked(call, generation)
            await changed.wait()

    async def _authenticate(self, call: Call, request: Message) -> Message:
        """Return the token for a login that `check_login` has accepted."""
        if self.is_required and not call.user:
            token = base64.b64encode(login_of(request.name, request.password))
        elif self._logins is not None and self._logins.users.state.is_enabled:
            token = self._logins.token_for(call.user)
        else:
            raise RpcError(*NOT_ENABLED)
        response = pb.AuthenticateResponse(token=token.decode())
        response.header.raft_term = self._monitor.term
        return response

    async def _verify(self, connection: Connection, credential: Credential) -> Caller:
        """Return whom a credential proves; RpcError if no one."""
        failures, limit = connection.failed_logins, self._limits.failed_logins_per_s
        if (caller := self._find(credential)) is None:
            if not credential.keys:  # it cannot be a row's, and a MAC cannot be guessed
                raise RpcError(*credential.refusal)
            if failures.count >= limit:  # never for a valid one: a proxy may share the connection
                raise RpcError(*TOO_MANY_REQUESTS)
            self._wanted.set()  # it may have been added a moment ago
            await self._next_read.wait()
            caller = self._find(credential)
        if caller is None:
            if not self._is_current:
                raise RpcError(*TIMED_OUT)
            raise RpcError(*(TOO_MANY_REQUESTS if failures.add() > limit else credential.refusal))
        connection.credential_key = caller.key
        return caller

    def _find(self, credential: Credential) -> Caller | None:
        if not self.is_required:
            return _ANYONE
        for key in credential.keys:
            if key in self._access:
                return new_record(Caller, (key, self._access[key], 0))
        logins, name = self._logins, credential.common_name
        if logins is None or not logins.users.state.is_enabled:
            return _ANY_CERTIFIED if name is not None and ANY_CERTIFICATE in self._access else None
        if credential.token:
            user = logins.users.by_id.get(logins.holder(credential.token))
        else:
            user = logins.users.by_name.get(name or "")
        if user is None:
            return None
        user_id = user.password_id if credential.token else user.id
        return new_record(Caller, (user_id, _ADMIN if ROOT in user.roles else _WRITE, user_id))

    def _require(self, credential: Credential, needed: Access) -> Caller:
        """Return whom a credential proves; RpcError unless it has this access."""
        if (caller := self._find(credential)) is None:
            raise RpcError(*credential.refusal)
        if caller.access < needed:
            raise RpcError(*PERMISSION_DENIED)
        return caller


def has_token(headers: Mapping[bytes, bytes]) -> bool:
    """Return whether a call has metadata for a token."""
    return not _TOKEN_FIELDS.isdisjoint(headers)


def _credential_of(connection: Connection, headers: Mapping[bytes, bytes]) -> Credential:
    """Return a call's token or, like etcd, else its connection's certificate."""
    if token := metadata_of(headers, b"token") or metadata_of(headers, b"authorization"):
        token = token.removeprefix(b"Bearer ")
        if TOKEN.fullmatch(token):
            return new_record(Credential, ((), INVALID_TOKEN, token, None))
        try:
            login = base64.b64decode(token, validate=True)
        except binascii.Error:
            return Credential((), INVALID_TOKEN)  # such as one of the etcd that was here before
        return Credential((login_key(login),), INVALID_TOKEN)
    if connection.certificate:
        return _certified(connection.certificate, connection.common_name)
    return _NO_CREDENTIAL


@lru_cache(maxsize=1024)
def _certified(certificate: bytes, common_name: str) -> Credential:
    by_name = (name_prefix(common_name),) if common_name else ()
    return Credential((certificate_key(certificate), *by_name), PERMISSION_DENIED, b"", common_name)


def _is_checked_later(caller: Caller, needed: Access, method: Method) -> bool:
    """Return whether a call that is admitted by an old copy of the users is still refused."""
    if caller.user == ANONYMOUS and method.request_type is pb.SnapshotRequest:
        return True  # its first read names the caller, and works without a quorum too
    return needed < Access.ADMIN or method.name.startswith(AUTH_SERVICE)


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
