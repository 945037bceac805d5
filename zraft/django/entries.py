"""How a value of the cache is stored.

    django-cache/LOCATION/entries/HASH/DEADLINE.KIND.BYTES.NONCE   a signature, and a pickle

The part up to the last slash is the *slot* of one of Django's keys, and has at most one entry. The
hash keeps session ids out of listings. The rest says all that a sweep needs, so it reads no values.
An entry has no lease, which would cost 400 bytes and a write at its end.
"""

import hashlib
import hmac
import os
import pickle
import re
from enum import IntEnum
from typing import Any, NamedTuple

from django.conf import settings
from django.utils.crypto import salted_hmac

from zraft.machine.kv.commands import Put
from zraft.machine.kv.keyspace import KEY_BYTES
from zraft.machine.kv.results import KeyValue

NEVER_MS = 10**14 - 1
SMALL_BYTES = 4 << 10
SIGNATURE_BYTES = 32
NAME_BYTES = 40  # at most, after the slot
PICKLE_PROTOCOL = 5  # fixed, because hosts may have different Pythons
MISSING = object()

_NAME = re.compile(rb"/([0-9a-f]{8})[0-9a-f]{24}/(\d{14})\.([012])\.(\d+)\.\w+\Z")


class Kind(IntEnum):
    """The kinds of values, in the order of their eviction. So pages push out no counter."""

    LARGE = 0
    SMALL = 1
    INTEGER = 2


class Name(NamedTuple):
    """What the key of an entry says."""

    position: float  # of its hash among all hashes, from 0 to 1
    deadline_ms: int  # in the cluster's time
    kind: int
    size_bytes: int  # what it takes of the store's quota

    @classmethod
    def of(cls, key: bytes) -> Name:
        """Read a key. One that the cache has not written counts as expired."""
        if (found := _NAME.search(key)) is None:
            return cls(0, 0, Kind.LARGE, 0)
        return cls(int(found[1], 16) / 16**8, int(found[2]), int(found[3]), int(found[4]))


def slot_of(prefix: bytes, key: str) -> bytes:
    """Return the slot of one of Django's keys. It is the same whatever `SECRET_KEY` a host has."""
    digest = hashlib.sha256(key.encode(errors="surrogatepass")).hexdigest()
    return b"%s%s/" % (prefix, digest[:32].encode())


def first_key(slot: bytes, deadline_ms: int) -> bytes:
    """Return the bound in a slot between the entries before this deadline and the others."""
    return b"%s%014d" % (slot, deadline_ms)


def encode(slot: bytes, value: object, deadline_ms: int) -> Put:
    """Return a new entry."""
    data = pickle.dumps(value, PICKLE_PROTOCOL)
    kind = Kind.INTEGER if type(value) is int else Kind.SMALL
    return _signed(slot, data, Kind.LARGE if len(data) > SMALL_BYTES else kind, deadline_ms)


def renewed(slot: bytes, item: KeyValue, deadline_ms: int) -> Put:
    """Return an entry that `is_signed` with another deadline. Its class need not exist any more."""
    if item.version > 1:  # an integer, of which the version is a part
        return encode(slot, decode(item), deadline_ms)
    return _signed(slot, item.value[SIGNATURE_BYTES:], Name.of(item.key).kind, deadline_ms)


def _signed(slot: bytes, data: bytes, kind: int, deadline_ms: int) -> Put:
    size_bytes = KEY_BYTES + len(slot) + NAME_BYTES + SIGNATURE_BYTES + len(data)
    nonce = os.urandom(6).hex().encode()
    key = b"%s.%d.%d.%s" % (first_key(slot, deadline_ms), kind, size_bytes, nonce)
    return Put(key, _signature(key, data, settings.SECRET_KEY) + data)


def is_signed(item: KeyValue) -> bool:
    """Return whether this project has signed an entry for its key."""
    signature, data = item.value[:SIGNATURE_BYTES], item.value[SIGNATURE_BYTES:]
    return any(
        hmac.compare_digest(signature, _signature(item.key, data, secret))
        for secret in (settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS)
    )


def decode(item: KeyValue) -> Any:
    """Return an entry's value, or MISSING unless it `is_signed`."""
    if not is_signed(item):
        return MISSING
    value = pickle.loads(item.value[SIGNATURE_BYTES:])  # noqa: S301
    # Each put of an entry after its first one adds 1: see `Space.add_one`.
    return value + item.version - 1 if type(value) is int else value


def _signature(key: bytes, data: bytes, secret: str | bytes) -> bytes:
    mac = salted_hmac("zraft.django.Cache", key + b"\0" + data, secret, algorithm="sha256")
    return bytes(mac.digest())
