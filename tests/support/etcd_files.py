"""Builds snapshots of etcd with any page size and any content, also one that etcd never writes."""

import hashlib
import struct

from zraft.storage.etcd_snapshots.layout import MAGIC, meta_checksum

FANOUT = 3  # so that few keys make a deep tree


def varint(number):
    number %= 1 << 64
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def message(*fields):
    """Return a protocol buffer whose fields have the numbers 1, 2 and so on."""
    parts = []
    for number, field in enumerate(fields, 1):
        if field and isinstance(field, bytes):
            parts += [varint(number << 3 | 2), varint(len(field)), field]
        elif field:
            parts += [varint(number << 3), varint(field)]
    return b"".join(parts)


def revision(main, sub=0):
    return struct.pack(">qcq", main, b"_", sub)


def put(at, key, value=b"v", *, created=None, version=1, lease=0, sub=0):
    return revision(at, sub), message(key, created or at, at, version, value, lease)


def delete(at, key):
    return revision(at) + b"t", message(key)


def lease(number, ttl_s, left_s=0):
    return struct.pack(">q", number), message(number, ttl_s, left_s)


def with_hash(database):
    return bytes(database) + hashlib.sha256(database).digest()


def database(page_bytes=4096, **buckets):
    """Return a database without a hash; each bucket is a list of keys and values."""
    pages = Pages(page_bytes)
    buckets = {"key": [], "meta": [], **buckets}
    named = [(name.encode(), pages.bucket(one)) for name, one in buckets.items() if one is not None]
    root = pages.tree(named, flags=1)
    return pages.meta(0, root, 8) + pages.meta(1, root, 7) + pages.data


class Pages:
    """The pages after the two meta pages."""

    def __init__(self, page_bytes):
        self.page_bytes = page_bytes
        self.data = bytearray()

    @property
    def count(self):
        return 2 + len(self.data) // self.page_bytes

    def meta(self, number, root, transaction):
        fields = MAGIC, 2, self.page_bytes, 0, root, 0, 2**64 - 1, self.count, transaction
        meta = struct.pack("<4I5Q", *fields)
        page = struct.pack("<QHHI", number, 4, 0, 0) + meta + struct.pack("<Q", meta_checksum(meta))
        return page.ljust(self.page_bytes, b"\0")

    def bucket(self, pairs):
        if len(pairs) > FANOUT:
            return struct.pack("<QQ", self.tree(pairs), 0)
        return bytes(16) + struct.pack("<QHHI", 0, 2, len(pairs), 0) + body(sorted(pairs), 0)

    def tree(self, pairs, flags=0):
        level, kind = sorted(pairs), 2
        while kind == 2 or len(level) > 1:
            groups = [level[at : at + FANOUT] for at in range(0, len(level), FANOUT)]
            level = [(one[0][0], self.add(kind, len(one), body(one, flags))) for one in groups]
            kind = 1
        return level[0][1]

    def add(self, kind, count, content):
        number, overflow = self.count, (15 + len(content)) // self.page_bytes
        page = struct.pack("<QHHI", number, kind, count, overflow) + content
        self.data += page.ljust((overflow + 1) * self.page_bytes, b"\0")
        return number


def body(pairs, flags):
    """Return the elements of a page and their data. In a branch, each value is a page number."""
    table = data = b""
    for key, value in pairs:
        position = 16 * len(pairs) - len(table) + len(data)
        if isinstance(value, int):
            table, data = table + struct.pack("<IIQ", position, len(key), value), data + key
        else:
            table += struct.pack("<IIII", flags, position, len(key), len(value))
            data += key + value
    return table + data
