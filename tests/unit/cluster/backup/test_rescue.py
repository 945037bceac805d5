"""A rescue takes whole tables, even if the log has lost the entries that made them."""

import shutil
import sqlite3
import struct
from contextlib import closing
from typing import ClassVar

import pytest

import zraft
from tests.support.data_directories import append, make_cluster, payload, put
from tests.support.restores import record_starts
from tests.support.snapshot_files import take
from zraft.cli.main import main
from zraft.cluster.backup.backups import save_backup, verify_backup
from zraft.config import BUILT_IN_MACHINE
from zraft.core.model import EntryType, SnapshotMeta
from zraft.errors import StorageError
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST, encode_class_version, encode_level
from zraft.machine.objects.addressed import encode_addressed
from zraft.machine.objects.calls import encode_call
from zraft.machine.objects.classes import newest_methods
from zraft.machine.replica import Replica
from zraft.storage.backups import BackupOrigin
from zraft.storage.settled import NO_VERIFIED_DIGEST, VerifiedDigestFile
from zraft.storage.snapshots.store import SnapshotStore
from zraft.storage.state_directories import StateDirectories

pytestmark = pytest.mark.slow


class Notes(zraft.Database):
    schema: ClassVar = {1: "CREATE TABLE notes (text)", 2: "ALTER TABLE notes ADD COLUMN author"}

    @zraft.command
    def add(self, text: str) -> None:
        self.db.execute("INSERT INTO notes (text) VALUES (?)", (text,))


ORIGIN = BackupOrigin("t", BUILT_IN_MACHINE, "", {"machine": {"objects": f"{__name__}:Notes"}})


def lose_log(tmp_path, *, kept, checkpoint_at):
    """Return the directory of a member that has stored 7 entries, and whose log has `kept`."""
    return fill(make_cluster(tmp_path / "old", nodes=1), "n1", kept, checkpoint_at)


def fill(cluster, name, kept, checkpoint_at):
    member = cluster.member(name)
    replica = Replica(KV(), None, [Notes], StateDirectories(member.directory, member.identity))

    def version(number):
        described = replica.classes["Notes"].describe_installed(number, NEWEST.number)
        body = encode_class_version(NEWEST.number, described._replace(name="Notes"))
        return payload(1, body, EntryType.LEVEL)

    def add(text):
        call = encode_call(Notes, newest_methods(Notes)["add"], text)
        return payload(1, encode_addressed("Notes", call))

    entries = [payload(1, encode_level(NEWEST.number), EntryType.LEVEL), version(1)]
    entries += [add("note-a"), put(1, "k", "v"), add("note-b"), version(2), add("note-c")]
    for index, entry in enumerate(entries, 1):
        replica.apply(index, entry)
        replica.durables.commit()
        if index == checkpoint_at:
            meta = SnapshotMeta(index, 1, member.configuration, 10, replica.digest())
            store = SnapshotStore(member.snapshot_directory, member.identity)
            take(store, meta, replica.checkpoint())
    replica.close()
    with cluster.log(name) as wal:
        if kept:
            append(wal, 1, 1, entries[:kept])
    return member.directory


def damage(directory):
    file = directory / "state/Notes/tables.sqlite"
    file.write_bytes(file.read_bytes().replace(b"note-a", b"note-x"))


def rescue(directory, index):
    """Return the index of the rescued state, and its notes."""
    path = directory.parent / "rescued.zbak"
    save_backup(directory, path, ORIGIN, index=index, writing=False)
    return content_of(path)


def content_of(path, *, scans=True):
    files = path.with_name("extracted")
    backup = verify_backup(path, extract=files, scans=scans)
    with closing(sqlite3.connect(files / "Notes/tables.sqlite")) as tables:
        texts = [text for (text,) in tables.execute("SELECT text FROM notes")]
    return backup.meta.index, texts


@pytest.mark.parametrize(
    ("kept", "checkpoint_at"), [(0, 3), (5, 3), (7, 3), (4, None), (0, None), (7, None)]
)
def test_the_tables_are_taken_whole(tmp_path, kept, checkpoint_at):
    directory = lose_log(tmp_path, kept=kept, checkpoint_at=checkpoint_at)
    assert rescue(directory, kept or checkpoint_at or 0) == (7, ["note-a", "note-b", "note-c"])


def test_a_log_from_the_first_entry_on_is_preferred_to_damaged_tables(tmp_path):
    directory = lose_log(tmp_path, kept=4, checkpoint_at=None)
    damage(directory)
    assert rescue(directory, 4) == (4, ["note-a"])


def test_a_command_that_the_member_has_refused_stays_refused(tmp_path, monkeypatch):
    cluster = make_cluster(tmp_path / "old", nodes=1)
    directory = fill(cluster, "n1", kept=5, checkpoint_at=None)
    shutil.rmtree(directory / "state")
    monkeypatch.setitem(Notes.schema, 2, "UPDATE notes SET text = upper(text)")
    with closing(VerifiedDigestFile(directory, cluster.member("n1").identity)) as file:
        file.refused = range(5, 6)
        file.replace(NO_VERIFIED_DIGEST, {})
    assert rescue(directory, 5) == (5, ["note-a"])


def test_a_wrong_list_of_free_pages_erases_no_row_in_a_rescue(tmp_path):
    directory = lose_log(tmp_path, kept=7, checkpoint_at=7)
    file = directory / "state/Notes/tables.sqlite"
    with closing(sqlite3.connect(file)) as tables:
        tables.executescript("CREATE TABLE dropped AS SELECT zeroblob(20000); DROP TABLE dropped")
        (in_use,) = tables.execute(
            "SELECT rootpage FROM sqlite_master WHERE name = 'notes'"
        ).fetchone()
    with file.open("r+b") as stored:
        (trunk,) = struct.unpack_from(">I", stored.read(36), 32)
        stored.seek((trunk - 1) * 4096 + 8)
        stored.write(struct.pack(">I", in_use))
    path = tmp_path / "rescued.zbak"
    save_backup(directory, path, ORIGIN, index=7, writing=False)
    assert content_of(path, scans=False) == (7, ["note-a", "note-b", "note-c"])


def test_damaged_tables_alone_are_no_state(tmp_path):
    directory = lose_log(tmp_path, kept=0, checkpoint_at=None)
    damage(directory)
    with pytest.raises(StorageError, match="holds no state"):
        rescue(directory, 0)


@pytest.fixture
def survivors(tmp_path, monkeypatch):
    """Return a cluster whose rescue ends with the backup `rescued.zbak`."""
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path))
    monkeypatch.setattr("zraft.cluster.backup.recovery.plan.origin_of", lambda _: ORIGIN)
    record_starts(monkeypatch)
    return make_cluster(tmp_path / "old", nodes=2)


def run_doctor(*directories):
    return main(["doctor", *map(str, directories), "--new-cluster", "rescued", "--accept-loss"])


@pytest.mark.parametrize("damaged", [0, 1])
def test_of_equal_logs_the_one_with_whole_tables_is_taken(survivors, tmp_path, damaged):
    directories = [fill(survivors, name, 7, 3) for name in ("n1", "n2")]
    damage(directories[damaged])
    assert run_doctor(*directories) == 0
    assert content_of(next(tmp_path.rglob("rescued.zbak"))) == (7, ["note-a", "note-b", "note-c"])


def test_the_owner_chooses_between_whole_tables_and_a_longer_log(survivors, tmp_path, capsys):
    longer, shorter = fill(survivors, "n1", 7, 3), fill(survivors, "n2", 5, 3)
    damage(longer)
    assert run_doctor(longer, shorter) == 5
    assert "keeps whole tables" in " ".join(capsys.readouterr().err.split())
    assert run_doctor(longer) == 0
    assert "there is no other copy" in " ".join(capsys.readouterr().err.split())
    _, texts = content_of(next(tmp_path.rglob("rescued.zbak")), scans=False)
    assert texts == ["note-x", "note-b", "note-c"]
