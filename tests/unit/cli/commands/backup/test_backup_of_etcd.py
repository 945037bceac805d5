"""What the backup commands say about a snapshot of etcd, and what they refuse."""

import gzip
import json
import os
import sys
from pathlib import Path

import pytest

from tests.support.etcd_files import database, delete, lease, message, put, with_hash
from zraft.cli.main import main
from zraft.cli.output import Output
from zraft.cluster.backup.etcd_backups import EtcdBackup, first_names
from zraft.cluster.backup.restore import resumed_revision
from zraft.cluster.backup.sources import read_source
from zraft.errors import Conflict, ForeignDataError
from zraft.machine.base import Ctx
from zraft.machine.kv.commands import MAX_KEY_BYTES
from zraft.machine.kv.store import KV
from zraft.machine.replica import Replica
from zraft.machine.rights.ranges import Mode
from zraft.protocol.wire import MAX_LARGE_REQUEST_BYTES
from zraft.storage.directory import NamedMember, create_member
from zraft.storage.etcd_snapshots.accounts import EtcdRole, EtcdUser, encode_role, encode_user
from zraft.storage.etcd_snapshots.records import bytes_field
from zraft.topology.paths import ClusterFile, render_cluster_file
from zraft_supervisor.seeding import Seeder

FILE = Path("snapshot.db")
BUCKETS = {
    "key": [put(2, b"a"), delete(3, b"a"), put(4, b"b", bytes(99_000), lease=7), put(5, b"c")],
    "lease": [lease(7, 60)],
    "cluster": [(b"clusterVersion", b"3.5.0")],
    "authUsers": [(b"root", b""), (b"kube", b"")],
    "authRoles": [(b"root", b"")],
}


@pytest.fixture(autouse=True)
def _without_clusters(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith("ZRAFT_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)


def test_verify_says_what_is_taken_and_what_is_left_out(capsys):
    FILE.write_bytes(with_hash(database(**BUCKETS)))
    assert main(["backup", "verify", "snapshot.db"]) == 0
    said = capsys.readouterr()
    assert "etcd 3.5.0\n" in said.out
    assert "2 keys and 1 lease at revision 5\n" in said.out
    assert "the history (2 changes), users (kube, root), roles (root)" in said.out
    assert not said.err
    assert main(["backup", "verify", "snapshot.db", "--json"]) == 0
    document = json.loads(capsys.readouterr().out)
    assert (document["compared"], document["etcd"]["sha256"]) == (
        "hash",
        FILE.read_bytes()[-32:].hex(),
    )


def test_a_copied_database_is_taken_on_request_with_its_warnings(capsys):
    others = {"lease": [], "alarm": [(message(9, 2), b"")]}
    FILE.write_bytes(bytes(4096) + database(**BUCKETS | others)[4096:])
    assert main(["backup", "verify", "snapshot.db", "--skip-hash-check"]) == 0
    said = capsys.readouterr().err
    for words in ("no hash", "CORRUPT", "meta pages", "the lease of 1 key"):
        assert words in said


@pytest.mark.parametrize("is_enabled", [False, True])
def test_users_are_kept_unasked_if_etcd_required_a_login(is_enabled):
    accounts = {
        "auth": [(b"authEnabled", bytes([is_enabled]))],
        "authUsers": [(b"root", encode_user(EtcdUser("root", b"", ["root"])))],
    }
    FILE.write_bytes(with_hash(database(**accounts)))
    sections = dict(
        read_source(FILE, Output(stdout=sys.stdout, stderr=sys.stderr, environ={})).etcd.sections()
    )
    assert ("users" in sections) == is_enabled


REFUSALS = {
    "--skip-hash-check": (database(**BUCKETS), [], 65),
    "wrong hash": (database(**BUCKETS) + bytes(32), ["--skip-hash-check"], 65),
    "gzip -dc": (gzip.compress(with_hash(database())), [], 65),
    "never has any": (with_hash(database()), ["--with-settings"], 78),
    "(8,193 + 1 bytes)": (with_hash(database(key=[put(2, b"k" * (MAX_KEY_BYTES + 1))])), [], 65),
    '"big" (3 + 1,638,400 bytes)': (
        with_hash(database(key=[put(2, b"big", bytes(MAX_LARGE_REQUEST_BYTES))])),
        [],
        65,
    ),
    "leave out --with-users": (
        with_hash(database(authRoles=[(b"r", encode_role(EtcdRole("r" * 300, [])))])),
        ["--with-users"],
        65,
    ),
    "is not UTF-8": (with_hash(database(authUsers=[(b"u", b"\n\1\xff")])), ["--with-users"], 65),
    "no room for later ones": (with_hash(database(key=[put(2**63 - 1, b"k")])), [], 65),
    "ZRAFT_STORE_MAX_BYTES=2MiB": (with_hash(database(key=[put(2, b"k", bytes(1 << 20))])), [], 78),
}


@pytest.mark.parametrize("cause", REFUSALS)
def test_a_refused_restore_creates_nothing(cause, capsys, monkeypatch):
    data, flags, code = REFUSALS[cause]
    FILE.write_bytes(data)
    monkeypatch.setenv("ZRAFT_STORE_MAX_BYTES", "1MiB")
    assert main(["backup", "restore", "snapshot.db", "--yes", *flags]) == code
    assert cause in capsys.readouterr().err
    assert not Path("home").exists()


def test_what_exceeds_a_limit_only_in_the_history_does_not_matter():
    key = b"k" * (MAX_KEY_BYTES + 1)
    FILE.write_bytes(database(key=[put(2, key), delete(3, key), put(4, key[1:])]))
    assert len(EtcdBackup(FILE).snapshot) == 1


def test_the_state_is_byte_for_byte_that_of_a_store_with_these_keys():
    FILE.write_bytes(database(**BUCKETS))
    backup, store = EtcdBackup(FILE), KV()
    replica = Replica(store)
    replica.restore(Ctx(1, 1, 0), backup.sections())
    assert [one for one in replica.snapshot() if one[1]] == [*backup.sections()]
    assert (replica.digest(), store.size_bytes) == (backup.backup.meta.digest, backup.store_bytes)


def test_an_interrupted_restore_does_not_continue_with_another_file(tmp_path):
    def seeder(value):
        FILE.write_bytes(database(key=[put(2, b"k", value)]))
        return Seeder(FILE, "n1", lambda _progress: None)

    ids = {"member_id": 1, "cluster": "c", "cluster_id": 1, "members": [NamedMember("n1", 1)]}
    create_member(tmp_path, "n1", **ids, seed=seeder(b"monday").seed)
    seeder(b"monday").check_seeded(tmp_path / "n1")
    with pytest.raises(ForeignDataError, match="was replaced"):
        seeder(b"tuesday").check_seeded(tmp_path / "n1")


@pytest.mark.parametrize("data", [with_hash(database()), b"zSNP\x01\xff"], ids=["etcd", "zraft"])
def test_import_names_the_command_for_a_snapshot(data, capsys):
    FILE.write_bytes(data)
    assert main(["kv", "import", "snapshot.db", "--dry-run"]) == 2
    said = capsys.readouterr().err
    assert "zraft -C NAME backup restore snapshot.db" in said
    assert "UTF-8" not in said


@pytest.mark.parametrize("end", [b"\0", b"m"])
def test_a_permission_from_the_empty_key_permits_nothing_as_in_etcd(end):
    role = bytes_field(1, b"r") + bytes_field(2, bytes_field(3, end))
    FILE.write_bytes(database(authUsers=[], authRoles=[(b"r", role)]))
    backup, replica = EtcdBackup(FILE, secret=bytes(32)), Replica(KV())
    replica.restore(Ctx(1, 1, 0), backup.sections())
    assert replica.users.roles["r"].rights == ()
    assert any(text.endswith("these roles: r") for text in backup.warnings())


def test_odd_users_of_etcd_keep_their_rights_and_only_on_request():
    rights = [(b"a", b"c", "READ"), (b"a", b"c", "WRITE"), (b"z", b"b", "READ")]
    users = [(b"u", encode_user(EtcdUser("u", b"hash", ("gone", "r"))))]
    FILE.write_bytes(
        database(authUsers=users, authRoles=[(b"r", encode_role(EtcdRole("r", rights)))])
    )
    assert "users" not in dict(EtcdBackup(FILE).sections())
    backup, replica = EtcdBackup(FILE, secret=bytes(32)), Replica(KV())
    replica.restore(Ctx(1, 1, 0), backup.sections())
    assert replica.digest() == backup.backup.meta.digest
    assert replica.users.roles["r"].rights == ((b"a", b"c", Mode.READWRITE),)
    assert (replica.users.users["u"].roles, replica.users.is_enabled) == (("r",), False)


def test_an_interrupted_restore_continues_with_its_own_choices(tmp_path):
    assert resumed_revision(tmp_path, 0, with_users=False) is None
    file = ClusterFile(1, "c", "0" * 16, "ipc", "/run", 0, False, restored_revision=70)
    (tmp_path / "cluster.toml").write_text(render_cluster_file(file))
    assert resumed_revision(tmp_path, 69, with_users=False) == 70
    for above, with_users in (70, False), (0, True):
        with pytest.raises(Conflict, match="other flags"):
            resumed_revision(tmp_path, above, with_users=with_users)


def test_a_converted_file_seeds_the_same_bytes_and_may_vanish(tmp_path):
    def seeded(name):
        ids = {"member_id": 1, "cluster": "c", "cluster_id": 1, "members": [NamedMember("n1", 1)]}
        (tmp_path / name).mkdir()
        create_member(tmp_path / name, "n1", **ids, seed=seeder.seed)
        return next((tmp_path / name).rglob("*.snap")).read_bytes()

    FILE.write_bytes(database(**BUCKETS))
    with EtcdBackup(FILE).converted(tmp_path / "scratch", nodes=1) as converted:
        FILE.write_bytes(b"not read again")
        seeder = Seeder(FILE, "n1", lambda _progress: None, converted=converted)
        first = seeded("first")
    assert not converted.parent.exists()
    FILE.write_bytes(database(**BUCKETS))
    assert seeded("second") == first


@pytest.mark.parametrize(("scratch", "nodes"), [("scratch", 1 << 50), ("snapshot.db/scratch", 1)])
def test_a_file_is_not_converted_without_room_or_a_directory(scratch, nodes):
    FILE.write_bytes(database(**BUCKETS))
    with EtcdBackup(FILE).converted(Path(scratch), nodes) as converted:
        assert converted is None


def test_two_restores_under_one_name_keep_their_conversions_apart():
    FILE.write_bytes(database(**BUCKETS))
    backup, scratch = EtcdBackup(FILE), Path("scratch")
    with backup.converted(scratch, 1) as first:
        with backup.converted(scratch, 1) as second:
            assert first != second
        assert first.exists()


def test_a_long_list_of_users_says_how_many_are_not_shown():
    assert first_names([*"abcdefg"]) == "a, b, c, d, e and 2 more"
    assert first_names([]) == "none"
