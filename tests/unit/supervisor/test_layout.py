"""Directories and the cluster file: private, repeatable, and removed without touching the rest."""

import os
import socket
import stat
from pathlib import Path

import msgspec
import pytest

from tests.support.ports import own_address
from zraft.cluster.checks.refusals import check_data_dir, check_platform, check_same
from zraft.cluster.connect.ports import free_block, parse_host, parse_listen
from zraft.cluster.connect.supervisors.ownership import runs_node
from zraft.cluster.connect.supervisors.record import read_state, rows_without_supervisor
from zraft.config import Config, to_jsonable
from zraft.errors import ConfigError, ControlError, ForeignDataError, StorageError, ZraftError
from zraft.protocol.supervisor import LastExit, NodeRecord, StateFile, Up
from zraft.storage.files import OsFiles
from zraft.system.procfs import file_system
from zraft.topology.addresses import FIRST_PORT, PORTS_PER_CLUSTER
from zraft.topology.keys import KEY_FILE, read_key_pair
from zraft.topology.paths import ClusterFile, read_cluster_file, render_cluster_file
from zraft_supervisor.creation import (
    make_members,
    new_cluster,
    with_address,
    with_keys,
    with_settings,
    write_cluster_file,
)
from zraft_supervisor.layout import (
    EPHEMERAL_PREFIX,
    ClusterDirs,
    make_cluster_dirs,
    make_private,
    remove_data,
)
from zraft_supervisor.state import StateStore


@pytest.fixture
def link(tmp_path: Path) -> Path:
    """STATE/c, which is not there yet."""
    return tmp_path / "state" / "c"


def made(link: Path, **wishes: object) -> tuple[ClusterDirs, ClusterFile]:
    """Make a place and describe a cluster of three in it."""
    place = make_cluster_dirs(link, data=None, ephemeral=False)
    up = msgspec.convert({"type": "up", "name": "c", "nodes": 3, **wishes}, Up)
    return place, new_cluster(place, up, {"XDG_RUNTIME_DIR": "/tmp/zrt"})


def ignore(_step: str) -> None:
    """Take no notice of a step."""


def test_a_place_is_private_and_may_be_made_again(link: Path) -> None:
    """Every directory has mode 0700; a second time is the same place."""
    place = make_cluster_dirs(link, data=None, ephemeral=False)
    for path in (link, link / "supervisor"):
        assert stat.S_IMODE(path.stat().st_mode) == 0o700
    assert make_cluster_dirs(link, data=None, ephemeral=False) == place


@pytest.mark.parametrize("elsewhere", [False, True], ids=["in STATE", "--dir"])
def test_the_names_that_lead_to_a_cluster_are_synced(link, tmp_path, monkeypatch, elsewhere):
    """A synced log is of no use if a power cut takes a directory above it, or the link."""
    synced = set()
    monkeypatch.setattr(OsFiles, "fsync", lambda _, fd: synced.add(os.fstat(fd).st_ino))
    data = tmp_path / "disk" / "data" if elsewhere else None
    place = make_cluster_dirs(link, data=data, ephemeral=False)
    changed = tmp_path, link.parent, place.directory.parent, place.directory
    assert {path.stat().st_ino for path in changed} <= synced


def test_links_files_and_open_directories_are_refused(tmp_path: Path) -> None:
    """78: who can write there, or lead us elsewhere, can pretend to be a node."""
    (tmp_path / "real").mkdir(mode=0o700)
    (tmp_path / "link").symlink_to(tmp_path / "real")
    (tmp_path / "file").touch()
    (tmp_path / "open").mkdir(mode=0o700)
    (tmp_path / "open").chmod(0o750)
    for name in ("link", "file", "open"):
        with pytest.raises(ConfigError) as caught:
            make_private(tmp_path / name)
        assert caught.value.exit_code == 78
        assert caught.value.why
        assert caught.value.try_


def test_what_the_disk_refuses_is_a_storage_error(tmp_path: Path) -> None:
    """74 with the path: here a file stands where a directory has to be made."""
    (tmp_path / "file").touch()
    with pytest.raises(StorageError) as caught:
        make_private(tmp_path / "file" / "below")
    assert caught.value.exit_code == 74
    assert str(tmp_path) in caught.value.what


def test_a_lost_ephemeral_directory_is_replaced_and_a_lost_disk_is_not(
    link: Path, tmp_path: Path
) -> None:
    """/tmp was cleaned: begin anew. Any other target that is gone may be a disk not mounted."""
    make_cluster_dirs(tmp_path / "state" / "other", data=None, ephemeral=False)
    link.symlink_to(tmp_path / f"{EPHEMERAL_PREFIX}gone")
    assert make_cluster_dirs(link, data=None, ephemeral=False).directory == link
    lost = link.with_name("lost")
    lost.symlink_to(tmp_path / "disk")
    with pytest.raises(StorageError, match="does not exist"):
        make_cluster_dirs(lost, data=None, ephemeral=False)


def test_removing_a_cluster_leaves_what_is_not_its_own(link: Path, tmp_path: Path) -> None:
    """In a directory given with --dir, other files stay; the link in STATE goes."""
    data = tmp_path / "data"
    place = make_cluster_dirs(link, data=data, ephemeral=False)
    _, cluster = made(link)
    write_cluster_file(place.directory, cluster)
    make_members(place, cluster, ignore)
    (data / "notes.txt").touch()
    remove_data(place, cluster)
    assert os.listdir(data) == ["notes.txt"]
    assert not os.path.lexists(link)


def test_a_cluster_file_is_read_back_as_it_was_written(link: Path) -> None:
    """Strings with quotes and backslashes, integers and booleans; every key is there."""
    place, cluster = made(link)
    odd = msgspec.structs.replace(cluster, socket_dir='/tmp/a "b" \\c ü')
    write_cluster_file(place.directory, odd)
    assert read_cluster_file(place.directory) == odd
    expected = to_jsonable(Config())
    del expected["etcd"], expected["replication"]["thrifty"]  # 0.4.3 would refuse them
    del expected["store"]["max_txn_operations"], expected["machine"]["objects"]  # and 0.5.0 these
    del expected["metrics"]  # and 0.8.0 this
    assert cluster.settings == expected
    assert render_cluster_file(cluster).startswith("#")


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ('member_id = "', 'member_id = "x'),
        ('cluster_id = "', 'cluster_id = "0x'),
        ('name = "n1"', 'name = "../n1"'),
        ('name = "n1"', 'name = ""'),
        ('name = "n1"', "name = 1"),
        ("new = true", "new = 1"),
        ("[[members]]", "[[member]]"),
    ],
)
def test_a_cluster_file_that_was_edited_wrongly_is_refused_with_its_place(
    link: Path, old: str, new: str
) -> None:
    """No command reads on with half of it, or ends in a traceback."""
    place, cluster = made(link)
    write_cluster_file(place.directory, cluster)
    path = place.directory / "cluster.toml"
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new, 1))
    with pytest.raises(ForeignDataError, match="is not a cluster file") as caught:
        read_cluster_file(place.directory)
    assert caught.value.why


def test_ids_are_random_and_different(link: Path) -> None:
    """Cluster id and member ids: 64 bits each, never the same twice."""
    _, one = made(link)
    _, two = made(link)
    ids = [file.cluster_id for file in (one, two)]
    ids += [member.member_id for file in (one, two) for member in file.members]
    assert len(set(ids)) == 8
    assert all(len(text) == 16 and int(text, 16) for text in ids)


def test_a_known_member_never_gets_a_directory_again(link: Path) -> None:
    """Only members that the file lists as new are made; making them twice changes nothing."""
    place, cluster = made(link)
    write_cluster_file(place.directory, cluster)
    make_members(place, cluster, ignore)
    known = make_members(place, cluster, ignore)  # as after a crash before the second file
    assert not any(member.new for member in known.members)
    assert read_cluster_file(place.directory) == known
    for path in sorted((link / "n2").rglob("*"), reverse=True):
        path.rmdir() if path.is_dir() else path.unlink()
    (link / "n2").rmdir()
    make_members(place, known, ignore)
    assert not (link / "n2").exists()


@pytest.mark.parametrize("wish", [{"nodes": 5}, {"transport": "tcp"}, {"ephemeral": True}])
def test_up_with_other_options_than_the_cluster_has_is_refused(
    link: Path, wish: dict[str, object]
) -> None:
    """2, and at least one command that goes on."""
    _, cluster = made(link)
    with pytest.raises(ControlError) as caught:
        check_same(msgspec.convert({"type": "up", "name": "c", **wish}, Up), cluster)
    assert caught.value.try_
    check_same(Up(name="c", nodes=3, transport="ipc"), cluster)


def test_settings_are_completed_checked_and_fixed_while_nodes_run(link: Path) -> None:
    """A part is completed by the defaults; nonsense is refused; so is a change under way."""
    _, cluster = made(link)
    same = with_settings(Up(name="c", settings={"timing": {}}), cluster, alive=True)
    assert same is cluster
    other = Up(name="c", settings={"timing": {"heartbeat_ms": 10}})
    assert with_settings(other, cluster, alive=False).settings["timing"]["heartbeat_ms"] == 10
    with pytest.raises(ControlError, match="other settings"):
        with_settings(other, cluster, alive=True)
    for wrong in ({"timing": {"heartbeat_ms": 500}}, {"timing": {"beat": 1}}):
        with pytest.raises(ZraftError) as caught:
            made(link, settings=wrong)
        assert caught.value.exit_code == 78


@pytest.mark.parametrize(
    ("system", "release"),
    [("linux", "5.3.18"), ("linux", "")],
)
def test_another_platform_is_refused_with_one_sentence(system: str, release: str) -> None:
    """78; Linux 5.4, WSL2's kernels and odd local versions are taken."""
    with pytest.raises(ConfigError) as caught:
        check_platform(system, release)
    assert "needs Linux 5.4 or newer" in caught.value.what
    for good in ("5.4.0-150-generic", "5.15.133.1-microsoft-standard-WSL2", "6.18.44-fc", "10.0"):
        check_platform("linux", good)


def test_a_cluster_is_in_one_place(link: Path, tmp_path: Path) -> None:
    """--dir must agree with where it is; --ephemeral and --dir exclude each other."""
    make_cluster_dirs(link, data=None, ephemeral=False)
    check_data_dir(link, link, ephemeral=False)
    for data, ephemeral in ((tmp_path, False), (link, True)):
        with pytest.raises(ControlError):
            check_data_dir(link, data, ephemeral=ephemeral)


@pytest.mark.needs("linux")
def test_tcp_ports_are_below_the_range_that_connections_take_theirs_from() -> None:
    """A port that a connection may take can connect to itself."""
    host = own_address(1)
    port = free_block(host, 9, 77)
    assert port >= 21000
    assert port + PORTS_PER_CLUSTER <= 32768
    assert free_block(host, 9, 77) == port
    with socket.socket() as taken:
        # A connection of another test that ended a moment ago may have left this port waiting.
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        taken.bind((host, port + 3))
        taken.listen()
        other = free_block(host, 9, 77)
        assert other != port
        assert (other - port) % PORTS_PER_CLUSTER == 0


def test_a_cluster_over_tcp_gets_ports_and_a_key_once(link: Path) -> None:
    """Also one from before 0.3.0, which had neither; a crash before the cluster file is no harm."""
    place, described = made(link, transport="tcp")
    cluster = with_keys(place, described)
    assert cluster.key == read_key_pair(place.directory).public.hex()
    assert (cluster.host, cluster.base_port >= FIRST_PORT) == ("127.0.0.1", True)
    assert stat.S_IMODE((place.directory / KEY_FILE).stat().st_mode) == 0o600
    assert with_keys(place, described) == cluster, "as after a crash before the cluster file"
    assert with_keys(place, cluster) is cluster
    write_cluster_file(place.directory, cluster)
    assert read_cluster_file(place.directory) == cluster
    remove_data(place, cluster)
    assert not link.exists()


@pytest.mark.needs("linux")
def test_a_cluster_moves_to_an_address_after_a_full_stop(link: Path) -> None:
    """From ipc, and from one address to another; members and key stay."""
    place, described = made(link)
    moved = with_keys(place, described, "127.0.0.2")
    assert (moved.transport, moved.host) == ("tcp", "127.0.0.2")
    assert moved.members == described.members
    again = with_keys(place, moved, "127.0.0.3", 31000)
    assert (again.host, again.base_port, again.key) == ("127.0.0.3", 31000, moved.key)
    assert with_keys(place, again, "127.0.0.3") is again
    behind = with_keys(place, again, "192.0.2.7", 31000, "0.0.0.0")
    assert behind.bound("tcp://192.0.2.7:31001") == "tcp://0.0.0.0:31001"
    assert with_keys(place, behind, "192.0.2.7") is behind
    assert with_keys(place, behind, "127.0.0.3", 31000) == again
    up = Up(name="c", host="127.0.0.2")
    with pytest.raises(ControlError, match=r"runs on 127.0.0.3:31000"):
        with_address(place, up, again, alive=True)
    assert with_address(place, Up(name="c"), again, alive=True) is again


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("127.0.0.1", ("127.0.0.1", 0)),
        ("127.0.0.2:21000", ("127.0.0.2", 21000)),
        ("[::1]:21100", ("::1", 21100)),
        ("DB1.example.net:21100", ("db1.example.net", 21100)),
    ],
)
@pytest.mark.needs("linux")
def test_an_address_of_this_machine(text: str, found: tuple[str, int]) -> None:
    """With and without a port."""
    assert parse_host(text, "--host") == found


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("db 1", "neither an IP address nor the name of a host"),
        ("", "neither an IP address nor the name of a host"),
        ("0.0.0.0", "means all addresses"),
        ("127.0.0.1:80", "cannot be the first port"),
        ("127.0.0.1:40000", "cannot be the first port"),
        ("127.0.0.1:x", "cannot be the first port"),
        ("192.0.2.7", "is not an address of this machine"),
    ],
)
def test_what_others_cannot_reach_is_refused(text: str, reason: str) -> None:
    """Before anything is written."""
    with pytest.raises(ControlError, match=reason):
        parse_host(text, "--host")


def test_a_machine_without_a_route_is_told_of_no_address(monkeypatch):
    def unreachable(*_):
        raise OSError

    monkeypatch.setattr("zraft.cluster.connect.ports.address_towards", unreachable)
    with pytest.raises(ControlError) as caught:
        parse_host("192.0.2.7", "--host")
    assert caught.value.why == "it has no default route"


def test_a_cluster_without_tcp_needs_no_key(link: Path) -> None:
    """No port, no file, and the same description."""
    place, cluster = made(link)
    assert with_keys(place, cluster) is cluster
    assert not (place.directory / KEY_FILE).exists()


def test_a_record_is_read_back_and_written_only_when_it_changed(link: Path) -> None:
    """Write, sync, rename; the same records again cost nothing."""
    place, cluster = made(link)
    store = StateStore(place.directory)
    assert store.load() == ({}, "")
    records = {
        name: NodeRecord(desired="up", last_exit=LastExit(pid=1, code=0)) for name in cluster.names
    }
    store.save(records)
    written = store.path.stat().st_ino
    store.save(dict(records))
    assert store.path.stat().st_ino == written
    assert StateStore(place.directory).load() == (records, "")


def test_times_of_another_boot_are_due_at_once(link: Path) -> None:
    """CLOCK_BOOTTIME begins anew: what was to be undone then is to be undone now."""
    place, _ = made(link)
    store = StateStore(place.directory)
    record = NodeRecord(desired="paused", until_ms=10**12, crashes_ms=[10**12])
    state = StateFile(format=1, boot_id="another", nodes={"n1": record})
    store.path.write_bytes(msgspec.json.encode(state))
    read = read_state(place.directory)
    assert read is not None
    assert (read.nodes["n1"].until_ms, read.nodes["n1"].crashes_ms) == (0, [])


@pytest.mark.parametrize("garbage", [b"", b"{", b"[]", b'{"format": 99}', b"\xff\xfe"])
def test_a_record_that_is_none_is_set_aside(link: Path, garbage: bytes) -> None:
    """It is kept beside, the reason is told, and rows come from the locks alone."""
    place, cluster = made(link)
    store = StateStore(place.directory)
    store.path.write_bytes(garbage)
    rows = rows_without_supervisor(place.directory, cluster)
    assert {row.state for row in rows.values()} == {"down"}
    records, reason = store.load()
    assert (records, bool(reason)) == ({}, True)
    assert store.path.with_name("state.json.broken").read_bytes() == garbage


def test_a_node_is_recognised_by_program_and_directory() -> None:
    """The command line of another directory, another program or none is not ours."""
    ours = ["python", "-P", "-m", "zraft.node", "--dir", "/s/c/n1", "--ready-fd", "7"]
    assert runs_node(ours, Path("/s/c/n1"), "zraft.node")
    assert not runs_node(ours, Path("/s/c/n2"), "zraft.node")
    assert not runs_node(["vim", "--dir", "/s/c/n1"], Path("/s/c/n1"), "zraft.node")
    assert not runs_node(["python", "-m", "zraft.node", "--dir"], Path("/s/c/n1"), "zraft.node")
    assert not runs_node([], Path("/s/c/n1"), "zraft.node")


MOUNTS = """\
1 0 254:0 / / rw,relatime - overlay overlay rw,lowerdir=/a
2 1 0:21 / /proc rw,nosuid - proc proc rw
3 1 8:1 / /mnt/my\\040disk rw master:1 - ext4 /dev/sda1 rw
4 1 0:30 / /mnt/my\\040disk/t rw - tmpfs tmpfs rw
"""


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/home/me", "overlay"),
        ("/mnt/my disk/zraft", "ext4"),
        ("/mnt/my disk/t/zraft", "tmpfs"),
        ("/mnt/my disk/tt", "ext4"),
        ("/process", "overlay"),
    ],
)
def test_the_type_of_a_file_system_is_that_of_the_longest_mount(path: str, kind: str) -> None:
    """`up` warns on tmpfs and overlay: what is synced there does not survive the machine."""
    assert file_system(Path(path), MOUNTS) == kind


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("21099", ("127.0.0.1", 21099)),
        ("0.0.0.0:80", ("0.0.0.0", 80)),
        ("[::1]:8080", ("::1", 8080)),
        ("::1", None),
        ("localhost:80", None),
        ("127.0.0.1", None),
        ("127.0.0.1:65536", None),
        ("192.0.2.1:80", None),  # not ours
        ("", None),
    ],
)
def test_where_a_host_listens_for_http(text: str, found: tuple[str, int] | None) -> None:
    """A port alone is one of the loopback."""
    if found is not None:
        assert parse_listen(text, "--http") == found
        return
    with pytest.raises(ControlError):
        parse_listen(text, "--http")


def test_the_root_of_a_new_file_system_counts_as_empty(tmp_path: Path) -> None:
    mount = tmp_path / "mount"
    mount.mkdir(mode=0o700)
    (mount / "lost+found").mkdir()
    assert make_cluster_dirs(tmp_path / "state/t", data=mount, ephemeral=False).directory == mount
