"""What is read from a snapshot of etcd, and which files are refused."""

import os
import struct
import tracemalloc

import pytest

from tests.support import etcd_files
from tests.support.etcd_files import database, delete, lease, message, put, revision, with_hash
from zraft.errors import CorruptLogError, ForeignDataError, StorageError
from zraft.storage.etcd_snapshots.database import is_database
from zraft.storage.etcd_snapshots.reader import EtcdSnapshot, Item, Lease
from zraft.storage.etcd_snapshots.writer import EtcdSnapshotWriter

LARGE = bytes(range(256)) * 600
CHANGES = [
    put(2, b"changed", b"old"),
    put(3, b"deleted"),
    put(4, b"again"),
    put(5, b"changed", LARGE, created=2, version=2),
    delete(6, b"deleted"),
    delete(7, b"again"),
    put(8, b"again", b"", lease=-2),
    put(9, b"\xff", lease=2**63 - 1),
    put(9, b"\0", sub=1),
    delete(10, b"compacted before"),
]
LEASES = [lease(-2, 60), lease(2**63 - 1, 9 * 10**9), lease(5, 600, 30)]
ITEMS = [
    Item(b"\0", b"v", 9, 9, 1, 0),
    Item(b"again", b"", 8, 8, 1, 2**64 - 2),
    Item(b"changed", LARGE, 2, 5, 2, 0),
    Item(b"\xff", b"v", 9, 9, 1, 2**63 - 1),
]


@pytest.fixture
def path(tmp_path):
    return tmp_path / "snapshot.db"


@pytest.fixture
def read(path):
    def opened(data):
        path.write_bytes(data)
        assert is_database(path)
        return EtcdSnapshot(path)

    return opened


@pytest.mark.parametrize("page_bytes", [1024, 4096, 16384, 65536])
def test_it_has_the_last_change_of_each_key(read, page_bytes):
    snapshot = read(with_hash(database(page_bytes, key=CHANGES, lease=LEASES)))
    assert [*snapshot.items()] == ITEMS
    assert (snapshot.revision, snapshot.old_changes, len(snapshot)) == (10, 6, 4)
    assert snapshot.leases == {
        2**64 - 2: Lease(60, 60),
        2**63 - 1: Lease(9 * 10**9, 9 * 10**9),
        5: Lease(600, 30),
    }


@pytest.mark.parametrize(
    ("buckets", "expected"),
    [
        ({}, 1),
        ({"meta": [(b"finishedCompactRev", revision(70))]}, 70),
        (
            {"meta": [(b"finishedCompactRev", revision(5)), (b"scheduledCompactRev", revision(9))]},
            9,
        ),
        ({"key": [(revision(10**9), b"")]}, 10**9),
    ],
    ids=["new", "compacted", "compacting", "bumped"],
)
def test_the_revision_may_be_past_every_key(read, buckets, expected):
    snapshot = read(database(**buckets))
    assert (snapshot.revision, [*snapshot.items()]) == (expected, [])


def test_a_key_whose_lease_is_missing_stays(read):
    snapshot = read(database(key=[put(2, b"k", lease=7)]))
    assert ([*snapshot.items()], snapshot.orphans) == ([Item(b"k", b"v", 2, 2, 1, 0)], 1)


def test_fields_of_later_versions_are_passed_over(read):
    at, change = put(2, b"k")
    later = b"\x39" + bytes(8) + b"\x45" + bytes(4) + b"\x4a\x01x" + b"\x80\x01\x05"
    assert [*read(database(key=[(at, later + change)])).items()] == [Item(b"k", b"v", 2, 2, 1, 0)]


@pytest.mark.parametrize("newer", [0, 1])
def test_the_newer_meta_page_counts_unless_it_is_torn(read, newer):
    pages = etcd_files.Pages(16384)
    roots = [
        pages.tree([(b"key", pages.bucket([put(at, b"k")])), (b"meta", pages.bucket([]))], 1)
        for at in (2, 3)
    ]
    metas = [pages.meta(page, roots[page == newer], 5 + (page == newer)) for page in (0, 1)]
    snapshot = read(b"".join(metas) + pages.data)
    assert (snapshot.revision, snapshot.has_both_metas) == (3, True)
    metas[newer] = bytes(16384)
    snapshot = read(b"".join(metas) + pages.data)
    assert (snapshot.revision, snapshot.has_both_metas) == (2, False)


SOUND = database(key=CHANGES, lease=LEASES)
SECOND_LEAF = 3 * 4096


def patched(offset, data):
    return SOUND[:offset] + data + SOUND[offset + len(data) :]


def looping():
    pages = etcd_files.Pages(4096)
    root = pages.add(1, 1, etcd_files.body([(b"key", 2)], 0))
    return pages.meta(0, root, 1) + pages.meta(1, root, 0) + pages.data


DAMAGE = {
    "wrong hash": patched(SECOND_LEAF + 5000, b"!") + with_hash(SOUND)[-32:],
    "is cut short": with_hash(SOUND)[: 5 * 4096],
    "damaged end": with_hash(SOUND)[:-1],
    "no valid meta page": SOUND[:60],
    "header of page 3": patched(SECOND_LEAF, bytes(4096)),
    "lacks the header": patched(SECOND_LEAF + 12, b"\xff" * 4),
    "neither a branch nor a leaf": patched(SECOND_LEAF + 8, b"\x10"),
    "out of place": patched(SECOND_LEAF + 16 + 12, struct.pack("<I", 2**31)),
    "in use twice": looping(),
    "out of order": database(key=[put(2, b"a"), put(2, b"b")]),
    "revision is malformed": database(key=[(b"short", message(b"k"))]),
    "do not fit revision 3": database(key=[(revision(3), put(2, b"k")[1])]),
    "has no key": database(key=[put(2, b"")]),
    "longer than its record": database(key=[(revision(2), put(2, b"k")[1][:-1])]),
    "under another id": database(lease=[(bytes(8), message(1, 60))]),
}


@pytest.mark.parametrize("cause", DAMAGE)
def test_damage_is_refused_by_name(read, path, cause):
    with pytest.raises(CorruptLogError, match=cause) as caught:
        read(DAMAGE[cause])
    assert caught.value.what.startswith(f"{path}: ")


FOREIGN = {
    "not a snapshot of etcd": database(key=None, logs=[]),
    "snapshot of etcd '4.0.0'": database(cluster=[(b"clusterVersion", b"4.0.0")]),
    "big-endian": patched(16, b"\xed\x0c\xda\xed"),
}


@pytest.mark.parametrize("cause", FOREIGN)
def test_other_databases_are_refused_by_name(read, cause):
    with pytest.raises(ForeignDataError, match=cause):
        read(FOREIGN[cause])


def test_a_backup_of_zraft_is_no_database_whatever_its_values_hold(path):
    path.write_bytes(b"zSNP".ljust(4096, b"x") + SOUND)
    assert not is_database(path)
    assert not is_database(path.parent)


def test_a_file_that_changes_between_two_passes_is_refused(read, path):
    snapshot = read(SOUND)
    os.utime(path, ns=(0, 0))
    with pytest.raises(StorageError, match="has changed while it was read"):
        [*snapshot.items()]


@pytest.mark.slow
def test_the_values_are_never_all_in_memory(path):
    path.write_bytes(with_hash(database(key=[put(n, b"%d" % n, LARGE) for n in range(2, 102)])))
    tracemalloc.start()
    try:
        total_bytes = sum(len(item.value) for item in EtcdSnapshot(path).items())
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert total_bytes == 100 * len(LARGE)
    assert peak_bytes < total_bytes / 5


def test_it_reads_what_zraft_writes(read, tmp_path):
    with (tmp_path / "scratch").open("w+b") as scratch:
        writer = EtcdSnapshotWriter(scratch, 20)
        for item in ITEMS:
            writer.add_keys([item])
            if item.lease:
                writer.add_lease(item.lease, 1500)
        snapshot = read(b"".join(writer.finish()[1]))
    assert [*snapshot.items()] == ITEMS
    assert snapshot.revision >= 20
    assert snapshot.leases == dict.fromkeys([2**64 - 2, 2**63 - 1], Lease(2, 2))
