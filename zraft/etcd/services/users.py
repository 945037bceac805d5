"""The Auth service, except Authenticate: users, roles and their rights. The node checks callers."""

import asyncio
import base64
import secrets
from collections.abc import Callable
from contextlib import suppress

from zraft.etcd.passwords import hash_password, is_hash
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import Code, RpcError
from zraft.etcd.rpc.keys import range_end
from zraft.etcd.rpc.messages import Message, PermissionType, pb
from zraft.etcd.store.backend import LINEARIZABLE, Backend
from zraft.machine.levels import WITH_USERS
from zraft.machine.rights import messages
from zraft.machine.rights.messages import AuthState, Role, User, UserInfo
from zraft.machine.rights.ranges import Mode, Right

NO_PERMISSION = Code.INVALID_ARGUMENT, "etcdserver: permission not given"
NO_HASH = Code.INVALID_ARGUMENT, "zraft: hashedPassword must be a hash of bcrypt, in base64"


def _grant(request: Message) -> messages.GrantRights:
    permission = request.perm
    if not request.HasField("perm") or permission.permType not in {*PermissionType}:
        raise RpcError(*NO_PERMISSION)
    mode = Mode[PermissionType(permission.permType).name]
    return messages.GrantRights(request.name, (Right(permission.key, range_end(permission), mode),))


_CHANGES: dict[Message, Callable[[Message], messages.Change]] = {
    pb.AuthUserDeleteRequest: lambda one: messages.DeleteUser(one.name),
    pb.AuthUserGrantRoleRequest: lambda one: messages.GrantRole(one.user, one.role),
    pb.AuthUserRevokeRoleRequest: lambda one: messages.RevokeRole(one.name, one.role),
    pb.AuthRoleAddRequest: lambda one: messages.AddRole(one.name),
    pb.AuthRoleDeleteRequest: lambda one: messages.DeleteRole(one.role),
    pb.AuthRoleGrantPermissionRequest: _grant,
    pb.AuthRoleRevokePermissionRequest: lambda one: messages.RevokeRights(
        one.role, ((one.key, range_end(one)),)
    ),
}


class AuthService:
    """Changes and queries of the table of users."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._hashing = asyncio.Lock()

    async def change(self, call: Call, request: Message) -> Message:
        """Make a change that involves no password."""
        return await self._change(call, _CHANGES[type(request)](request))

    async def switch(self, call: Call, request: Message) -> Message:
        """Enable or disable authentication."""
        change: messages.Change = messages.DisableAuth()
        if isinstance(request, pb.AuthEnableRequest):
            change = messages.EnableAuth(secrets.token_bytes(messages.SECRET_BYTES))
        response = await self._change(call, change)
        with suppress(RpcError):  # it was applied, so it must not look refused
            await self._backend.users.catch_up(call)
        return response

    async def add_user(self, call: Call, request: Message) -> Message:
        """Add a user. An empty password is one too, unless the options say that it has none."""
        hashed = b"" if request.options.no_password else await self._hash(request)
        return await self._change(call, messages.AddUser(request.name, hashed))

    async def change_password(self, call: Call, request: Message) -> Message:
        """Replace a user's password, which ends its tokens. An empty one leaves it without any.

        That is usually an unset variable in a script, which must not open the account to everyone.
        """
        is_empty = not request.hashedPassword and not request.password.strip("\0")
        hashed = b"" if is_empty else await self._hash(request)
        return await self._change(call, messages.SetPassword(request.name, hashed))

    async def status(self, call: Call, _request: Message) -> Message:
        """Say whether authentication is enabled."""
        state = await self._ask(call, messages.GetAuth(), AuthState)
        revision = state.version + 1
        return self._stamp(pb.AuthStatusResponse(enabled=state.is_enabled, authRevision=revision))

    async def get_user(self, call: Call, request: Message) -> Message:
        """List a user's roles."""
        info = await self._ask(call, messages.GetUser(request.name), UserInfo)
        return self._stamp(pb.AuthUserGetResponse(roles=info.user.roles))

    async def get_role(self, call: Call, request: Message) -> Message:
        """List a role's rights."""
        role = await self._ask(call, messages.GetRole(request.role), Role)
        response = pb.AuthRoleGetResponse()
        for start, end, mode in role.rights:
            bounds = {"key": start or b"\0", "range_end": b"\0" if end == b"" else end}
            response.perm.add(permType=mode.name, **bounds)
        return self._stamp(response)

    async def list_users(self, call: Call, _request: Message) -> Message:
        """List the names of all users."""
        users = await self._ask(call, messages.ListUsers(), list[User])
        return self._stamp(pb.AuthUserListResponse(users=[user.name for user in users]))

    async def list_roles(self, call: Call, _request: Message) -> Message:
        """List the names of all roles."""
        roles = await self._ask(call, messages.ListRoles(), list[Role])
        return self._stamp(pb.AuthRoleListResponse(roles=[role.name for role in roles]))

    async def _hash(self, request: Message) -> bytes:
        if request.hashedPassword:
            with suppress(ValueError):
                if is_hash(hashed := base64.b64decode(request.hashedPassword, validate=True)):
                    return hashed
            raise RpcError(*NO_HASH)
        async with self._hashing:
            return await asyncio.to_thread(hash_password, request.password.encode())

    async def _change(self, call: Call, change: messages.Change) -> Message:
        await self._backend.require_level(call, WITH_USERS)
        await self._backend.change_users(call, change)
        return self._stamp(pb.AuthEnableResponse())  # each change is answered by a header alone

    async def _ask[T](self, call: Call, query: messages.Query, kind: type[T]) -> T:
        await self._backend.require_level(call, WITH_USERS)
        users = self._backend.users
        return await users.ask(query, kind, LINEARIZABLE, user=call.user, timeout_s=call.timeout_s)

    def _stamp(self, response: Message) -> Message:
        return self._backend.stamp(response, max(1, self._backend.revision))
