"""Each small file of the supervisor and of commands is synced, or its readers cope without it."""

import json
import os
import stat
import sys
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.data_directories import make_cluster
from tests.support.power import DAMAGES
from zraft.cli.main import main
from zraft.cluster.backup.last_backup import record_backup
from zraft.cluster.connect.contexts import use_access
from zraft.cluster.connect.credentials import AccessFile
from zraft.cluster.connect.supervisors.ownership import find_owner, last_exit_of, read_load_state
from zraft.cluster.connect.supervisors.record import find_supervisor, rows_without_supervisor
from zraft.cluster.lifecycle.aliases import owner_of
from zraft.cluster.logs.files import LogFiles
from zraft.cluster.members.membership import ReplacementNote
from zraft.cluster.provision import service
from zraft.cluster.provision.bootstrap import install_host_key
from zraft.cluster.provision.join import JoinOperation
from zraft.cluster.provision.rekey_files import remove_staged, stage
from zraft.events.writer import Telemetry
from zraft.lab.progress import add_done, read_progress
from zraft.node import process_files
from zraft.protocol.supervisor import NodeRecord, RecordBackup
from zraft.storage.directory import lock
from zraft.storage.files import OsFiles
from zraft.topology.hostnames import update_cached_ips
from zraft.topology.keys import Role, new_key_pair
from zraft.web.tokens import make_tokens
from zraft_supervisor import damage as rot
from zraft_supervisor import layout
from zraft_supervisor.faults import FaultRegistry
from zraft_supervisor.listener import note_move
from zraft_supervisor.state import StateStore

KEYS = new_key_pair()


class Disk:
    """Keeps only what was synced: the content of files, and the names in directories."""

    def __init__(self, root):
        self._root = root
        self._synced = {}  # by inode
        self._fds = []  # so that no inode is used twice

    def sync(self, file):
        fd = file if isinstance(file, int) else file.fileno()
        self._fds.append(os.dup(fd))
        found, path = os.fstat(fd), Path(f"/proc/self/fd/{fd}")
        if not stat.S_ISDIR(found.st_mode):
            self._synced[found.st_ino] = path.read_bytes()
        elif path.resolve().is_relative_to(self._root):
            self._synced[found.st_ino] = _names(path)

    def unsynced(self):
        """Return the files and directories that a power cut may change."""
        return [
            str(path.relative_to(self._root))
            for path in (self._root, *sorted(self._root.rglob("*")))
            if (now := _names(path) if path.is_dir() else path.read_bytes())
            != self._synced.get(path.stat().st_ino, type(now)())
        ]

    def close(self):
        for fd in self._fds:
            os.close(fd)


def _names(directory):
    return {path.name: path.lstat().st_ino for path in directory.iterdir()}


@pytest.fixture
def disk(tmp_path, monkeypatch):
    disk = Disk(tmp_path)
    for name, module in [*sys.modules.items()]:
        if name.startswith("zraft") and "fsync" in vars(module):
            monkeypatch.setattr(module, "fsync", disk.sync)
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(OsFiles, name, staticmethod(disk.sync))
    yield disk
    disk.close()


@pytest.mark.needs("linux")
def test_the_records_of_a_cluster_are_synced_and_so_is_their_removal(tmp_path, disk):
    directory = make_cluster(tmp_path / "state", nodes=1).place.directory
    note = ReplacementNote(directory, "n1")
    steps = {
        "cluster.toml, member.json": lambda: None,
        "state.json": lambda: StateStore(directory).save({"n1": NodeRecord(desired="up")}),
        "faults.json": lambda: FaultRegistry(directory, None, None, print)._change({}),
        "backup.json": lambda: record_backup(directory, RecordBackup(index=1, age_ms=0)),
        "copy.json": lambda: record_backup(directory, RecordBackup(0, 0, every_ms=10_000)),
        "rot.json": lambda: rot._record(directory / "n1", ["a flip"]),
        "moved": lambda: note_move(directory),
        "web.json": lambda: make_tokens(directory, "127.0.0.1:1"),
        "names.json": lambda: update_cached_ips(directory, {"a": ["127.0.0.1"]}),
        "rekey": lambda: stage(directory, KEYS, "ab" * 32),
        "end of rekey": lambda: remove_staged(directory),
        ".replacing.n1": lambda: note.write("1" * 16),
        "end of .replacing.n1": note.remove,
    }
    for name, step in steps.items():
        step()
        assert disk.unsynced() == [], name


def use(directory):
    fields = {"cluster": "t", "cluster_id": "1" * 16, "label": "a", "index": 1, "members": []}
    access = AccessFile(role=Role.CLIENT, secret=KEYS.secret.hex(), **fields)
    use_access("t", access, {"ZRAFT_HOME": str(directory.parent), "XDG_RUNTIME_DIR": "/run"})


COMMANDS = {
    "cluster use": use,
    "cluster join": lambda new: JoinOperation._identity(SimpleNamespace(_directory=new)),
    "cluster up --hosts": lambda new: install_host_key(new, SimpleNamespace(key_pair=KEYS)),
    "host install": lambda new: service.install(service.Unit(new / "a.service", "[Unit]")),
    "config init": lambda new: main(["config", "init", str(new.parents[1] / "zraft.toml")]),
}


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.needs("linux")
def test_what_a_command_creates_is_synced(tmp_path, disk, monkeypatch, command):
    monkeypatch.setattr(service, "_run", lambda *_: None)
    COMMANDS[command](tmp_path / "state" / "t")
    assert os.listdir(tmp_path)
    assert disk.unsynced() == []


@pytest.mark.needs("linux")
def test_an_interrupted_purge_never_leaves_a_cluster_without_members(tmp_path, disk, monkeypatch):
    made, seen = make_cluster(tmp_path, nodes=1), []
    monkeypatch.setattr(layout, "delete_member", lambda *_: seen.append(disk.unsynced()) or [])
    layout.remove_data(made.place, made.file)
    assert seen == [[]]


@pytest.mark.parametrize("damage", DAMAGES.values(), ids=DAMAGES)
def test_readers_cope_with_what_is_left_of_the_unsynced_notes(tmp_path, damage):
    made, home = make_cluster(tmp_path, nodes=1), {"ZRAFT_HOME": str(tmp_path)}
    directory, node = made.place.directory, made.place.directory / "n1"
    process_files.write_exit_file(node, code=0, reason="control")
    process_files.write_progress_file(node, "loading", 1)
    (node / "node.json").write_text(json.dumps(process_files.process_note(1)))
    layout.write_lock_file(made.place, made.file, "ipc://old", "")
    add_done("sync", home)
    for path in (*node.glob("[enp]*.json"), directory / "supervisor/lock", tmp_path / "lab.json"):
        damage(path)

    row = rows_without_supervisor(directory, made.file)["n1"]
    assert (row.state, row.last_exit, row.progress) == ("down", None, "")
    assert last_exit_of(node, os.getpid()).code is None
    assert read_load_state(node, os.getpid()).text == ""
    assert owner_of(made.place.link, made.file) == made.place.link
    assert read_progress(home).done == []
    fds = [lock(node), lock(directory / "supervisor")]
    try:
        assert find_owner(node).incarnation is None
        assert find_supervisor(directory) == (os.getpid(), "")
    finally:
        for fd in fds:
            os.close(fd)


def test_old_notes_prove_nothing_about_the_next_process(tmp_path):
    """After a boot, it may even have the same pid and start time."""
    old = process_files.process_note(1) | {"boot_id": "an earlier boot"}
    (tmp_path / "node.json").write_text(json.dumps(old))
    (tmp_path / "exit.json").write_text('{"pid": 1, "code": 0}')
    (tmp_path / "progress.json").write_text('{"pid": 1, "text": "loading", "steps": 1}')
    (tmp_path / "supervisor").mkdir()
    (tmp_path / "supervisor/lock").write_text('{"pid": 1, "endpoint": "ipc://a", "version": ""}')
    fds = [lock(tmp_path), lock(tmp_path / "supervisor")]
    try:
        assert find_owner(tmp_path).kind == "foreign"
        assert last_exit_of(tmp_path, os.getpid()).code is None
        assert read_load_state(tmp_path, os.getpid()).text == ""
        assert find_supervisor(tmp_path).endpoint == ""
    finally:
        for fd in fds:
            os.close(fd)


def zero_the_middle(path):
    content = path.read_bytes()
    path.write_bytes(content[:10] + bytes(len(content) - 20) + content[-10:])


@pytest.mark.parametrize("damage", [*DAMAGES.values(), zero_the_middle], ids=[*DAMAGES, "sector"])
def test_a_log_goes_on_after_a_cut_and_shows_no_zeros(tmp_path, damage):
    directory, versions = tmp_path / "supervisor", count(1)
    directory.mkdir()

    def run():
        version, telemetry = next(versions), Telemetry(directory, node="supervisor", cluster="t")
        telemetry.emit("supervisor.started", version=str(version))
        telemetry.close()
        with (directory / "err").open("a") as err:
            err.write(f"the last words of process {version}\n")

    run()
    for name in ("log.jsonl", "err"):
        damage(directory / name)
    run()
    files = LogFiles(tmp_path, None)
    lines = [line.fields for line in files.tails(1 << 20)[0]]
    files.close()
    assert [line["version"] for line in lines if "version" in line] == ["2"]
    assert any(line["msg"].endswith("the last words of process 2") for line in lines)
    assert not any("\0" in line["msg"] for line in lines)
