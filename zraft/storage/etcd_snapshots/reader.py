"""Reads a snapshot of etcd: its current keys, its leases, and what else it holds.

etcd stores changes, by revision. One pass from the newest change to the oldest finds the current
item of each key. Only the keys and the places of their values stay in memory, and `items` reads the
values again, in key order.
"""

from collections.abc import Callable, Iterator
from pathlib import Path
from struct import Struct
from typing import NamedTuple

from zraft.advice import suggest
from zraft.errors import DecodeError, ForeignDataError
from zraft.inputs.files import shown_path
from zraft.storage.etcd_snapshots import layout
from zraft.storage.etcd_snapshots.accounts import EtcdRole, EtcdUser, decode_role, decode_user
from zraft.storage.etcd_snapshots.database import Database, Element, open_database
from zraft.storage.etcd_snapshots.layout import REVISION
from zraft.storage.etcd_snapshots.records import decode_fields

REPORTED_CHANGES = 4096  # between two reports of progress
MAX_INT64 = (1 << 63) - 1

_ALARM, _CORRUPT = 2, 2  # a field of etcdserverpb.AlarmMember, and one of its values
_PLACE = Struct("<6Q")  # offset and size of a value, and the numbers of its item
_DELETED = b""
_ABSENT = slice(0, 0)


class Item(NamedTuple):
    """A key and its current state. Lease ids have no sign here, as in zraft's store."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int


class Lease(NamedTuple):
    """A lease. `left_s` is its whole TTL, unless etcd has recorded a checkpoint."""

    ttl_s: int
    left_s: int


class EtcdSnapshot:
    """A snapshot whose structure, and hash if it has one, have been checked."""

    def __init__(
        self,
        path: Path,
        on_item: Callable[[Item], None] = lambda _item: None,
        progress: Callable[[str], None] = lambda _text: None,
    ) -> None:
        """Read a whole file. `on_item` gets each item once, in no particular order.

        Raises:
            CorruptLogError: the file is damaged (exit 65).
            ForeignDataError: it is not etcd's, or has a format that is not known here (exit 65).
            StorageError: it cannot be read.
        """
        self.path = path
        self.old_changes = 0
        """The number of changes that are only history."""
        self.orphans = 0
        """The number of keys whose lease is missing. As in etcd, they never expire."""
        self._places: dict[bytes, bytes] = {}
        with open_database(path) as database:
            self.size_bytes, self._stamp = database.size_bytes, database.stamp
            self.has_both_metas = database.has_both_metas
            self.sha256: str | None = None
            if database.has_hash:
                self.sha256 = database.check_hash(lambda at: progress(f"{at >> 20} MiB checked"))
            buckets = _Buckets(database, path)
            self.version = _version(buckets, path)
            """That of etcd's cluster, such as 3.5.0; empty if the file does not say."""
            self.users = _names(buckets, layout.USERS_BUCKET)
            self.roles = _names(buckets, layout.ROLES_BUCKET)
            self.has_auth = _has_auth(buckets)
            self.has_corrupt_alarm = _has_corrupt_alarm(buckets)
            meta = [*buckets.elements(layout.META_BUCKET)]
            self.restores = _restores(meta)
            """How often zraft has restored this state before."""
            self.leases = _leases(buckets)
            # A compaction may have removed the last change, if that was a deletion.
            newest = self._scan(buckets, on_item, progress)
            self.revision = max(1, newest, *_compactions(buckets, meta))
        self._keys = sorted(key for key, place in self._places.items() if place)

    def __len__(self) -> int:
        return len(self._keys)

    def items(self) -> Iterator[Item]:
        """Yield the items in key order. StorageError, at the end, if the file has changed."""
        with open_database(self.path) as database:
            for key in self._keys:
                offset, size_bytes, *numbers = _PLACE.unpack(self._places[key])
                yield Item(key, database.read(offset, size_bytes), *numbers)
            database.check_unchanged(self._stamp)

    def accounts(self) -> tuple[list[EtcdUser], list[EtcdRole]]:
        """Read the users and roles. Raises as the constructor does."""
        users, roles = [], []
        with open_database(self.path) as database:
            buckets = _Buckets(database, self.path)
            for element in buckets.elements(layout.USERS_BUCKET):
                with buckets.decoding(element):
                    users.append(decode_user(element.value))
            for element in buckets.elements(layout.ROLES_BUCKET):
                with buckets.decoding(element):
                    roles.append(decode_role(element.value))
            database.check_unchanged(self._stamp)
        return users, roles

    def _scan(
        self, buckets: _Buckets, on_item: Callable[[Item], None], progress: Callable[[str], None]
    ) -> int:
        """Find the current item of each key; return the revision of the last change."""
        newest = 0
        for count, change in enumerate(buckets.elements(layout.KEY_BUCKET)):
            if count % REPORTED_CHANGES == 0:
                progress(f"{count:,} changes read")
            with buckets.decoding(change):
                is_deletion = change.key[REVISION.size :] == layout.TOMBSTONE
                revision = _revision(change.key[:-1] if is_deletion else change.key)
                item = self._take(change, revision, is_deletion=is_deletion)
            newest = newest or revision
            if item is not None:
                on_item(item)
        return newest

    def _take(self, change: Element, revision: int, *, is_deletion: bool) -> Item | None:
        """Record a change; return its item if that is the key's current one."""
        message = change.value
        if not message:  # it only marks a revision, as after `snapshot restore --bump-revision`
            return None
        numbers, strings = decode_fields(message)
        key, where = message[strings.get(layout.KEY, _ABSENT)], strings.get(layout.VALUE, _ABSENT)
        if not key:
            raise DecodeError("a change has no key")
        if is_deletion:
            self._places.setdefault(key, _DELETED)
            self.old_changes += 1
            return None
        created, version = (
            numbers.get(layout.CREATE_REVISION, 0),
            numbers.get(layout.KEY_VERSION, 0),
        )
        is_possible = 0 < created <= revision and 0 < version <= MAX_INT64
        if not is_possible or numbers.get(layout.MOD_REVISION) != revision:
            raise DecodeError(f"its revisions or its version do not fit revision {revision}")
        if key in self._places:
            self.old_changes += 1
            return None
        lease = numbers.get(layout.LEASE, 0)
        if lease and lease not in self.leases:
            self.orphans += 1
            lease = 0
        item = Item(key, message[where], created, revision, version, lease)
        self._places[key] = _PLACE.pack(change.offset + where.start, len(item.value), *item[2:])
        return item


class _Buckets:
    """The buckets of an etcd database. One that is missing counts as empty."""

    def __init__(self, database: Database, path: Path) -> None:
        self._database = database
        self._buckets = database.buckets()
        if not {layout.KEY_BUCKET, layout.META_BUCKET} <= self._buckets.keys():
            raise ForeignDataError(
                f"{shown_path(path)} is a bbolt database, but not a snapshot of etcd",
                why='it lacks the bucket "key" or "meta"',
                try_="etcdctl snapshot save snapshot.db",
            )

    def elements(self, name: bytes) -> Iterator[Element]:
        """Yield the elements of a bucket, the last key first."""
        bucket = self._buckets.get(name)
        return iter(()) if bucket is None else self._database.elements(bucket)

    def decoding(self, element: Element) -> _Decoding:
        """Return a context that reports a DecodeError as damage of this element."""
        return _Decoding(self._database, element.offset)


class _Decoding:
    """The context of `_Buckets.decoding`; a class, because a generator would be slower."""

    __slots__ = ("_database", "_offset")

    def __init__(self, database: Database, offset: int) -> None:
        self._database = database
        self._offset = offset

    def __enter__(self) -> None:
        return

    def __exit__(self, _kind: object, error: object, _traceback: object) -> None:
        if isinstance(error, DecodeError):
            raise self._database.damage("a damaged record", self._offset, error.what) from None


def _revision(packed: bytes) -> int:
    if len(packed) == REVISION.size:
        revision, separator, _ = REVISION.unpack(packed)
        if revision >= 0 and separator == layout.SEPARATOR:
            return int(revision)
    raise DecodeError("its revision is malformed")


def _compactions(buckets: _Buckets, meta: list[Element]) -> Iterator[int]:
    for element in meta:
        if element.key in {layout.SCHEDULED_COMPACTION, layout.FINISHED_COMPACTION}:
            with buckets.decoding(element):
                yield _revision(element.value)


def _restores(meta: list[Element]) -> int:
    return next((int.from_bytes(one.value) for one in meta if one.key == layout.RESTORES), 0)


def _leases(buckets: _Buckets) -> dict[int, Lease]:
    leases = {}
    for element in buckets.elements(layout.LEASE_BUCKET):
        with buckets.decoding(element):
            numbers, _ = decode_fields(element.value)
            lease, ttl_s = numbers.get(layout.ID, 0), numbers.get(layout.TTL, 0)
            if not lease or element.key != lease.to_bytes(layout.LEASE_ID.size):
                raise DecodeError("a lease is stored under another id")
        ttl_s = ttl_s if 0 < ttl_s <= MAX_INT64 else 1  # etcd also raises one that is too short
        leases[lease] = Lease(ttl_s, min(numbers.get(layout.REMAINING_TTL) or ttl_s, ttl_s))
    return leases


def _version(buckets: _Buckets, path: Path) -> str:
    found = buckets.elements(layout.CLUSTER_BUCKET)
    versions = [one.value for one in found if one.key == layout.CLUSTER_VERSION]
    version = versions[0][:20].decode(errors="replace") if versions else ""
    if version and not version.startswith("3."):
        raise ForeignDataError(
            f"{shown_path(path)} is a snapshot of etcd {version!r}",
            why="this version of zraft reads those of etcd 3",
            try_='etcdctl get --prefix "" -w json | ' + suggest("kv import"),
        )
    return version


def _names(buckets: _Buckets, bucket: bytes) -> list[str]:
    return sorted(element.key.decode(errors="replace") for element in buckets.elements(bucket))


def _has_auth(buckets: _Buckets) -> bool:
    settings = buckets.elements(layout.AUTH_BUCKET)
    return any(one.key == layout.AUTH_ENABLED and one.value == b"\1" for one in settings)


def _has_corrupt_alarm(buckets: _Buckets) -> bool:
    for element in buckets.elements(layout.ALARM_BUCKET):
        with buckets.decoding(element):
            numbers, _ = decode_fields(element.key)
        if numbers.get(_ALARM) == _CORRUPT:
            return True
    return False
