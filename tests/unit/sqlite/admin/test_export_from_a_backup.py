"""`zraft sqlite export --from`. The reference is the export from the store itself."""

import sqlite3
from contextlib import suppress

import pytest

from tests.support.sqlite_bench import KEYS
from tests.unit.sqlite.admin.test_files_in_and_out import ROWS, Report, exported, imported, make
from zraft.cluster.backup.scratch import ANY_MEMBERS
from zraft.config import BUILT_IN_MACHINE
from zraft.core.model import SnapshotMeta
from zraft.errors import CorruptLogError, ForeignDataError, NotFound
from zraft.machine.sections import MACHINE
from zraft.sqlite.admin.exporting import export_from_backup
from zraft.sqlite.store.layout import State, encode_block
from zraft.storage.backups import BackupOrigin, write_backup


@pytest.fixture
def backup(site, tmp_path):
    def save(machine=BUILT_IN_MACHINE):
        sections = [(MACHINE, chunk) for chunk in site.bench.store.snapshot()]
        meta, origin = SnapshotMeta(1, 1, ANY_MEMBERS, 0, 0), BackupOrigin("prod", machine, "")
        return write_backup(tmp_path / "b.zbak", 7, meta, origin, sections).path

    return save


def from_backup(backup, name="db"):
    path = backup.with_name("from-backup.db")
    export_from_backup(backup, name, path, Report(), may_replace=False)
    return path.read_bytes()


def refusal(backup, kind, name="db"):
    with pytest.raises(kind) as caught:
        from_backup(backup, name)
    assert [*backup.parent.iterdir()] == [backup]
    return str(caught.value)


@pytest.mark.parametrize("setting", ["page_size = 512", "page_size = 65536", "journal_mode = WAL"])
def test_the_file_is_the_same_as_from_the_store(site, backup, tmp_path, setting):
    imported(site.process(), make(tmp_path / "a.db", f"PRAGMA {setting}; {ROWS}"))
    site.connect().executescript("INSERT INTO t VALUES ('secret'); DELETE FROM t WHERE rowid = 3")
    for neighbour in "d", "db.2", "db2":
        site.connect(neighbour).execute("CREATE TABLE other (v)")
    assert from_backup(backup()) == exported(site.process(), tmp_path / "out.db").read_bytes()


@pytest.mark.parametrize(
    ("state", "nth"), [(State.STAGING, 3), (State.OVERLAY, 2), (State.OVERLAY, 3)]
)
def test_a_large_commit_in_the_middle_counts_wholly_or_not_at_all(
    site, backup, tmp_path, state, nth
):
    site.connect().execute("UPDATE t SET v = randomblob(650000)")
    process = site.process()
    process.at(lambda request: request.state == state, process.cut_off, nth=nth)
    with suppress(sqlite3.OperationalError):
        process.connect().execute("UPDATE t SET v = randomblob(650000)")
    assert (site.head().state, bool(site.kv.count(KEYS.next_blocks))) == (state, True)
    assert from_backup(backup()) == exported(site.process(), tmp_path / "out.db").read_bytes()


@pytest.mark.parametrize("number", [0, 1])
@pytest.mark.parametrize("value", [None, b"junk", encode_block(bytes(4096))])
def test_a_block_that_was_changed_directly_is_refused(site, backup, number, value):
    key = KEYS.block(number)
    site.kv.delete(key) if value is None else site.kv.put(key, value)
    assert key.decode() in refusal(backup(), ForeignDataError)


def test_a_head_of_a_newer_format_is_refused(site, backup):
    site.kv.put(KEYS.head, b"\2")
    assert "unknown format" in refusal(backup(), ForeignDataError)


def test_damage_anywhere_in_the_backup_is_refused(site, backup):
    site.kv.put("z", "after the database")
    path = backup()
    whole = path.read_bytes()
    for at in range(0, len(whole), 97):
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :])
        refusal(path, (CorruptLogError, ForeignDataError))


def test_a_wrong_name_gets_the_right_ones(backup):
    assert "zraft.sqlite: db" in refusal(backup(), NotFound, "bd")


def test_another_state_machine_has_no_databases(backup):
    assert "zraft.sqlite: none" in refusal(backup("bank:Bank"), NotFound)
