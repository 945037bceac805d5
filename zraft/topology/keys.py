"""CURVE key pairs and their roles. Over tcp, a public key is the identity of a host or client.

    STATE/<cluster>/host.key    this host's secret key, 0600: generated locally, never sent

Keys are 32 bytes, written as 64 hex digits. All nodes of a host share the host's key: separate keys
would add nothing, because the same account could read them all.
"""

import os
import re
import stat
from collections.abc import Collection
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from zraft.advice import suggest
from zraft.errors import ConfigError

KEY_BYTES = 32
KEY_FILE = "host.key"

_USER_ROLE = re.compile("user:([1-9][0-9]{0,14})")


class Role(StrEnum):
    """The permissions of a key. From HOST to READER, each role includes the ones after it."""

    HOST = "host"  # everything: a host with members, and the owner's account there
    ADMIN = "admin"  # everything except acting as a member
    CLIENT = "client"  # read and write
    READER = "reader"  # only read
    JOIN = "join"  # only request to join as a host
    USER = "user"  # what the rights of one user permit; stored as `user_role` says


def user_role(user: int) -> str:
    """Return the stored role of a user's key. Older versions do not know it, and refuse the key."""
    return f"{Role.USER}:{user}"


def user_in(role: str) -> int:
    """Return the id in a `user_role`; 0 for any other role."""
    found = _USER_ROLE.fullmatch(role)
    return int(found[1]) if found else 0


class KeyPair(NamedTuple):
    """A CURVE key pair."""

    public: bytes
    secret: bytes


def new_key_pair() -> KeyPair:
    """Return a new key pair."""
    import zmq
    from zmq.utils import z85

    public, secret = zmq.curve_keypair()
    return KeyPair(z85.decode(public), z85.decode(secret))


def pair_of(secret: bytes) -> KeyPair:
    """Return the key pair to which a secret key belongs."""
    import zmq
    from zmq.utils import z85

    assert len(secret) == KEY_BYTES, "a key has 32 bytes"
    return KeyPair(z85.decode(zmq.curve_public(z85.encode(secret))), secret)


_in_memory: dict[str, KeyPair] = {}  # by the real path of a cluster's directory


def keep_in_memory(directory: Path, keys: KeyPair) -> None:
    """Give a cluster's directory a key pair that only this process has."""
    _in_memory[os.path.realpath(directory)] = keys


def read_key_pair(directory: Path) -> KeyPair:
    """Return the key pair of a cluster's directory.

    Raises:
        ConfigError: there is none, it is open to others, or it is malformed (exit 78).
    """
    if _in_memory and (keys := _in_memory.get(os.path.realpath(directory))):
        return keys
    path = directory / KEY_FILE
    try:
        mode = stat.S_IMODE(path.stat().st_mode)
        text = path.read_text("ascii").strip()
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(
            f"{path} cannot be read",
            why=str(error),
            try_=suggest("cluster up")
            + " makes a host's key; "
            + suggest("cluster use")
            + " installs one",
        ) from error
    if mode & 0o077:
        raise ConfigError(
            f"{path} is open to others",
            why=f"its mode is {mode:04o}: any user who reads it can act as this host",
            try_=(
                f"chmod 600 {path}",
                suggest("host rekey", note="if another user may have read it"),
            ),
        )
    try:
        secret = bytes.fromhex(text)
    except ValueError:
        secret = b""
    if len(secret) != KEY_BYTES:
        raise ConfigError(f"{path} is not a key", why="a key is 64 hex digits")
    return pair_of(secret)


def write_key_pair(directory: Path, keys: KeyPair) -> None:
    """Durably write a secret key, readable only by this user; OSError on failure."""
    from zraft.system.filesystem import replacing  # Windows cannot import it

    with replacing(directory / KEY_FILE) as write:
        write(keys.secret.hex().encode() + b"\n")


def can_confirm_key(
    up: Collection[object], voters: Collection[object], members: Collection[object]
) -> bool:
    """Return whether the members in `up` are enough to confirm a host's new key.

    That takes a majority of the `voters`, or of all `members`, of the other hosts. It need not be
    a quorum: one of two hosts can change its key, and writes wait for its restart.
    """
    return any(2 * sum(one in up for one in group) > len(group) for group in (voters, members))
