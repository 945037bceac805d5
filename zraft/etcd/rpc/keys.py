"""Keys, ranges and lease ids, between etcd's spelling and the store's."""

from collections.abc import Sequence
from operator import itemgetter

from zraft.etcd.rpc.errors import EMPTY_KEY, RpcError
from zraft.etcd.rpc.messages import Message
from zraft.machine.kv.results import KeyValue

ITEM_BYTES = 240  # what an item costs in memory besides its key and value
COPIES = 3  # of a key and value at a time: the item, its message, and the message's bytes

_TWO_TO_64 = 1 << 64
_KEY, _VALUE = itemgetter(0), itemgetter(1)


def required_key(request: Message) -> bytes:
    """Return a request's key; RpcError if it has none."""
    key: bytes = request.key
    if not key:
        raise RpcError(*EMPTY_KEY)
    return key


def range_end(request: Message) -> bytes | None:
    """Return the end of a request's range as the store spells it: None for a single key."""
    end: bytes = request.range_end
    return b"" if end == b"\0" else end or None


def store_lease(lease: int) -> int:
    """Return the store's id, which has no sign, for etcd's."""
    return lease % _TWO_TO_64


def etcd_lease(lease: int) -> int:
    """Return etcd's id, which has a sign, for the store's."""
    return lease - _TWO_TO_64 if lease >> 63 else lease


def fill(message: Message, item: KeyValue, *, keys_only: bool = False) -> None:
    """Copy an item into a `KeyValue` message."""
    message.key, message.version = item.key, item.version
    message.create_revision, message.mod_revision = item.create_revision, item.mod_revision
    if item.lease:
        message.lease = etcd_lease(item.lease)
    if not keys_only:
        message.value = item.value


def content_bytes(items: Sequence[KeyValue]) -> int:
    """Return the size of the keys and values of these items."""
    return sum(map(len, map(_KEY, items))) + sum(map(len, map(_VALUE, items)))


def memory_bytes(items: Sequence[KeyValue]) -> int:
    """Return how much memory it takes to send these items."""
    return ITEM_BYTES * len(items) + COPIES * content_bytes(items)
