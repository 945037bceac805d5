"""The changes and queries of the table of users, and their answers (docs/internals/protocol.md).

Each request is an array that begins with its type. None of these types is one of the store's.
"""

from typing import Annotated

import msgspec

from zraft.errors import DecodeError
from zraft.machine.base import CommandError
from zraft.machine.rights import refusals
from zraft.machine.rights.ranges import KeyRange, Right
from zraft.protocol.client import Natural

ROOT = "root"
"""The role of admins, which need not be added, and the user that `EnableAuth` needs."""
SECRET_BYTES = 32

_Hash = Annotated[bytes, msgspec.Meta(max_length=128)]


class _Record(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Extra fields are refused: whether deep ones can be skipped depends on a node's stack."""


class AddUser(_Record, frozen=True, tag=64):
    """Add a user without roles. An empty hash means that it has no password."""

    name: str
    password_hash: _Hash = b""


class DeleteUser(_Record, frozen=True, tag=65):
    """Delete a user. Its keys and tokens never work again, even if the name returns."""

    name: str


class SetPassword(_Record, frozen=True, tag=66):
    """Replace a user's password, which ends its tokens."""

    name: str
    password_hash: _Hash


class GrantRole(_Record, frozen=True, tag=67):
    """Give a user a role."""

    name: str
    role: str


class RevokeRole(_Record, frozen=True, tag=68):
    """Take a role from a user."""

    name: str
    role: str


class AddRole(_Record, frozen=True, tag=69):
    """Add a role without rights."""

    role: str


class DeleteRole(_Record, frozen=True, tag=70):
    """Delete a role, and take it from its users."""

    role: str


class GrantRights(_Record, frozen=True, tag=71):
    """Give a role rights. Each replaces the one that it had on the very same range."""

    role: str
    rights: tuple[Right, ...]


class RevokeRights(_Record, frozen=True, tag=72):
    """Take the rights on these very ranges from a role, which must have them all."""

    role: str
    ranges: tuple[KeyRange, ...]


class EnableAuth(_Record, frozen=True, tag=73):
    """Refuse anonymous calls. Gateways sign tokens with the secret, unless there is one already."""

    secret: Annotated[bytes, msgspec.Meta(min_length=SECRET_BYTES, max_length=SECRET_BYTES)]


class DisableAuth(_Record, frozen=True, tag=74):
    """Let anonymous calls do everything again, and forget the secret."""


class GetAuth(_Record, frozen=True, tag=80):
    """Query the `AuthState`."""


class GetUser(_Record, frozen=True, tag=81):
    """Query a `UserInfo`, by name or by either id. With neither, a limited user gets its own."""

    name: str = ""
    id: Natural = 0


class GetRole(_Record, frozen=True, tag=82):
    """Query a `Role`."""

    role: str


class ListUsers(_Record, frozen=True, tag=83):
    """Query each `User`, without its hash, in the order of names."""


class ListRoles(_Record, frozen=True, tag=84):
    """Query each `Role`, in the order of names."""


UserChange = AddUser | DeleteUser | SetPassword | GrantRole | RevokeRole
RoleChange = AddRole | DeleteRole | GrantRights | RevokeRights
Change = UserChange | RoleChange | EnableAuth | DisableAuth
Query = GetAuth | GetUser | GetRole | ListUsers | ListRoles


class User(_Record, frozen=True):
    """A user, and its roles in order. A request names it by either id; no id is used twice.

    `password_id` is for callers that have shown the password, and ends with it; 0 without one.
    """

    name: str
    id: Natural
    password_id: Natural = 0
    password_hash: bytes = b""
    roles: tuple[str, ...] = ()


class Role(_Record, frozen=True):
    """A role, and its rights in the order of keys."""

    name: str
    rights: tuple[Right, ...] = ()


class UserInfo(_Record, frozen=True):
    """A user, and the rights of all its roles at a version of the table."""

    user: User
    rights: list[Right]
    version: Natural


class AuthState(_Record, frozen=True):
    """The table in brief. `version` counts its changes. Only admins get the secret."""

    version: Natural
    is_enabled: bool
    secret: bytes
    users: Natural
    roles: Natural


_UNDECODABLE = msgspec.MsgspecError, RecursionError, UnicodeDecodeError


def decode_change(body: bytes) -> Change:
    """Decode the body of a USERS entry; CommandError."""
    try:
        return msgspec.msgpack.decode(body, type=Change)
    except _UNDECODABLE:
        raise CommandError(refusals.MALFORMED) from None


def decode_query(body: bytes) -> Query:
    """Decode a query of the table; CommandError."""
    try:
        return msgspec.msgpack.decode(body, type=Query)
    except _UNDECODABLE:
        raise CommandError(refusals.MALFORMED) from None


def decode_answer[T](body: bytes, kind: type[T]) -> T:
    """Decode the answer to a query, or a chunk of a snapshot; DecodeError."""
    try:
        return msgspec.msgpack.decode(body, type=kind)
    except _UNDECODABLE as error:
        raise DecodeError("a record of users is malformed", why=str(error)) from None
