"""The replicated table of users and roles. Only USERS entries change it.

    snapshot   [format, version, last id, secret], then chunks of [[user, …], [role, …]]

Its hash is a sum over the records, so a change pays only for those that it touches. A table that
was never changed has the hash 0 and no chunks.
"""

from collections.abc import Iterable, Iterator
from zlib import crc32

from msgspec.structs import replace

from zraft.errors import VersionError
from zraft.machine.base import CommandError
from zraft.machine.hashing import MASK, MULTIPLIER
from zraft.machine.rights import messages, refusals
from zraft.machine.rights.messages import ROOT, Role, User, decode_answer
from zraft.machine.rights.ranges import ADMIN, Right, Rights, interval
from zraft.protocol.client import ANONYMOUS
from zraft.protocol.entries import pack

FORMAT = 1
MAX_USERS = MAX_ROLES = 10_000
MAX_RIGHTS = 20_000  # of all roles; merging those of one must not cost a heartbeat
MAX_BYTES = 3 << 20  # of all records, so that each answer fits into a frame
MAX_ROLES_OF_USER = 128  # a check may look at each
MAX_NAME_BYTES = 256
CHUNK_RECORDS = 500


class UserTable:
    """Users, roles, and whether authentication is enabled. Records are replaced, never changed."""

    def __init__(self) -> None:
        self.users: dict[str, User] = {}
        self.roles: dict[str, Role] = {}
        self.by_id: dict[int, User] = {}
        """The users by both of their ids."""
        self.version = 0
        """The number of changes so far."""
        self._last_id = ANONYMOUS
        self._secret = b""
        self._sum = self._size_bytes = self._right_count = 0
        self._merged: dict[tuple[str, ...], Rights] = {}  # by roles; only `_merge` fills it

    @property
    def is_enabled(self) -> bool:
        """Whether anonymous calls are refused."""
        return bool(self._secret)

    @property
    def digest(self) -> int:
        """The table's hash."""
        return self.version and (crc32(self._head()) + self._sum) * MULTIPLIER & MASK

    def rights_of(self, user_id: int) -> Rights | None:
        """Return the rights of a request's user: the same object only while they stay the same."""
        user = self.by_id.get(user_id)
        if user is None:
            is_unchecked = not user_id or (user_id == ANONYMOUS and not self._secret)
            return ADMIN if is_unchecked else None
        return self._merged.get(user.roles) or self._merge(user.roles)

    def _merge(self, roles: tuple[str, ...]) -> Rights:
        if ROOT in roles:
            rights = ADMIN
        elif len(roles) == 1:
            rights = Rights(self.roles[roles[0]].rights)
        else:
            rights = Rights((), [self._merged.get((one,)) or self._merge((one,)) for one in roles])
        self._merged[roles] = rights
        return rights

    def _granted(self, user: User) -> list[Right]:
        roles = filter(None, map(self.roles.get, user.roles))  # root may have no record
        return [right for role in roles for right in role.rights]

    def _user(self, name: str) -> User:
        _require(name in self.users, refusals.USER_NOT_FOUND)
        return self.users[name]

    def _role(self, name: str) -> Role:
        _require(name in self.roles, refusals.ROLE_NOT_FOUND)
        return self.roles[name]

    # Changes

    def change(self, change: messages.Change) -> None:
        """Make a change, or raise CommandError and change nothing."""
        _require(not (self.is_enabled and change in _ENDS_ROOT), refusals.LOCKS_OUT)
        if isinstance(change, messages.UserChange):
            self._change_user(change)
        elif isinstance(change, messages.RoleChange):
            self._change_role(change)
        elif isinstance(change, messages.EnableAuth):
            _require(ROOT in self.users, refusals.NO_ROOT_USER)
            _require(ROOT in self.users[ROOT].roles, refusals.NO_ROOT_ROLE)
            self._secret = self._secret or change.secret
        else:
            self._secret = b""
        self.version += 1

    def limit_reached(self, change: messages.Change) -> str:
        """Return which limit has refused a change with `FULL`. This text is not replicated."""
        if isinstance(change, messages.AddUser) and len(self.users) >= MAX_USERS:
            return f"there are {MAX_USERS:,} users already"
        if isinstance(change, messages.AddRole) and len(self.roles) >= MAX_ROLES:
            return f"there are {MAX_ROLES:,} roles already"
        if isinstance(change, messages.RevokeRights):
            return f"the request names more than {MAX_RIGHTS:,} rights"
        if isinstance(change, messages.GrantRights):
            held = self.roles[change.role].rights if change.role in self.roles else ()
            ranges = {interval(right.start, right.end) for right in (*held, *change.rights)}
            count = self._right_count - len(held) + len(ranges)
            if max(count, len(change.rights)) > MAX_RIGHTS:
                return f"all roles together would have more than {MAX_RIGHTS:,} rights"
        return f"users, roles and rights would take more than {MAX_BYTES >> 20} MiB"

    def _change_user(self, change: messages.UserChange) -> None:
        next_id = self._last_id + 1
        if isinstance(change, messages.AddUser):
            _check_name(change.name, refusals.USER_EMPTY)
            _require(change.name not in self.users, refusals.USER_EXISTS)
            _require(len(self.users) < MAX_USERS, refusals.FULL)
            password_id = next_id + 1 if change.password_hash else 0
            self._swap_user(None, User(change.name, next_id, password_id, change.password_hash))
            return
        user = self._user(change.name)
        match change:
            case messages.DeleteUser():
                self._swap_user(user, None)
            case messages.SetPassword(_, hashed):
                password_id = next_id if hashed else 0
                self._swap_user(user, replace(user, password_id=password_id, password_hash=hashed))
            case messages.GrantRole(_, role):
                _require(role == ROOT or role in self.roles, refusals.ROLE_NOT_FOUND)
                roles = tuple(sorted({*user.roles, role}))
                _require(len(roles) <= MAX_ROLES_OF_USER, refusals.MANY_ROLES)
                self._swap_user(user, replace(user, roles=roles))
            case messages.RevokeRole(_, role):
                _require(role in user.roles, refusals.ROLE_NOT_GRANTED)
                self._swap_user(user, _without(user, role))

    def _change_role(self, change: messages.RoleChange) -> None:
        if isinstance(change, messages.AddRole):
            _check_name(change.role, refusals.ROLE_EMPTY)
            _require(change.role not in self.roles, refusals.ROLE_EXISTS)
            _require(len(self.roles) < MAX_ROLES, refusals.FULL)
            self._swap_role(None, Role(change.role))
            return
        role = self._role(change.role)
        match change:
            case messages.DeleteRole():
                self._swap_role(role, None)
                for user in [user for user in self.users.values() if role.name in user.roles]:
                    self._swap_user(user, _without(user, role.name))
            case messages.GrantRights(_, granted):
                _require(len(granted) <= MAX_RIGHTS, refusals.FULL)
                rights = {interval(one.start, one.end): one for one in (*role.rights, *granted)}
                _require(all(start < end for start, end in rights), refusals.EMPTY_RANGE)
                self._swap_role(role, Role(role.name, tuple(rights[at] for at in sorted(rights))))
            case messages.RevokeRights(_, ranges):
                _require(len(ranges) <= MAX_RIGHTS, refusals.FULL)
                revoked = {interval(*one) for one in ranges}
                left = [one for one in role.rights if interval(one.start, one.end) not in revoked]
                _require(len(left) + len(revoked) == len(role.rights), refusals.RIGHT_NOT_GRANTED)
                self._swap_role(role, Role(role.name, tuple(left)))

    def _swap_user(self, old: User | None, new: User | None) -> None:
        self._account(old, new)
        if old is not None:
            del self.users[old.name], self.by_id[old.id]
            self.by_id.pop(old.password_id, None)
            if len(old.roles) > 1:
                self._merged.pop(old.roles, None)  # it may have been the last with these
        if new is not None:
            self.users[new.name] = self.by_id[new.id] = self.by_id[new.password_id or new.id] = new
            self._last_id = max(self._last_id, new.id, new.password_id)

    def _swap_role(self, old: Role | None, new: Role | None) -> None:
        count = self._right_count + len(new.rights if new else ()) - len(old.rights if old else ())
        _require(count <= MAX_RIGHTS, refusals.FULL)
        self._account(old, new)
        self._right_count = count
        if old is not None:
            del self.roles[old.name]
            self._forget_merged(old.name)
        if new is not None:
            self.roles[new.name] = new

    def _forget_merged(self, role: str) -> None:
        for roles in [roles for roles in self._merged if role in roles]:
            del self._merged[roles]

    def _account(self, old: User | Role | None, new: User | Role | None) -> None:
        """Update size and hash for a record that is replaced; CommandError if it does not fit."""
        before, after = pack(old) if old else b"", pack(new) if new else b""
        size_bytes = self._size_bytes + len(after) - len(before)
        _require(size_bytes <= MAX_BYTES, refusals.FULL)
        self._size_bytes = size_bytes
        self._sum += crc32(after) - crc32(before)

    # Queries

    def answer(self, query: messages.Query) -> object:
        """Answer an admin's query; CommandError."""
        match query:
            case messages.GetAuth():
                return self._state(self._secret)
            case messages.GetUser(name, user_id):
                return self._info(self.by_id.get(user_id) or self._user(name))
            case messages.GetRole(role):
                return self._role(role)
            case messages.ListUsers():
                return [replace(self.users[name], password_hash=b"") for name in sorted(self.users)]
            case messages.ListRoles():
                return [self.roles[name] for name in sorted(self.roles)]

    def answer_limited(self, query: messages.Query, user: User) -> object:
        """Answer the query of another user, which may ask about itself; CommandError."""
        match query:
            case messages.GetAuth():
                return self._state(b"")
            case messages.GetUser(user.name) | messages.GetUser("", 0 | user.id | user.password_id):
                return self._info(replace(user, password_hash=b""))
            case messages.GetRole(role) if role in user.roles:
                return self._role(role)
            case _:
                raise CommandError(refusals.NO_ADMIN)

    def _state(self, secret: bytes) -> messages.AuthState:
        counts = len(self.users), len(self.roles)
        return messages.AuthState(self.version, self.is_enabled, secret, *counts)

    def _info(self, user: User) -> messages.UserInfo:
        return messages.UserInfo(user, self._granted(user), self.version)

    # Snapshots

    def _head(self) -> bytes:
        return pack((FORMAT, self.version, self._last_id, self._secret))

    def freeze(self) -> Iterator[bytes]:
        """Return the current table in chunks; later changes do not affect them."""
        if not self.version:
            return iter(())
        return _chunks(self._head(), [*self.users.values()], [*self.roles.values()])

    @classmethod
    def thaw(cls, chunks: Iterable[bytes]) -> UserTable:
        """Return the table from a snapshot; DecodeError, VersionError."""
        table, parts = cls(), iter(chunks)
        if (head := next(parts, None)) is None:
            return table
        fields = decode_answer(head, tuple[int, int, int, bytes])
        number, table.version, table._last_id, table._secret = fields
        if number > FORMAT:
            raise VersionError(
                f"a snapshot whose users have format {number}",
                why=f"this zraft reads formats up to {FORMAT}",
            )
        for chunk in parts:
            users, roles = decode_answer(chunk, tuple[list[User], list[Role]])
            for user in users:
                table._swap_user(None, user)
            for role in roles:
                table._swap_role(None, role)
        return table


_ENDS_ROOT = messages.DeleteUser(ROOT), messages.RevokeRole(ROOT, ROOT), messages.DeleteRole(ROOT)


def _require(condition: bool, refusal: str) -> None:
    if not condition:
        raise CommandError(refusal)


def _check_name(name: str, if_empty: str) -> None:
    _require(name != "", if_empty)
    _require(len(name.encode()) <= MAX_NAME_BYTES, refusals.LONG_NAME)


def _without(user: User, role: str) -> User:
    return replace(user, roles=tuple(one for one in user.roles if one != role))


def _chunks(head: bytes, users: list[User], roles: list[Role]) -> Iterator[bytes]:
    yield head
    for at in range(0, max(len(users), len(roles)), CHUNK_RECORDS):
        yield pack((users[at : at + CHUNK_RECORDS], roles[at : at + CHUNK_RECORDS]))
