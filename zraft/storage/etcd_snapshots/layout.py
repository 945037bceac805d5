"""The layout of etcd's snapshot files: a bbolt database, followed by its SHA-256.

A database is a row of pages of one size. Pages 0 and 1 are meta pages; the valid one with the
higher transaction id names the root of a B+ tree whose values are buckets, each a tree of its own.

    page     PAGE_HEADER, `count` elements, their keys and values; `overflow` more pages continue it
    element  BRANCH_ELEMENT or LEAF_ELEMENT; its position counts from the element to its key, and a
             leaf's value follows the key
    bucket   a value with BUCKET_FLAG: BUCKET_HEADER, and if its root is 0, its only page ("inline")

bbolt uses the byte order of its machine; these structures are little-endian. etcd's own keys are
big-endian, so that they sort, and its values are protocol buffers.
"""

import struct

MAGIC = 0xED0C_DAED
VERSION = 2
PAGE_BYTES = 4096  # the usual size: that of the memory pages of the machine that made the file
FIRST_DATA_PAGE = 2

HASH_BYTES = 32
HASH_ALIGNMENT = 512  # a file has a hash if its size is HASH_BYTES past a multiple of this

PAGE_HEADER = struct.Struct("<QHHI")  # page id, kind, count, overflow
BRANCH_PAGE, LEAF_PAGE, META_PAGE, FREELIST_PAGE = 0x01, 0x02, 0x04, 0x10

META = struct.Struct("<IIIIQQQQQ")
"""Magic, version, page size, flags, root page, root sequence, freelist, pages, transaction id."""
META_CHECKSUM = struct.Struct("<Q")  # follows META

BRANCH_ELEMENT = struct.Struct("<IIQ")  # position, key size, child page
LEAF_ELEMENT = struct.Struct("<IIII")  # flags, position, key size, value size
BUCKET_FLAG = 0x01
BUCKET_HEADER = struct.Struct("<QQ")  # root page, sequence

KEY_BUCKET = b"key"  # REVISION -> mvccpb.KeyValue, for each change that is not compacted
LEASE_BUCKET = b"lease"  # LEASE_ID -> leasepb.Lease
META_BUCKET = b"meta"
AUTH_BUCKET, USERS_BUCKET, ROLES_BUCKET = b"auth", b"authUsers", b"authRoles"
ALARM_BUCKET, CLUSTER_BUCKET = b"alarm", b"cluster"
MEMBERS_BUCKET, REMOVED_MEMBERS_BUCKET = b"members", b"members_removed"

SCHEDULED_COMPACTION = b"scheduledCompactRev"  # in META_BUCKET: a REVISION
FINISHED_COMPACTION = b"finishedCompactRev"  # likewise
RESTORES = b"zraftRestores"  # in META_BUCKET, which etcd carries along: a number like INDEX
CLUSTER_VERSION = b"clusterVersion"  # in CLUSTER_BUCKET: such as 3.5.0
AUTH_ENABLED = b"authEnabled"  # in AUTH_BUCKET: one byte
AUTH_REVISION = b"authRevision"  # in AUTH_BUCKET: a number like INDEX, from 1

INDEX = struct.Struct(">Q")
LEASE_ID = struct.Struct(">q")
REVISION = struct.Struct(">qcq")  # revision, SEPARATOR, number of the change within it
SEPARATOR = b"_"
TOMBSTONE = b"t"  # follows the REVISION of a deletion

KEY, CREATE_REVISION, MOD_REVISION, KEY_VERSION, VALUE, LEASE = range(1, 7)
"""The field numbers of mvccpb.KeyValue."""
ID, TTL, REMAINING_TTL = range(1, 4)
"""The field numbers of leasepb.Lease. Times are in seconds."""


def meta_checksum(meta: bytes) -> int:
    """Return the checksum of a packed META: FNV-1a with 64 bits."""
    checksum = 0xCBF2_9CE4_8422_2325
    for byte in meta:
        checksum = (checksum ^ byte) * 0x100_0000_01B3 % 2**64
    return checksum
