"""Rot flips one bit of real data, and the log notices every such bit."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from zraft.core.model import Entries, HardState
from zraft.errors import Conflict, NotFound
from zraft.protocol.supervisor import RotFile, ShortenLog
from zraft.storage.audit import audit_member
from zraft.storage.directory import (
    SNAPSHOT_DIRECTORY,
    NamedMember,
    create_member,
    lock,
    next_incarnation,
    vouch_for_mark,
)
from zraft.storage.inspection import inspect_log
from zraft.storage.mark import EndMarkFile
from zraft.storage.snapshots.format import snapshot_name
from zraft.storage.wal import Wal
from zraft_supervisor.damage import find_rot, rot_file, shorten_log


@pytest.fixture
def member(tmp_path):
    """A member whose log has two segments."""
    member = create_member(
        tmp_path, "n1", member_id=1, cluster="c", cluster_id=2, members=[NamedMember("n1", 1)]
    )
    wal = Wal(member.wal_directory, member.identity, segment_bytes=4096)
    wal.load()
    for index in range(1, 9):
        wal.save(HardState(1, 1), Entries(index, [1], [b"entry"]))
        wal.sync()
    wal.close()
    return member


@pytest.mark.slow
def test_every_flipped_bit_is_damage_and_a_seed_chooses_it_again(member):
    paths = set()
    for seed in range(1, 200):
        request = RotFile(name="n1", file="wal", seed=seed)
        rot = rot_file(member.directory, request)
        damage = inspect_log(member.wal_directory).damage
        assert damage is not None, rot
        assert (damage.path, damage.offset) == (rot.path, rot.offset // 512 * 512)
        with open(rot.path, "r+b") as file:
            byte = os.pread(file.fileno(), 1, rot.offset)[0]
            os.pwrite(file.fileno(), bytes([byte ^ 1 << rot.bit]), rot.offset)
        paths.add(rot.path)
    assert len(paths) == 2
    assert inspect_log(member.wal_directory).damage is None
    assert rot_file(member.directory, request) == rot


def test_a_directory_in_use_and_a_missing_snapshot_are_refused(member):
    with pytest.raises(NotFound, match="no intact snapshot"):
        rot_file(member.directory, RotFile(name="n1", file="snapshot"))
    fd = lock(member.directory)
    with pytest.raises(Conflict, match="is running"):
        rot_file(member.directory, RotFile(name="n1", file="wal"))
    os.close(fd)
    assert inspect_log(member.wal_directory).damage is None


def test_rot_is_found_until_its_bits_are_flipped_back(member):
    def files():
        return {path: path.read_bytes() for path in member.directory.rglob("*") if path.is_file()}

    os.close(lock(member.directory))
    before = files()
    first = rot_file(member.directory, RotFile(name="n1", file="wal", seed=1, by="me"))
    (rot,) = find_rot(member.directory)
    assert (rot.rule.id, rot.rule.by, rot.value().hits) == ("n1-wal", "me", 1)
    assert [flip.offset for flip in rot.flips] == [first.offset]
    rot.repair()
    assert (find_rot(member.directory), files()) == ([], before)


def test_two_flips_in_one_sector_are_both_healed(member):
    snapshot = member.directory / SNAPSHOT_DIRECTORY / snapshot_name(8, 1)
    snapshot.parent.mkdir(exist_ok=True)
    snapshot.write_bytes(b"state")
    for seed in (1, 2):
        rot_file(member.directory, RotFile(name="n1", file="snapshot", seed=seed))
    (rot,) = find_rot(member.directory)
    assert (rot.rule.id, rot.value().hits) == ("n1-snapshot", 2)
    rot.repair()
    assert snapshot.read_bytes() == b"state"


@pytest.mark.parametrize("change", [Path.unlink, lambda path: path.write_bytes(bytes(4096))])
def test_rot_ends_with_its_data_so_that_a_heal_damages_nothing(member, change):
    rot = rot_file(member.directory, RotFile(name="n1", file="wal", seed=1))
    change(Path(rot.path))
    assert find_rot(member.directory) == []


@pytest.mark.parametrize("roll_back", [False, True])
@pytest.mark.parametrize("entries", [1, 5], ids=["in the last segment", "and the one before"])
def test_a_shortened_log_is_refused_and_a_rolled_back_directory_is_whole(
    member, entries, roll_back
):
    incarnation = next_incarnation(member.directory)
    mark = EndMarkFile(member.directory, member.identity, incarnation)
    with closing(Wal(member.wal_directory, member.identity, mark=mark)) as wal:
        wal.load()
        vouch_for_mark(member.directory, incarnation, wal.end.batch)
    cut = shorten_log(member, ShortenLog(name="n1", entries=entries, roll_back=roll_back))
    log = audit_member(member)
    assert (cut.index_before, cut.last_index, log.entries.last_index) == (8, *[8 - entries] * 2)
    assert (log.damage is None) == roll_back


@pytest.mark.parametrize("entries", [3, 9], ids=["into the snapshot", "more than it has"])
def test_a_log_that_cannot_lose_so_much_is_left_alone(member, entries):
    member.snapshot_directory.mkdir()
    (member.snapshot_directory / snapshot_name(6, 1)).touch()
    with pytest.raises(NotFound, match="nothing was changed"):
        shorten_log(member, ShortenLog(name="n1", entries=entries))
    assert inspect_log(member.wal_directory).entries.last_index == 8
