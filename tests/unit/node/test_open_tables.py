"""Tables that were copied or replaced while open are scanned at the next start, and no others."""

import shutil
from types import SimpleNamespace

import pytest

from tests.support.databases import Sql, with_schema
from tests.support.durable_logs import OnDisk
from zraft.errors import StateFilesError, UnusableStateError
from zraft.faults.sqlite_files import wal_of
from zraft.machine.database.machine import DatabaseMachine
from zraft.machine.load import make_machine
from zraft.machine.replica import Replica
from zraft.node.open_tables import OPEN_FILE, NodeDirectories
from zraft.storage.files import OS_FILES


class Node(OnDisk):
    def new_replica(self, kind):
        if not (self.directory / "member.json").exists():
            (self.directory / "member.json").touch()
        self.events = []
        self.directories = NodeDirectories(
            SimpleNamespace(directory=self.directory, identity=self.owner),
            OS_FILES,
            lambda path: path,
            SimpleNamespace(newest=self.saved, read=lambda saved: iter(saved[1])),
            lambda event, **fields: self.events.append((event, fields["path"])),
        )
        return Replica(make_machine(kind, "Sql"), directories=self.directories)

    def snapshot(self):
        self.saved = self.replica.applied, [*self.replica.snapshot()]

    def sync(self):
        self.runner.freeze_files()

    def rows(self):
        return self.proxy.ask("SELECT * FROM t")

    def mix(self, save):
        """Put an older main file beside a WAL that has the newest note and sum."""
        older = shutil.copy(self.file, self.directory / "older")
        self.proxy.run("UPDATE t SET data = 555")
        save(self)
        self.proxy.run("SELECT 1")
        self.runner.commit()
        older.replace(self.file)


@pytest.fixture
def node(tmp_path):
    made = Node(Sql, tmp_path)
    made.proxy.add("a")
    made.sync()
    yield made
    made.replica.close()


@pytest.mark.parametrize("save", [Node.sync, Node.snapshot])
@pytest.mark.parametrize("is_killed", [False, True])
def test_mixed_tables_are_rebuilt(node, save, is_killed):
    node.mix(save)
    rows = node.rows()
    (node.kill if is_killed else node.runner.close)()
    node.start()
    assert node.rows() == rows
    assert node.events == [("tables.rebuilding", str(node.file))]


@pytest.mark.parametrize("step", ["on_rebuilding", "_delete", "on_opened", "stage", "publish"])
def test_a_rebuild_that_was_interrupted_begins_again(node, monkeypatch, step):
    def crash(*_):
        node.directory = node.image()
        raise OSError(5, "the disk has failed")

    node.mix(Node.snapshot)
    rows = node.rows()
    node.kill()
    with monkeypatch.context() as patch:
        patch.setattr(NodeDirectories, step, crash)
        with pytest.raises(StateFilesError):
            node.start()
    node.start()
    assert node.rows() == rows


def test_each_start_refuses_mixed_tables_that_a_checkpoint_needs(node):
    node.mix(Node.checkpoint)
    node.kill()
    for _ in range(2):
        with pytest.raises(UnusableStateError) as refused:
            node.start()
        assert "copied or replaced" in refused.value.why


def test_a_sound_copy_is_kept_and_scanned_only_once(node):
    node.checkpoint()
    node.proxy.add("b")
    node.restart()
    assert (len(node.rows()), node.events) == (2, [])
    assert not node.directories.is_copy(node.file.parent)


@pytest.mark.slow
def test_a_moved_volume_starts_after_a_restore_and_with_computed_indexes(tmp_path):
    kind = with_schema(
        Sql.schema[1],
        "ALTER TABLE t ADD day TEXT DEFAULT '2020-01-02' CHECK (random() IS NOT NULL);"
        "CREATE INDEX by_day ON t (substr(day, 1, 4), lower(name));"
        "CREATE VIRTUAL TABLE words USING fts5 (text)",
    )
    node = Node(kind, tmp_path)
    node.proxy.add("a")
    node.proxy.run("INSERT INTO words VALUES ('some text')")
    node.snapshot()
    node.kill()
    shutil.rmtree(node.file.parent)
    node.start()
    for name in "bc":
        node.proxy.add(name)
        node.restart()
        assert node.events == []
        node.checkpoint()
    assert len(node.rows()) == 3
    node.replica.close()


@pytest.mark.parametrize("record", [b"", b"\0\xff", b"2 of a later release\n"])
def test_an_unknown_record_is_replaced(node, record):
    node.checkpoint()
    node.file.with_name(OPEN_FILE).write_bytes(record)
    node.restart()
    assert (len(node.rows()), node.events) == (1, [])
    assert node.file.with_name(OPEN_FILE).read_bytes().startswith(b"1 ")


@pytest.mark.parametrize("is_of_earlier_release", [False, True])
def test_a_copy_without_the_record_is_not_scanned(node, monkeypatch, is_of_earlier_release):
    monkeypatch.setattr(DatabaseMachine, "verify", lambda _: pytest.fail("a scan"))
    (node.file.with_name(OPEN_FILE).unlink if is_of_earlier_release else node.runner.close)()
    node.kill()
    node.start()
    assert len(node.rows()) == 1


@pytest.mark.parametrize("is_wal", [False, True])
def test_the_main_files_inode_number_alone_proves_nothing(node, is_wal):
    path = wal_of(node.file) if is_wal else node.directory / "member.json"
    changed_ns = path.stat().st_ctime_ns
    shutil.copy2(path, node.directory / "copy").replace(path)
    while path.stat().st_ctime_ns == changed_ns:  # the kernel's clock for files is coarse
        path.touch()
    assert node.directories.is_copy(node.file.parent)
