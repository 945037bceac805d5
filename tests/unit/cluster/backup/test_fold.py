"""A backup has the store's keys, leases and limits, but nothing that was deleted or replaced."""

import os
import tracemalloc

import pytest

from tests.support.data_directories import CODEC, append, make_cluster, payload, put
from zraft.cluster.backup.backups import copy_snapshot, save_backup, verify_backup
from zraft.core.model import Command, EntryType, SnapshotMeta
from zraft.errors import CorruptLogError
from zraft.machine.base import Ctx
from zraft.machine.kv.commands import (
    Get,
    Set,
    Txn,
    encode_bounds,
    encode_delete,
    encode_get,
    encode_grant,
    encode_list_leases,
    encode_put,
    encode_set,
    encode_txn,
)
from zraft.machine.kv.history import Bounds
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST, WITH_HISTORY, WITH_TXN_LIMIT, encode_level
from zraft.machine.replica import Replica
from zraft.machine.session_ops import SessionLimits, encode_open
from zraft.storage.backups import BackupOrigin, read_sections
from zraft.storage.snapshots.store import SnapshotStore

ORIGIN = BackupOrigin("t", "zraft.machine.kv:KV", "")


def entries(level=NEWEST.number):
    bounds = Bounds(max_bytes=1 << 29, txn_operations=500 if level >= WITH_TXN_LIMIT else 128)
    return [
        payload(1, encode_level(level), EntryType.LEVEL),
        payload(1, encode_bounds(bounds)),
        put(1, "card", "a deleted secret"),
        put(1, "kept", "a replaced secret"),
        payload(1, encode_grant(5_000)),
        payload(1, encode_set(Set(b"session", b"open", ttl_ms=9_000))),
        payload(1, encode_delete(b"card")),
        put(1, "kept", "the present value"),
    ]


def node_with(tmp_path, payloads, edit=lambda chunk: chunk):
    """Return the directory of a node with these entries and a snapshot of them, and its state."""
    cluster, replica = make_cluster(tmp_path / "state"), Replica(KV())
    with cluster.log("n1") as wal:
        append(wal, 1, 1, payloads)
    for index, entry in enumerate(payloads, 1):
        replica.apply(index, entry)
    member = cluster.member("n1")
    store = SnapshotStore(member.snapshot_directory, member.identity)
    store.load()
    index, term, log_time_ms = replica.applied
    meta = SnapshotMeta(index, term, member.configuration, log_time_ms, replica.digest())
    writer = store.begin(meta)
    for section, chunk in replica.snapshot():
        writer.write(section, edit(chunk))
    writer.finish()
    return member.directory, replica


@pytest.mark.parametrize("level", [WITH_HISTORY, WITH_TXN_LIMIT, NEWEST.number])
def test_a_backup_has_the_present_state_and_no_earlier_value(tmp_path, level):
    directory, saved = node_with(tmp_path, entries(level))
    copied = copy_snapshot(directory, tmp_path / "copied", ORIGIN, index=8)
    replayed = save_backup(directory, tmp_path / "replayed", ORIGIN, index=8, writing=False)

    assert copied.path.read_bytes() == replayed.path.read_bytes()
    assert b"secret" not in copied.path.read_bytes()
    meta, restored = verify_backup(copied.path).meta, Replica(KV())
    restored.restore(Ctx(meta.index, meta.term, meta.log_time_ms), read_sections(copied))
    for query in (*map(encode_get, (b"card", b"kept", b"session")), encode_list_leases()):
        assert restored.query(query) == saved.query(query)
    assert restored.machine._keys.history.bounds == saved.machine._keys.history.bounds
    assert restored.machine._keys.leases.counts == saved.machine._keys.leases.counts


def test_a_backup_has_no_deleted_value_in_the_result_of_a_session(tmp_path):
    opening = Command(encode_open(SessionLimits(60_000)), EntryType.SESSION)
    reading = Command(encode_txn(Txn([], [Get(b"card")], [])), EntryType.COMMAND, 4, 1, 1)
    in_session = [CODEC.encode(one, term=1, log_time_ms=10) for one in (opening, reading)]
    directory, saved = node_with(tmp_path, [*entries()[:3], *in_session, *entries()[3:]])
    assert any(b"secret" in chunk for chunk in saved.sessions.freeze())
    for backup in (
        copy_snapshot(directory, tmp_path / "copied", ORIGIN, index=10),
        save_backup(directory, tmp_path / "replayed", ORIGIN, index=10, writing=False),
    ):
        assert b"secret" not in verify_backup(backup.path).path.read_bytes()


@pytest.mark.parametrize("word", [b"present", b"deleted"])
def test_a_snapshot_with_right_checksums_and_a_wrong_value_is_not_saved(tmp_path, word):
    """As after a flipped bit in the node's memory. A new digest would hide that from `verify`."""
    directory, _ = node_with(tmp_path, entries(), lambda chunk: chunk.replace(word, word.upper()))
    with pytest.raises(CorruptLogError, match="digest that the nodes computed"):
        copy_snapshot(directory, tmp_path / "b.zbak", ORIGIN, index=8)
    assert not (tmp_path / "b.zbak").exists()


@pytest.mark.thorough
def test_a_copy_holds_neither_keys_nor_leases_in_memory(tmp_path):
    values = [payload(1, encode_put(b"%d" % (n % 300), os.urandom(50_000))) for n in range(400)]
    leased = [payload(1, encode_set(Set(b"s%d" % n, b"", ttl_ms=9_000))) for n in range(12_000)]
    directory, _ = node_with(tmp_path, [*entries(), *values, *leased])
    tracemalloc.start()
    try:
        backup = copy_snapshot(directory, tmp_path / "b.zbak", ORIGIN, index=8)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 4 << 20 < backup.meta.size_bytes / 3
