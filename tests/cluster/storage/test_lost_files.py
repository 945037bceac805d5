"""A running node replaces what a snapshot can. Other losses refuse a restart, and a stop warns."""

import os
import shutil
import signal

import pytest

import zraft
from tests.cluster.harness import read_events, wait_until
from tests.cluster.lifecycle.test_displaced import cli, pids_of, wait_for_exit
from tests.cluster.supervised import NAME, home
from zraft.cluster.restart import lost_files
from zraft.storage.files import FREE_BYTES
from zraft.storage.snapshots.files import kept_whole
from zraft.storage.snapshots.reader import verify_snapshot

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

COMPACTED = {"snapshot": {"trailing_entries": 0, "trailing_bytes": 0}}
SMALL_SEGMENTS = {"storage": {"segment_bytes": 4 << 20, "prealloc_bytes": 1 << 20}}


@pytest.fixture
def place(request):
    with home() as place:
        place.up(1, restart=False, settings=getattr(request, "param", COMPACTED))
        cli(place, "kv put a kept --timeout 30s")
        cli(place, "snapshot take all")
        yield place


def snapshot_of(place):
    return max(place.directory.glob("n1/snap/*.snap"))


def empty(path):
    os.truncate(path, 0)


def cut_short(path):
    os.truncate(path, 100_000)


def leave_dangling(path):
    """Stand for a file that was moved to another disk, linked, and later deleted there."""
    (link := path.with_name("link")).symlink_to("gone")
    link.rename(path)


def overwrite(path):
    with path.open("r+b") as file:
        file.seek(path.stat().st_size // 2)
        file.write(b"damage")


def rot(path):
    """Damage a file as a disk does, which leaves its time as it was."""
    before = path.stat()
    overwrite(copy := shutil.copy2(path, path.with_name("copy")))
    os.utime(copy, ns=(before.st_atime_ns, before.st_mtime_ns))
    copy.rename(path)


@pytest.mark.thorough
def test_a_deleted_or_emptied_snapshot_is_replaced_without_a_request(place):
    def taken():
        return sum(one["event"] == "snapshot.taken" for one in read_events(place.directory / "n1"))

    for count, lose in enumerate((os.unlink, empty, leave_dangling), 2):
        lose(snapshot_of(place))
        wait_until("a new one", lambda count=count: taken() == count or None, timeout_ms=30_000)
        verify_snapshot(snapshot_of(place))
    snapshot_of(place).unlink()
    assert "kept" in cli(place, "cluster down")
    verify_snapshot(snapshot_of(place))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("lose", [os.unlink, rot])
def test_a_graceful_stop_replaces_it(place, lose):
    _, node = pids_of(place)
    index = verify_snapshot(snapshot_of(place)).index
    lose(snapshot_of(place))
    os.kill(node, signal.SIGTERM)
    wait_for_exit(node)
    assert verify_snapshot(snapshot_of(place)).index >= index


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("stop", "files"),
    [("node stop n1", "member.json"), ("cluster down", "mark")],
)
def test_another_loss_refuses_a_restart_and_a_stop_warns(place, stop, files):
    pids = pids_of(place)
    for path in place.directory.glob(f"n1/{files}"):
        path.unlink()
    for line in ("cluster restart", "node restart n1"):
        assert "backup save" in cli(place, line, 65)
    assert pids_of(place) == pids
    assert '"a"' in cli(place, "kv export")
    cli(place, f"backup save {place.base}/rescued.zbak", 65 if files == "member.json" else 0)
    said = cli(place, stop)
    assert said.count("warning: n1 will not start again") == 1
    assert "kept" not in said
    cli(place, "cluster up", 65)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("deleted", ["nothing", "wal/*", "member.json"])
def test_a_request_reuses_no_damaged_snapshot(place, deleted):
    rot(snapshot_of(place))
    for path in place.directory.glob(f"n1/{deleted}"):
        path.unlink()
    (obstacle := place.directory / "n1/snap/writing.tmp").mkdir()
    assert "has no snapshot" in cli(place, "snapshot take n1", 1)
    obstacle.rmdir()
    cli(place, "snapshot take n1")
    verify_snapshot(snapshot_of(place))


@pytest.mark.thorough
@pytest.mark.parametrize("stop", ["cluster down", "node stop n1"])
def test_a_stop_warns_of_damage_that_it_finds_and_cannot_repair(place, stop):
    rot(snapshot_of(place))
    (place.directory / "n1/snap/writing.tmp").mkdir()
    said = cli(place, stop)
    assert f"warning: n1 will not start again: {snapshot_of(place)} is damaged" in said
    assert "kept" not in said


@pytest.mark.thorough
def test_down_warns_of_a_node_that_has_stopped_earlier_with_a_loss(place):
    (place.directory / "n1/mark").unlink()
    cli(place, "node stop n1")
    said = cli(place, "cluster down")
    assert "mark was deleted, unless that was undone" in said
    assert "kept" not in said


@pytest.mark.thorough
@pytest.mark.parametrize("restart", ["cluster restart", "node restart n1"])
def test_a_restart_finds_damage_beforehand_and_refuses_until_it_is_repaired(place, restart):
    pids = pids_of(place)
    rot(snapshot_of(place))
    (obstacle := place.directory / "n1/snap/writing.tmp").mkdir()
    said = cli(place, restart, 65)
    assert f"{snapshot_of(place)} is damaged" in said
    assert f"zraft -C {NAME} snapshot take n1" in said
    assert "has no snapshot" in cli(place, "snapshot take n1", 1)
    obstacle.rmdir()
    cli(place, "snapshot take n1")
    verify_snapshot(snapshot_of(place))

    rot(snapshot_of(place))  # the first read must not vouch for the new file
    obstacle.mkdir()
    cli(place, restart, 65)
    assert pids_of(place) == pids
    obstacle.rmdir()
    for line in ("snapshot take n1", restart):
        cli(place, line)
    assert cli(place, "kv get a") == "kept\n"


@pytest.mark.thorough
@pytest.mark.parametrize("place", [{}], ids=["whole-log"], indirect=True)
@pytest.mark.parametrize("lose", [os.unlink, rot])
def test_a_node_whose_log_is_whole_restarts_without_its_snapshot(place, lose):
    for line in ("node restart n1", "cluster down"):
        cli(place, "snapshot take n1")
        (place.directory / "n1/snap/writing.tmp").symlink_to("no/such/file")  # until a start
        lose(lost := snapshot_of(place))
        assert "not start again" not in cli(place, line)
        assert not lost.exists() or b"damage" in lost.read_bytes()
        cli(place, "cluster up")
        assert cli(place, "kv get a") == "kept\n"


@pytest.mark.thorough
@pytest.mark.parametrize("place", [{}], ids=["whole-log"], indirect=True)
@pytest.mark.parametrize("lose", [os.unlink, rot])
def test_a_snapshot_that_the_log_replaces_hides_no_other_loss(place, lose):
    (place.directory / "n1/snap/writing.tmp").mkdir()
    lose(snapshot_of(place))
    (place.directory / "n1/mark").unlink()
    assert "mark was deleted" in cli(place, "node restart n1", 65)


@pytest.mark.thorough
@pytest.mark.parametrize("line", ["node restart n1", "cluster down"])
def test_a_command_does_not_wait_for_the_pause_after_a_failed_repair(place, line):
    (obstacle := place.directory / "n1/snap/writing.tmp").mkdir()
    snapshot_of(place).unlink()
    cli(place, "node restart n1", 65)
    obstacle.rmdir()
    assert "not start again" not in cli(place, line)
    verify_snapshot(snapshot_of(place))


def test_a_stop_repairs_nothing_in_a_directory_that_was_emptied(place):
    (place.directory / "n1/snap/writing.tmp").mkdir()
    snapshot_of(place).unlink()
    cli(place, "node restart n1", 65)
    for path in (place.directory / "n1").iterdir():
        (shutil.rmtree if path.is_dir() else os.unlink)(path)
    assert "will not start again" in cli(place, "node stop n1")
    assert not (place.directory / "n1/snap").exists()


@pytest.mark.thorough
@pytest.mark.needs("linux")
def test_no_snapshot_is_awaited_that_a_renamed_node_could_not_use(place):
    (place.directory / "n1").rename(place.directory / "aside")
    status = place.cluster().statuses()["n1"]
    (place.directory / "aside").rename(place.directory / "n1")
    assert status.lost_file
    assert not status.snapshot_is_lost


@pytest.mark.thorough
@pytest.mark.parametrize("place", [SMALL_SEGMENTS], ids=["segments"], indirect=True)
@pytest.mark.parametrize(
    ("number", "lose", "is_killed"),
    [
        (0, os.unlink, True),
        (1, empty, True),
        (1, os.unlink, False),
        (0, cut_short, True),
        (1, leave_dangling, True),
    ],
)
def test_a_snapshot_replaces_an_older_segment(place, number, lose, is_killed):
    with zraft.Client(NAME, environ=place.environ, timeout=30) as client:
        for key in range(8):
            client.kv.put(f"large/{key}", bytes(1 << 20))
    *older, _ = sorted(place.directory.glob("n1/wal/*.wal"))
    lose(older[number])
    if is_killed:
        cli(place, "cluster restart --all-at-once")
    else:
        os.kill(node := pids_of(place)[1], signal.SIGTERM)
        wait_for_exit(node)
        cli(place, "node start n1")
    assert not older[0].exists()
    assert cli(place, "kv count large/") == "8\n"


@pytest.mark.thorough
def test_a_newer_snapshot_replaces_a_dangling_link(place):
    cli(place, "kv put a newer")
    leave_dangling(snapshot_of(place))
    cli(place, "snapshot take n1")
    assert not place.cluster().statuses()["n1"].snapshot_failure
    cli(place, "cluster restart --all-at-once")
    assert cli(place, "kv get a") == "newer\n"


@pytest.mark.thorough
def test_an_inspection_names_a_dangling_link(place):
    cli(place, "node stop n1")
    leave_dangling(segment := max(place.directory.glob("n1/wal/*.wal")))
    assert f"{segment} cannot be read" in cli(place, "node inspect n1 meta", 74)


def replace_by_older_copy(segment):
    segment.unlink()
    shutil.copy(segment.parents[1] / "older", segment)


def delete_the_directory(segment):
    shutil.rmtree(segment.parent)


def lose_the_last_batches(segment):
    os.truncate(segment, 1024)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "lose", [os.unlink, empty, replace_by_older_copy, delete_the_directory, lose_the_last_batches]
)
def test_a_node_repairs_its_open_segment_from_memory(place, lose):
    (segment,) = place.directory.glob("n1/wal/*.wal")
    shutil.copy(segment, segment.parents[1] / "older")
    cli(place, "kv put a newer")
    lose(segment)
    cli(place, "kv put b newest")  # which gives a shortened file its size again
    cli(place, "cluster restart --all-at-once")
    assert cli(place, "kv get a") + cli(place, "kv get b") == "newer\nnewest\n"
    repairs = [one for one in read_events(place.directory / "n1") if "repairing" in one["event"]]
    assert repairs[0]["path"] == str(segment)


@pytest.mark.thorough
def test_a_start_leaves_a_copy_with_hard_links_alone(place):
    cli(place, "cluster down")
    copy = shutil.copytree(place.directory / "n1", place.base / "copy", copy_function=os.link)
    before = {path: path.read_bytes() for path in copy.rglob("*") if path.is_file()}
    cli(place, "cluster up")
    cli(place, "kv put a newer")
    assert [path for path, data in before.items() if path.read_bytes() != data] == []


@pytest.mark.thorough
def test_a_kill_of_all_nodes_waits_for_the_repair_of_a_snapshot_that_takes_many_slices(place):
    with zraft.Client(NAME, environ=place.environ, timeout=30) as client:
        for number in range(4):
            client.kv.put(f"large/{number}", bytes(1 << 20))
    for line in ("snapshot take n1", "fault disk-slow n1 --on read --ms 10"):
        cli(place, line)
    rot(snapshot_of(place))
    cli(place, "cluster restart --all-at-once")
    verify_snapshot(snapshot_of(place))
    assert cli(place, "kv count large/") == "4\n"


@pytest.mark.thorough
@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_read_vouches_for_no_later_file(place, is_deleted):
    if is_deleted:
        snapshot_of(place).unlink()
    lost_files.check_files(place.cluster(), ["n1"])
    for line in ("kv put b 1", "snapshot take n1"):
        cli(place, line)
    rot(snapshot_of(place))
    cli(place, "cluster restart --all-at-once")
    verify_snapshot(snapshot_of(place))


@pytest.mark.thorough
def test_a_snapshot_that_is_written_to_is_read_again(place):
    lost_files.check_files(place.cluster(), ["n1"])
    (obstacle := place.directory / "n1/snap/writing.tmp").mkdir()
    overwrite(snapshot_of(place))
    assert f"{snapshot_of(place)} is damaged" in cli(place, "doctor", 8)
    assert str(obstacle) in cli(place, "node restart n1", 65)


@pytest.mark.thorough
def test_a_restart_waits_for_a_read_that_takes_longer_than_a_repair_may(place, monkeypatch):
    with zraft.Client(NAME, environ=place.environ, timeout=30) as client:
        for number in range(8):
            client.kv.put(f"large/{number}", bytes(1 << 20))
    for line in ("snapshot take n1", "fault disk-slow n1 --on read --ms 100"):
        cli(place, line)
    rot(snapshot_of(place))  # after 16 reads
    (place.directory / "n1/snap/writing.tmp").mkdir()
    monkeypatch.setattr(lost_files, "REPAIR_MS", 1000)
    assert "is damaged" in cli(place, "node restart n1", 65)


@pytest.mark.thorough
@pytest.mark.needs("linux")
def test_a_moved_node_leaves_whole_the_snapshot_that_a_backup_reads(place):
    moved = place.directory.rename(place.state / "new")
    older = moved / f"n1/snap/{1:020}-1.snap"
    with older.open("wb") as file, kept_whole(older):
        file.truncate(2 * FREE_BYTES)
        for line in ("kv put b 1", "snapshot take all"):
            cli(place, f"{line} -C new --timeout 30s")
        wait_until(
            "it is deleted", lambda: not os.fstat(file.fileno()).st_nlink or None, timeout_ms=30_000
        )
        assert file.seek(0, os.SEEK_END) == 2 * FREE_BYTES
    cli(place, "cluster down -C new")
