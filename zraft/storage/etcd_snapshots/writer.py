"""Writes keys and leases as a snapshot that etcd restores, in memory that does not grow with them.

The file is marked as compacted at its own revision, so etcd starts there. etcd still serves a watch
that starts at the compacted revision itself, so the file also holds the deletions of that revision.
"""

import hashlib
from collections.abc import Iterator, Sequence
from itertools import repeat, starmap
from operator import itemgetter
from typing import IO

from zraft.storage.etcd_snapshots import layout
from zraft.storage.etcd_snapshots.accounts import EtcdRole, EtcdUser, encode_role, encode_user
from zraft.storage.etcd_snapshots.bolt_writer import BoltWriter
from zraft.storage.etcd_snapshots.records import bytes_field, encode_key_value, number_field
from zraft.storage.etcd_snapshots.spool import SortedTable, Spool

BUCKETS = (
    layout.ALARM_BUCKET,
    layout.AUTH_BUCKET,
    layout.CLUSTER_BUCKET,
    layout.KEY_BUCKET,
    layout.LEASE_BUCKET,
    layout.MEMBERS_BUCKET,
    layout.META_BUCKET,
    layout.REMOVED_MEMBERS_BUCKET,
    layout.ROLES_BUCKET,
    layout.USERS_BUCKET,
)
_MODIFIED = itemgetter(3)


class EtcdSnapshotWriter:
    """Collects one state in a scratch file, and then yields the snapshot. Methods raise OSError.

    Lease ids have no sign here: those from 2**63 on are etcd's negative ones.
    """

    def __init__(self, scratch: IO[bytes], revision: int) -> None:
        """`scratch` is an empty, buffered file. It grows to about the size of the snapshot."""
        self.revision = revision
        self._spool = Spool(scratch)
        self._buckets = {name: SortedTable(self._spool) for name in BUCKETS}
        self._keys = self._buckets[layout.KEY_BUCKET]
        self._count = 0
        self._last_puts: set[bytes] = set()  # the keys of one transaction at most
        self._has_last_change = False

    def add_keys(self, rows: Sequence[tuple[bytes, bytes, int, int, int, int]]) -> None:
        """Add keys, each with its value, create revision, mod revision, version and lease."""
        revisions = [*map(_MODIFIED, rows)]
        # The changes of one revision need distinct numbers, but not consecutive ones.
        numbers = range(self._count, self._count + len(rows))
        places = map(layout.REVISION.pack, revisions, repeat(layout.SEPARATOR), numbers)
        self._keys.put_all(places, [*starmap(encode_key_value, rows)])
        self._count += len(rows)
        if self.revision in revisions:
            self._last_puts.update(row[0] for row in rows if _MODIFIED(row) == self.revision)
            self._has_last_change = True

    def add_last_change(self, key: bytes) -> None:
        """After all keys, add one that the last revision has put or deleted."""
        if key not in self._last_puts:
            place = _revision(self.revision, self._count) + layout.TOMBSTONE
            self._keys.put(place, bytes_field(layout.KEY, key))
            self._count += 1
            self._has_last_change = True

    def skip_revision(self) -> None:
        """End with a revision without changes, because those of the last one are not known."""
        self.revision += 1
        self._has_last_change = False

    def add_restores(self, count: int) -> None:
        """Record how often zraft has restored this state, for the next restore."""
        if count:
            self._buckets[layout.META_BUCKET].put(layout.RESTORES, layout.INDEX.pack(count))

    def add_lease(self, lease: int, ttl_ms: int) -> None:
        """Add a lease, which etcd will start anew.

        The time that is left is not recorded. Without its checkpoints, etcd would take that for the
        length of every later renewal.
        """
        ttl_s = -(-ttl_ms // 1000)
        record = number_field(layout.ID, lease) + number_field(layout.TTL, ttl_s)
        self._buckets[layout.LEASE_BUCKET].put(lease.to_bytes(layout.LEASE_ID.size), record)

    def add_users(
        self, users: list[EtcdUser], roles: list[EtcdRole], revision: int, *, is_enabled: bool
    ) -> None:
        """Add all users and roles, the number of their changes, and whether etcd asks for them."""
        for user in users:
            self._buckets[layout.USERS_BUCKET].put(user.name.encode(), encode_user(user))
        for role in roles:
            self._buckets[layout.ROLES_BUCKET].put(role.name.encode(), encode_role(role))
        self._buckets[layout.AUTH_BUCKET].put(layout.AUTH_ENABLED, bytes([is_enabled]))
        self._buckets[layout.AUTH_BUCKET].put(layout.AUTH_REVISION, layout.INDEX.pack(revision))

    def finish(self) -> tuple[int, Iterator[bytes]]:
        """Return the size of the database, and the pieces of the file: the database, its hash."""
        if not self._has_last_change:
            # `snapshot status` and `--bump-revision` take the last change for the revision. This
            # one deletes the empty key, which no client can name.
            self._keys.put(_revision(self.revision) + layout.TOMBSTONE, b"")
        for name in (layout.SCHEDULED_COMPACTION, layout.FINISHED_COMPACTION):
            self._buckets[layout.META_BUCKET].put(name, _revision(self.revision))
        database = BoltWriter(self._spool, self._buckets)
        return database.size_bytes, _with_hash(database)


def _with_hash(database: BoltWriter) -> Iterator[bytes]:
    digest = hashlib.sha256()
    for piece in database:
        digest.update(piece)
        yield piece
    yield digest.digest()


def _revision(revision: int, change: int = 0) -> bytes:
    return layout.REVISION.pack(revision, layout.SEPARATOR, change)
