"""What a backup records besides the data, and what a restore refuses. No process is started."""

import gzip
import io
import json
import os

import msgspec
import pytest

from tests.support.data_directories import append, make_cluster, noop, payload
from tests.support.restores import record_starts
from zraft.cli.main import main
from zraft.cluster.backup.backups import keys_in, origin_of, save_backup
from zraft.cluster.backup.restore import changed_settings, settings_of
from zraft.cluster.checks.gateways import INSECURE
from zraft.cluster.checks.settings import Difference
from zraft.cluster.provision.bootstrap import claim_address
from zraft.cluster.provision.hosts_file import new_entries, render_hosts_file
from zraft.core.model import EntryType
from zraft.errors import ConfigError
from zraft.machine.authorized_keys import AddKey, RevokeKey
from zraft.machine.levels import encode_level
from zraft.protocol.entries import pack
from zraft.storage.backups import open_backup
from zraft.topology.keys import read_key_pair
from zraft.topology.paths import advisor_for

SETTINGS = {"store": {"max_bytes": 8 << 30}, "testing": {"faults": "refused"}}
REKEYED = new_entries(["127.0.0.1"])
KEYS = [
    RevokeKey(REKEYED.hosts[0].key_pair.public),
    AddKey(b"l" * 32, b"client", b"laptop", 0, 0),
    AddKey(b"r" * 32, b"admin", b"revoked", 0, 0),
    RevokeKey(b"r" * 32),
    AddKey(b"e" * 32, b"join", b"expired", 1, 0),
    AddKey(b"i" * 32, b"join", b"invitation", 60_000, 0),
]


@pytest.fixture
def save(tmp_path, monkeypatch):
    """Return a function that saves b.zbak. The machine that restores it has no cluster."""
    for name in [name for name in os.environ if name.startswith("ZRAFT_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path / "new"))
    monkeypatch.chdir(tmp_path)

    def saved(settings=SETTINGS, level=6):
        cluster = make_cluster(tmp_path / "old", nodes=1)
        entries = [payload(1, encode_level(level), EntryType.LEVEL)]
        entries += [payload(1, msgspec.msgpack.encode(key), EntryType.ACCESS) for key in KEYS]
        with cluster.log("n1") as wal:
            append(wal, 1, 1, entries)
            append(wal, len(entries) + 1, 2, [noop(2)])  # 10 ms later
        origin = origin_of(msgspec.structs.replace(cluster.file, settings=settings))
        path, index = tmp_path / "b.zbak", len(entries) + 1
        save_backup(cluster.place.directory / "n1", path, origin, index=index, writing=False)
        return open_backup(path)

    return saved


def test_verify_shows_the_settings_and_the_valid_keys(save, capsys):
    save({**SETTINGS, "machine": {"directory": "/opt"}})
    assert main(["backup", "verify", "b.zbak"]) == 0
    said = capsys.readouterr().out
    assert 'except store.max_bytes = 8589934592, testing.faults = "refused"\n' in said
    assert "  laptop (client), invitation (join)\n" in said
    assert "matches the loaded state" in said


def test_verify_does_not_pass_a_state_that_it_could_not_compare(save, capsys, monkeypatch):
    monkeypatch.setattr("zraft.machine.kv.store.KV.digest", lambda _self: None)
    save()
    assert main(["backup", "verify", "b.zbak"]) == 0
    assert "state not compared" in capsys.readouterr().out


@pytest.mark.parametrize("level", [2, 5])
def test_a_state_of_an_earlier_level_keeps_the_format_that_its_release_reads(save, level):
    backup = save(level=level)
    assert pack([1, b"t", b"zraft.machine.kv:KV", b""]) in backup.path.read_bytes()
    assert changed_settings(backup, SETTINGS) is None
    assert len(keys_in(backup)) == (2 if level == 5 else 0)
    with pytest.raises(ConfigError, match="has no settings"):
        settings_of(backup, "", "")


def test_a_mistyped_setting_does_not_spoil_a_backup(save):
    backup = save({"timing": {"heartbeat_ms": 0.5, "pre_vote": False}})
    assert backup.origin.settings == {"timing": {"pre_vote": False}}


def test_a_setting_of_a_newer_version_is_shown_and_never_dropped_silently(save):
    backup = save({**SETTINGS, "later": {"key": 1}})
    assert changed_settings(backup, SETTINGS) == [Difference("later.key", 1, None)]
    with pytest.raises(ConfigError) as refused:
        settings_of(backup, "", "")
    assert "later.key" in refused.value.why


@pytest.mark.parametrize(
    ("saved", "restored"),
    [
        ("10.0.0.1:2379", "10.9.0.1:2379"),
        ("0.0.0.0:1", "0.0.0.0:1"),
        ("127.0.0.1:1", "127.0.0.1:1"),
    ],
)
def test_gateways_listen_on_the_restoring_host(save, saved, restored):
    backup = save({"etcd": {"listen": saved}})
    assert settings_of(backup, "10.9.0.1", "")["etcd"]["listen"] == restored


@pytest.mark.parametrize(
    ("flags", "code", "text"),
    [
        ("--with-settings", 78, "has no settings"),
        ("-n 99", 2, "cannot have 99 nodes"),
        ("--dir data", 2, "exclude each other"),
        ("--http nonsense", 2, "not a valid listen address"),
        ("--absent nobody", 2, "not in the hosts file"),
    ],
)
def test_a_refused_restore_leaves_nothing(save, tmp_path, capsys, flags, code, text):
    save(level=5)
    assert main(["host", "keys", "127.0.0.1"]) == 0
    (tmp_path / "hosts.toml").write_text(capsys.readouterr().out)
    before = {*tmp_path.rglob("*")}
    line = f"backup restore b.zbak --hosts hosts.toml --host 127.0.0.1 --yes {flags}"
    assert main(line.split()) == code
    assert text in capsys.readouterr().err
    assert {*tmp_path.rglob("*")} == before


@pytest.mark.parametrize("insecure", [False, True])
def test_a_restore_that_opens_an_insecure_port_says_so(save, monkeypatch, capsys, insecure):
    save({"etcd": {"listen": "0.0.0.0:1", "insecure": insecure}})
    record_starts(monkeypatch)
    assert main("backup restore b.zbak --with-settings --yes --json -C shop".split()) == 0
    warnings = json.loads(capsys.readouterr().out)["warnings"]
    assert (f"{INSECURE}; zraft -C shop cluster up --etcd off closes it" in warnings) == insecure


@pytest.mark.parametrize(
    ("variable", "faults"),
    [("", "refused"), ("READS_LEASE=1", "refused"), ("TESTING_FAULTS=allowed", "allowed")],
)
def test_a_restore_refuses_faults_if_its_backup_did(save, monkeypatch, variable, faults):
    save()
    if variable:
        monkeypatch.setenv(*f"ZRAFT_{variable}".split("="))
    started = record_starts(monkeypatch)
    assert main("backup restore b.zbak --yes --json".split()) == 0
    assert started[0].settings["testing"]["faults"] == faults


def test_a_hosts_file_with_a_revoked_key_is_refused(save, tmp_path, capsys):
    save()
    (tmp_path / "hosts.toml").write_text(render_hosts_file(REKEYED))
    assert main("backup restore b.zbak --hosts hosts.toml --host 127.0.0.1".split()) == 5
    assert "has revoked the key" in capsys.readouterr().err


def test_a_refused_recovery_leaves_no_backup_in_the_way_of_the_next(save, tmp_path, capsys):
    cluster = make_cluster(tmp_path / "lost")
    with cluster.log("n1") as wal:
        append(wal, 1, 1, [noop(1)])
    survivor = str(cluster.place.directory / "n1")
    assert main(["doctor", survivor, "--new-cluster", "x", "-n", "99", "--accept-loss"]) == 2
    assert "cannot have 99 nodes" in capsys.readouterr().err
    assert [*(tmp_path / "new").iterdir()] == []


def test_the_advice_to_confirm_keeps_the_flags(save, capsys):
    path = save().path
    flags = "--nodes 3 --with-settings --host 127.0.0.1 --etcd off"
    assert main(["backup", "restore", "b.zbak", *flags.split(), "--no-input", "--json"]) == 2
    said = capsys.readouterr()
    advice = json.loads(said.out or said.err)["error"]["try"]
    assert advice == [f"zraft -C default backup restore {path} {flags} --yes"]


def test_a_cluster_without_tcp_takes_its_key_and_port_from_a_hosts_file(tmp_path):
    cluster = make_cluster(tmp_path / "state", nodes=1)
    hosts = new_entries(["127.0.0.1:22100"])
    link = cluster.place.directory
    place = claim_address(link, hosts, "127.0.0.1", (), advisor_for(link), pytest.fail)
    assert place == ("127.0.0.1", 22100)
    assert read_key_pair(link) == hosts.hosts[0].key_pair


@pytest.mark.parametrize("verb", ["verify", "restore"])
def test_a_named_pipe_is_refused_with_its_reason(save, capsys, verb):
    os.mkfifo("pipe")
    assert main(["backup", verb, "pipe"]) == 74
    assert "cannot be read from a pipe by its name" in capsys.readouterr().err


def test_no_advice_names_the_deleted_copy_of_standard_input(save, monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(gzip.compress(b"backup"))))
    assert main(["backup", "verify", "-"]) == 65
    assert "gzip -dc - > FILE" in capsys.readouterr().err


def test_no_host_is_absent_without_a_hosts_file(save, capsys):
    save()
    assert main(["backup", "restore", "b.zbak", "--absent", "b"]) == 2
    assert "--absent needs --hosts" in capsys.readouterr().err


def test_a_file_may_be_called_like_standard_input(save, monkeypatch):
    monkeypatch.setattr("sys.stdin", None)
    save().path.rename("-")
    assert main(["backup", "verify", "./-"]) == 0
    assert main(["backup", "verify", "-"]) == 74


@pytest.mark.parametrize("given", ["", "member", "member/snap", "member/wal"])
def test_each_directory_of_etcd_gets_the_path_of_its_database(save, tmp_path, capsys, given):
    for name in ("snap", "wal"):
        (tmp_path / "etcd/member" / name).mkdir(parents=True)
    (database := tmp_path / "etcd/member/snap/db").touch()
    assert main(["backup", "verify", f"etcd/{given}"]) == 74
    assert database.samefile(
        capsys.readouterr().err.split("zraft -C default backup restore ")[1].split()[0]
    )
