"""Users and roles as etcd stores them: the messages of authpb."""

from typing import NamedTuple

from zraft.errors import DecodeError
from zraft.storage.etcd_snapshots.records import (
    bytes_field,
    decode_fields,
    number_field,
    repeated_field,
)

MODES = ("READ", "WRITE", "READWRITE")

_NAME, _PASSWORD, _ROLES, _OPTIONS = range(1, 5)  # the fields of User
_NO_PASSWORD = 1  # of its options
_PERMISSIONS = 2  # of Role, which has _NAME too
_MODE, _KEY, _RANGE_END = range(1, 4)  # of Permission


class EtcdUser(NamedTuple):
    """A user. Without a password, its hash is empty."""

    name: str
    password_hash: bytes
    roles: tuple[str, ...]


class Permission(NamedTuple):
    """One of `MODES` on a range. As in zraft's store, the end None is one key, and b"" no end."""

    start: bytes
    end: bytes | None
    mode: str


class EtcdRole(NamedTuple):
    """A role. etcd bisects its permissions, so they must be in the order of their keys."""

    name: str
    permissions: list[Permission]


def encode_user(user: EtcdUser) -> bytes:
    """Return a value of the bucket of users."""
    fields = [bytes_field(_NAME, user.name.encode()), bytes_field(_PASSWORD, user.password_hash)]
    fields += [bytes_field(_ROLES, role.encode()) for role in user.roles]
    options = bytes([_NO_PASSWORD << 3, not user.password_hash])  # early 3.4 needs them present
    return b"".join([*fields, bytes_field(_OPTIONS, options)])


def encode_role(role: EtcdRole) -> bytes:
    """Return a value of the bucket of roles."""
    fields = [bytes_field(_NAME, role.name.encode())]
    for start, end, mode in role.permissions:
        permission = number_field(_MODE, MODES.index(mode)) + bytes_field(_KEY, start or b"\0")
        permission += bytes_field(_RANGE_END, b"" if end is None else end or b"\0")
        fields.append(bytes_field(_PERMISSIONS, permission))
    return b"".join(fields)


def decode_user(record: bytes) -> EtcdUser:
    """Decode a value of the bucket of users; DecodeError."""
    options, _ = decode_fields(_field(record, _OPTIONS))
    hashed = b"" if options.get(_NO_PASSWORD) else _field(record, _PASSWORD)
    roles = map(_text, repeated_field(record, _ROLES))
    return EtcdUser(_text(_field(record, _NAME)), hashed, tuple(roles))


def decode_role(record: bytes) -> EtcdRole:
    """Decode a value of the bucket of roles; DecodeError."""
    role = EtcdRole(_text(_field(record, _NAME)), [])
    for one in repeated_field(record, _PERMISSIONS):
        mode, end = decode_fields(one)[0].get(_MODE, 0), _field(one, _RANGE_END)
        if mode < len(MODES):  # etcd stores any number, and others permit nothing
            stop = b"" if end == b"\0" else end or None
            role.permissions.append(Permission(_field(one, _KEY), stop, MODES[mode]))
    return role


def _field(record: bytes, number: int) -> bytes:
    return record[decode_fields(record)[1].get(number, slice(0))]


def _text(name: bytes) -> str:
    try:
        return name.decode()
    except UnicodeDecodeError:
        raise DecodeError(f"the name {name[:60]!r} is not UTF-8") from None
