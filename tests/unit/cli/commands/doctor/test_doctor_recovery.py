"""What `doctor --new-cluster` takes from directories that their nodes would refuse."""

import cProfile
import json
import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from tests.support.data_directories import append, make_cluster, noop, put
from tests.support.restores import record_starts
from tests.support.snapshot_files import take
from tests.unit.supervisor.test_members_on_disk import carry_out
from zraft.cli.main import main
from zraft.cluster.backup.backups import replay
from zraft.cluster.backup.recovery.plan import lost_origin
from zraft.cluster.backup.recovery.survivors import find_survivors
from zraft.config import BUILT_IN_MACHINE
from zraft.core.messages import TermStart, Watermark
from zraft.core.model import SnapshotMeta
from zraft.errors import CorruptLogError, OutdatedDataError
from zraft.protocol.supervisor import ReplaceMember
from zraft.storage.backups import BackupOrigin, open_backup
from zraft.storage.directory import next_incarnation, read_incarnation, retire
from zraft.storage.snapshots.format import END_BYTES
from zraft.storage.snapshots.store import SnapshotStore
from zraft.storage.survivors import compare
from zraft.storage.watermarks import WatermarkFile
from zraft.topology.paths import render_cluster_file
from zraft_supervisor.members import with_replaced

ORIGIN = BackupOrigin("t", BUILT_IN_MACHINE, "")


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path / "state"))
    return tmp_path / "state"


@pytest.fixture
def rescue(monkeypatch, capsys):
    """Return a function that recovers a cluster up to its start, and returns the last index."""
    specs = record_starts(monkeypatch)

    def run(cluster, refusal):
        words = ["doctor", str(cluster.place.directory), "--new-cluster", "rescued"]
        assert main(words) == 5
        assert refusal in capsys.readouterr().err
        assert main([*words, "--accept-loss"]) == 0, capsys.readouterr().err
        assert "zraft -C rescued cluster status" in capsys.readouterr().out
        return open_backup(Path(specs[0].restore)).meta.index

    return run


def with_logs(home, *lengths):
    cluster = make_cluster(home, nodes=len(lengths), run=home.parent)
    for number, length in enumerate(lengths, 1):
        with cluster.log(f"n{number}") as wal:
            append(wal, 1, 1, [noop(1)])
            for index in range(2, length + 1):
                append(wal, index, 1, [put(1, "k", str(index))])
    return cluster


def knows(cluster, name, **indices):
    marks = [Watermark(cluster.member(one).member_id, 1, at, 1) for one, at in indices.items()]
    WatermarkFile(cluster.member(name).directory).save(marks, sync=False)


def take_snapshot(cluster, name, index, *, compact):
    """Save the state after `index` as a node would; return the file."""
    member = cluster.member(name)
    replica, configuration = replay(member, ORIGIN, index=index, writing=False)
    last = replica.applied
    meta = SnapshotMeta(index, last.term, configuration, last.log_time_ms, replica.digest())
    store = SnapshotStore(member.snapshot_directory, member.identity)
    store.load()
    take(store, meta, replica.snapshot())
    store.close()
    if compact:
        with cluster.log(name) as wal:
            wal.compact(index + 1)
            wal.sync()
    (path,) = member.snapshot_directory.glob("*.snap")
    return path


def examine(cluster, capsys, expect):
    assert main(["doctor", str(cluster.place.directory), "--json"]) == expect
    return json.loads(capsys.readouterr().out)


def test_images_that_were_taken_moments_apart(home, rescue, capsys):
    cluster = with_logs(home, 2, 6, 4)
    knows(cluster, "n2", n1=5, n3=5)
    found = examine(cluster, capsys, expect=8)
    damaged = {one["name"] for one in found["members"] if one["damage"]}
    assert (found["has_quorum"], damaged) == (False, {"n1", "n3"})
    assert rescue(cluster, "n1 has lost data: an older copy: n2 knows") == 6


def test_images_that_seem_to_fit_together(home, rescue, capsys):
    cluster = with_logs(home, 2, 6, 4)
    knows(cluster, "n2", n1=2, n3=4)
    assert not any(one["damage"] for one in examine(cluster, capsys, expect=0)["members"])
    assert rescue(cluster, "nothing to recover") == 6


def test_a_commit_that_no_log_has_is_a_certain_loss(home, rescue, capsys):
    cluster = with_logs(home, 4, 4, 4)
    knows(cluster, "n1", n3=9)
    assert main(["doctor", str(cluster.place.directory)]) == 8
    assert "entries up to 9 were committed; those after 4 are lost" in capsys.readouterr().out
    assert rescue(cluster, "up to 9 are known") == 4


def test_directories_that_were_refused_are_no_majority(home, rescue):
    cluster = with_logs(home, 3, 3, 5)
    for name in ("n1", "n3"):
        retire(cluster.member(name).directory, 1, "it was rolled back")
    assert rescue(cluster, "n3 has lost data: a directory that was refused before: it was") == 5


def test_a_single_node_with_a_damaged_log(home, rescue):
    cluster = with_logs(home, 6)
    data = cluster.wal_path("n1").read_bytes()
    at = data.index(put(1, "k", "4"))
    cluster.wal_path("n1").write_bytes(data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :])
    assert rescue(cluster, "n1 has lost data") == 3


@pytest.mark.parametrize("gone", ["segment", "directory"])
def test_a_single_node_with_a_snapshot_and_no_log(home, rescue, gone):
    cluster = with_logs(home, 6)
    take_snapshot(cluster, "n1", 4, compact=True)
    if gone == "segment":
        cluster.wal_path("n1").unlink()
    else:
        shutil.rmtree(cluster.wal_path("n1").parent)
    assert rescue(cluster, "the log has no segment") == 4


def test_a_damaged_snapshot_is_passed_over_if_the_log_is_whole(home, rescue):
    cluster = with_logs(home, 6)
    take_snapshot(cluster, "n1", 4, compact=False).write_bytes(b"")
    assert rescue(cluster, "nothing to recover") == 6


def rot(path):
    """Flip a bit between the first and the last record of a snapshot."""
    data = bytearray(path.read_bytes())
    data[-END_BYTES - 1] ^= 1
    path.write_bytes(data)


def test_a_snapshot_with_a_flipped_bit_is_passed_over_if_the_log_is_whole(home, rescue):
    cluster = with_logs(home, 6)
    rot(take_snapshot(cluster, "n1", 4, compact=False))
    assert rescue(cluster, "nothing to recover") == 6


def test_a_log_whose_snapshot_has_a_flipped_bit_is_neither_whole_nor_the_best(home, rescue, capsys):
    cluster = with_logs(home, 6, 3)
    path = take_snapshot(cluster, "n1", 4, compact=True)
    rot(path)
    assert not examine(cluster, capsys, expect=8)["has_quorum"]
    assert rescue(cluster, "n1 has lost data") == 3
    with pytest.raises(CorruptLogError, match=path.name):
        replay(cluster.member("n1"), ORIGIN, index=6, writing=False)


def test_a_log_that_is_older_than_its_snapshot_is_not_whole(home, rescue):
    """No mark shows this in the directory of a release before 0.6.0."""
    cluster = with_logs(home, 3)
    older = cluster.wal_path("n1").read_bytes()
    with cluster.log("n1") as wal:
        append(wal, 4, 2, [noop(2)])
    take_snapshot(cluster, "n1", 4, compact=False)
    cluster.wal_path("n1").write_bytes(older)
    assert rescue(cluster, "the log is older than the snapshot") == 4


def test_a_log_without_its_snapshot_is_not_the_best(home, rescue):
    cluster = with_logs(home, 6, 3)
    take_snapshot(cluster, "n1", 4, compact=True).unlink()
    assert rescue(cluster, "missing entries between snapshot and log") == 3


def test_a_log_whose_snapshot_is_gone_falls_back_on_an_older_one(home, rescue):
    cluster = with_logs(home, 6)
    older = take_snapshot(cluster, "n1", 2, compact=False)
    data = older.read_bytes()
    older.unlink()
    take_snapshot(cluster, "n1", 4, compact=True).unlink()
    older.write_bytes(data)
    assert rescue(cluster, "missing entries between snapshot and log") == 2


def test_nothing_is_made_of_nothing(home, capsys):
    cluster = with_logs(home, 3)
    cluster.wal_path("n1").unlink()
    assert (
        main(["doctor", str(cluster.place.directory), "--new-cluster", "r", "--accept-loss"]) == 5
    )
    assert "no state is left" in capsys.readouterr().err
    assert [path.name for path in home.iterdir()] == ["t"]


@pytest.mark.parametrize("length", [3, 9])
@pytest.mark.parametrize("proof", ["mark", "mixed mark", "snapshot"])
def test_a_higher_term_does_not_outrank_committed_entries(home, capsys, length, proof):
    """n2 and n3 were put back to index 2, and elected a leader while n1 was off."""
    cluster = with_logs(home, 6, 2, 2)
    for name in ("n2", "n3"):
        with cluster.log(name) as wal:
            append(wal, 3, 2, [noop(2)] * (length - 2))
    if proof == "snapshot":
        take_snapshot(cluster, "n1", 5, compact=True)
    else:
        mark = Watermark(cluster.member("n2").member_id, 2, 6, 1 if proof == "mark" else 2)
        WatermarkFile(cluster.member("n1").directory).save([mark], sync=False)
    if proof == "mixed mark":
        for directory in (cluster.member(name).directory for name in ("n2", "n3")):
            retire(directory, read_incarnation(directory), "it was rolled back")
    assert examine(cluster, capsys, expect=8)["rivals"] == ["n1"]
    words = ["doctor", str(cluster.place.directory)]
    assert main(words) == 8
    assert "were never committed" not in capsys.readouterr().out
    assert main([*words, "--new-cluster", "r", "--accept-loss"]) == 5
    assert "keeps the writes of n1, up to index 6" in capsys.readouterr().err


def with_histories(home, *histories):
    """Each is a list of (term, value), and follows a common first entry."""
    cluster = with_logs(home, *[1] * len(histories))
    for number, history in enumerate(histories, 1):
        with cluster.log(f"n{number}") as wal:
            for index, (term, value) in enumerate(history, 2):
                append(wal, index, term, [put(term, "k", value)])
    return cluster


def records(cluster, name, index, term, starts=()):
    member = cluster.member(name)
    starts = [TermStart(at, of, cluster.member(leader).member_id) for at, of, leader in starts]
    anchor = Watermark(member.member_id, term, index, term)
    WatermarkFile(member.directory).save([anchor], starts, sync=False)


@pytest.mark.parametrize("term", [1, 2])
def test_logs_that_end_alike_and_differ_before_are_two_histories(home, capsys, term):
    ours, theirs = [(term, "b"), (2, "x")], [(2, "c"), (2, "x")]
    cluster = with_histories(home, ours, theirs, theirs)
    words = ["doctor", str(cluster.place.directory)]
    assert main(words) == 8
    assert "n2 and n3 differ from those of n1. From index 3 on" in capsys.readouterr().out
    assert main([*words, "--new-cluster", "r", "--accept-loss"]) == 5
    assert "two histories" in capsys.readouterr().err


def test_a_refused_directory_can_hold_a_second_history(home, capsys):
    cluster = with_histories(home, [(2, "b"), (3, "b")], [(2, "c")], [(2, "c")])
    for directory in (cluster.member(name).directory for name in ("n2", "n3")):
        retire(directory, read_incarnation(directory), "it was rolled back")
    assert main(["doctor", str(cluster.place.directory)]) == 8
    told = capsys.readouterr().out
    assert "two histories: the committed entries of n2 and n3 differ from those of n1\n" in told
    assert "damaged" not in told
    with pytest.raises(OutdatedDataError) as raised:
        next_incarnation(cluster.member("n2").directory)
    assert "move aside what is there, and keep it" in raised.value.try_[0]


@pytest.mark.parametrize(
    ("start", "rivals"), [((2, 2, "n1"), []), ((2, 2, "n2"), ["n2"]), ((3, 2, "n1"), ["n2"])]
)
def test_term_starts_tell_compacted_histories_apart(home, capsys, start, rivals):
    cluster = with_histories(home, *[[(2, "b")] * 3] * 2)
    for name, its in (("n1", (2, 2, "n1")), ("n2", start)):
        take_snapshot(cluster, name, 4, compact=True)
        records(cluster, name, 4, 2, [its])
    assert examine(cluster, capsys, expect=8 if rivals else 0)["rivals"] == rivals


def test_two_histories_show_although_the_best_log_is_compacted(home, capsys):
    cluster = with_histories(home, [(2, "b")] * 3, [(2, "b")], [(2, "c")])
    take_snapshot(cluster, "n1", 4, compact=True)
    assert examine(cluster, capsys, expect=8)["rivals"] == ["n3"]


def test_entries_up_to_the_anchor_are_certainly_committed(home, capsys):
    cluster = with_logs(home, 6, 2, 2)
    records(cluster, "n1", 5, 1)
    assert main(["doctor", str(cluster.member("n1").directory)]) == 8
    assert "! entry 6 may never have been committed" in capsys.readouterr().out


def test_only_missing_directories_are_to_be_found(home, capsys):
    cluster = with_logs(home, 4, 4, 4)
    knows(cluster, "n1", n3=9)
    for directory in (cluster.place.directory, cluster.member("n1").directory):
        assert main(["doctor", str(directory), "--new-cluster", "r"]) == 5
        is_advised = "find the missing" in capsys.readouterr().err
        assert is_advised == (directory.name == "n1")


def test_the_data_of_a_replaced_member_counts_only_without_a_successor(home, capsys):
    cluster = with_logs(home, 4, 4, 4)
    directory = cluster.place.directory
    shutil.copytree(directory / "n1", directory / "n1.quarantine-01")
    (directory / "n2").rename(directory / "n2.quarantine-02")
    assert main(["doctor", str(directory), "--json"]) == 0
    printed = capsys.readouterr()
    assert len(json.loads(printed.out)["members"]) == 3
    assert printed.err == "left out, as the data of replaced members: n1.quarantine-01\n"


def with_a_replacement(home, *lengths):
    """n1 has a successor with an empty log, and no log tells of that."""
    cluster = with_logs(home, *lengths)
    request = ReplaceMember(
        name="n1", old_id=f"{cluster.member('n1').member_id:016x}", member_id="ab" * 8
    )
    carry_out(cluster.place, with_replaced(cluster.file, request), lambda _: None)
    return cluster


def test_a_replaced_member_whose_successor_has_nothing_is_recovered(home, rescue):
    cluster = with_a_replacement(home, 6, 4, 4)
    for name in ("n2", "n3"):
        shutil.rmtree(cluster.place.directory / name)
    assert rescue(cluster, "may be lost") == 6


def test_a_replaced_member_counts_while_the_best_log_has_it_as_a_voter(home, capsys):
    cluster = with_a_replacement(home, 4, 6, 6)
    shutil.rmtree(cluster.place.directory / "n3")
    assert examine(cluster, capsys, expect=0)["missing"] == ["n3"]


def test_a_replaced_member_that_cannot_be_read_is_left_out(home, capsys):
    cluster = with_a_replacement(home, 4, 6, 6)
    (former,) = cluster.place.directory.glob("n1.*")
    (former / "member.json").write_text("?")
    assert len(examine(cluster, capsys, expect=0)["members"]) == 3


def test_comparing_logs_takes_no_calls_for_each_entry(home):
    def calls(length):
        cluster = with_logs(home.with_name(f"s{length}"), 1, 1, 1)
        for name in ("n1", "n2", "n3"):
            with cluster.log(name) as wal:
                append(wal, 2, 1, [put(1, "k", "v")] * length)
        survivors = find_survivors([cluster.place.directory])
        with cProfile.Profile() as profile:
            compare(survivors)
        return sum(one.callcount for one in profile.getstats() if "survivors.py" in str(one.code))

    assert 0 < calls(500) == calls(5)


def test_what_a_deposed_leader_never_committed_is_no_second_history(home, capsys):
    cluster = with_logs(home, 6, 2, 2)
    for name in ("n2", "n3"):
        with cluster.log(name) as wal:
            append(wal, 3, 2, [noop(2)] * 2)
    mark = Watermark(cluster.member("n2").member_id, 2, 4, 2)
    WatermarkFile(cluster.member("n1").directory).save([mark], sync=False)
    assert examine(cluster, capsys, expect=0)["rivals"] == []


def test_a_snapshot_without_its_log_is_no_second_history(home, rescue):
    cluster = with_logs(home, 6, 4, 6)
    shutil.rmtree(cluster.member("n3").directory)
    take_snapshot(cluster, "n1", 6, compact=True)
    cluster.wal_path("n1").unlink()
    knows(cluster, "n2", n1=4)
    assert rescue(cluster, "n1 has lost data: the log has no segment") == 6


def test_the_state_machine_is_known_from_any_survivor(home):
    cluster = with_logs(home, 2, 6, 4)
    directory = cluster.place.directory
    file = replace(cluster.file, settings={"machine": {"name": "examples.bank:Bank"}})
    (directory / "cluster.toml").write_text(render_cluster_file(file))
    best = shutil.move(directory / "n2", home.parent / "n2")
    assert lost_origin(compare(find_survivors([best, directory]))).machine == "examples.bank:Bank"


@pytest.mark.parametrize(("variable", "faults"), [(None, "refused"), ("allowed", "allowed")])
def test_faults_stay_refused_unless_they_are_allowed_by_name(home, monkeypatch, variable, faults):
    cluster = with_logs(home, 2, 2, 2)
    directory = cluster.place.directory
    file = replace(cluster.file, settings={"testing": {"faults": "refused"}})
    (directory / "cluster.toml").write_text(render_cluster_file(file))
    if variable:
        monkeypatch.setenv("ZRAFT_TESTING_FAULTS", variable)
    specs = record_starts(monkeypatch)
    assert main(["doctor", str(directory), "--new-cluster", "rescued", "--accept-loss"]) == 0
    assert specs[0].settings["testing"]["faults"] == faults
