"""The hashes of users' passwords: bcrypt, as etcd stores them.

Hashing and verifying are slow on purpose, so no node does either. Both release the GIL.
"""

import re

import bcrypt

COST = 10  # etcd's default; each step doubles the time
COUNTED_BYTES = 72  # etcd ignores the rest of a password, and bcrypt 5 refuses it

_HASH = re.compile(rb"\$2[aby]\$(0[4-9]|[12][0-9]|3[01])\$[./A-Za-z0-9]{21}[.Oeu][./A-Za-z0-9]{31}")


def hash_password(password: bytes) -> bytes:
    """Return a hash with a new salt."""
    return bcrypt.hashpw(password[:COUNTED_BYTES], bcrypt.gensalt(COST, prefix=b"2a"))


def is_hash(text: bytes) -> bool:
    """Return whether something from outside has the form of a hash."""
    return _HASH.fullmatch(text) is not None


def verify_password(password: bytes, password_hash: bytes) -> bool:
    """Return whether a password has this hash. Without one, the refusal takes the usual time."""
    if not is_hash(password_hash):
        hash_password(password)
        return False
    return bcrypt.checkpw(password[:COUNTED_BYTES], password_hash)
