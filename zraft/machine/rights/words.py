"""Users, requests and rights in words, for events and for the notes beside refusals.

None of these texts is replicated. They name only keys that a request itself has named, and never a
value, a password or a hash.
"""

import re
from collections.abc import Mapping

from zraft.machine.kv.commands import prefix_end
from zraft.machine.rights.messages import User
from zraft.machine.rights.needs import OBJECT_PREFIX, KeysOfLease, Needs, permits
from zraft.machine.rights.ranges import ALL_KEYS, Mode, Right, Rights
from zraft.protocol.client import ANONYMOUS
from zraft.text import printable, printable_bytes

ADMIN, NO_ONE, UNKNOWN = "(admin)", "(anonymous)", "(unknown)"
READER = Rights([Right(*ALL_KEYS, Mode.READ)])
ROOT_ROLE = "the role root"
SHOWN_BYTES = 200  # of a key


def user_name(users: Mapping[int, User], user: int) -> str:
    """Return the name of a request's user. The owner and keys with a fixed role name no user."""
    if user in users:
        return printable(users[user].name)
    return {0: ADMIN, ANONYMOUS: NO_ONE}.get(user, UNKNOWN)


def operation_name(request: object) -> str:
    """Return the kind of a decoded request, such as `delete range`."""
    return re.sub(r"(?<=.)([A-Z])", r" \1", type(request).__name__).lower()


def keys_in_words(start: bytes, end: bytes | None) -> str:
    """Describe a range in the terms of `zraft role grant`."""
    if end is None:
        if start.startswith(OBJECT_PREFIX):
            return f"the class {_shown(start.removeprefix(OBJECT_PREFIX))}"
        return f"the key {_shown(start)}"
    if not end:
        return "all keys" if start <= b"\0" else f"the keys from {_shown(start)} on"
    if end == start + b"\0":
        return f"the key {_shown(start)}"
    if end == prefix_end(start):
        return f"the prefix {_shown(start)}"
    return f"the range from {_shown(start)} to {_shown(end)}"


def missing_right(rights: Rights, needs: Needs, keys_of: KeysOfLease | None = None) -> str:
    """Return the first right that a request lacks, such as `write on the key "a"`; or empty."""
    if needs.is_admin:
        return "" if rights.is_admin else ROOT_ROLE
    for start, end in needs.writes:
        if not rights.writable.covers(start, end):
            return f"write on {keys_in_words(start, end)}"
    for start, end in needs.reads:
        if not rights.readable.covers(start, end):
            return f"read on {keys_in_words(start, end)}"
    # The request has not named the keys of a lease, so its user must not learn them here.
    for lease in dict.fromkeys(needs.written_leases):
        if not permits(rights, Needs(written_leases=[lease]), keys_of):
            return f"write on the keys of the lease {lease:016x}"
    for lease in needs.read_leases:
        if not permits(rights, Needs(read_leases=[lease], read_from=needs.read_from), keys_of):
            return f"read on the keys of the lease {lease:016x}"
    return ""


def _shown(key: bytes) -> str:
    return f'"{printable_bytes(key[:SHOWN_BYTES])}{"…" * (len(key) > SHOWN_BYTES)}"'
