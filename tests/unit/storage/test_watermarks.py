"""The file of watermarks: what a kill, a power cut and damage leave of it."""

import random
from pathlib import Path

import pytest

from zraft.core.messages import TermStart, Watermark
from zraft.core.model import MAX_MEMBERS, MAX_TERM_STARTS
from zraft.storage.watermarks import SLOT_BYTES, WatermarkFile
from zraft.testing.sim.env.disk import SimulatedDisk, Stopped

DIRECTORY = Path("/")
HEAD_BYTES = 16


def marks_at(index):
    """Return as many marks as there can be, so that a slot has several sectors."""
    return [Watermark(member, 7, index, 6) for member in range(1, MAX_MEMBERS + 1)]


def reopen(disk):
    file = WatermarkFile(DIRECTORY, files=disk)
    return file, file.load()


def test_a_kill_loses_nothing():
    disk = SimulatedDisk()
    for index in range(1, 5):
        file, _ = reopen(disk)
        file.save(marks_at(index), sync=index == 2)
        disk.kill()
        assert reopen(disk)[1] == marks_at(index)


@pytest.mark.slow
def test_no_mix_of_kills_and_power_cuts_loses_what_was_synced():
    draws, disk = random.Random(1), SimulatedDisk()

    def maybe_stop(step, path):
        if draws.random() < 0.15:
            raise Stopped

    disk.on_step = maybe_stop
    synced = index = 0
    for _ in range(300):
        file, found = reopen(disk)
        assert found == marks_at(found[0].index) if found else not synced
        assert not found or synced <= found[0].index <= index
        try:
            while True:
                index, sync = index + 1, draws.random() < 0.3
                file.save(marks_at(index), sync=sync)
                synced = index if sync else synced
        except Stopped:
            disk.cut_power(draws) if draws.random() < 0.5 else disk.kill()


def test_damage_never_raises_a_mark():
    disk = SimulatedDisk()
    file, _ = reopen(disk)
    older, newer = marks_at(1)[:2], marks_at(2)[:2]
    file.save(older, sync=True)
    file.save(newer, sync=True)
    whole = disk.read(file.path)
    for offset in range(SLOT_BYTES, len(whole) - HEAD_BYTES):  # an empty section of starts follows
        disk.put(file.path, whole[:offset] + bytes([whole[offset] ^ 0x40]) + whole[offset + 1 :])
        assert reopen(disk)[1] == older
        disk.put(file.path, whole[:offset])
        assert reopen(disk)[1] == older
    for data in (b"", bytes(2 * SLOT_BYTES), b"\xff" * 5000):
        disk.put(file.path, data)
        assert reopen(disk)[1] == []


def test_term_starts_fit_beside_the_most_marks_and_survive_a_torn_slot():
    disk = SimulatedDisk()
    file, _ = reopen(disk)
    marks = [*marks_at(1), Watermark(99, 1, 1, 1)]  # with the own one, of a member that has left
    starts = [TermStart(term, term, 1) for term in range(1, MAX_TERM_STARTS + 1)]
    file.save(marks, starts[:1], sync=True)
    file.save(marks, starts, sync=False)
    assert reopen(disk)[0].term_starts == starts
    disk.put(file.path, disk.read(file.path)[:-1])
    assert reopen(disk)[0].term_starts == starts[:1]


def test_a_slot_begins_with_the_bytes_of_0_6_0():
    """So that release reads the file, and this one reads what that release wrote."""
    slot = bytes.fromhex(
        "abe7fc1a010001000000000000000000"
        "0200000000000000070000000000000009000000000000000600000000000000"
    )
    disk = SimulatedDisk()
    file, _ = reopen(disk)
    file.save([Watermark(2, 7, 9, 6)], [TermStart(8, 6, 2)], sync=True)
    assert disk.read(file.path).startswith(slot)
    disk.put(file.path, slot)
    file, marks = reopen(disk)
    assert (marks, file.term_starts) == ([Watermark(2, 7, 9, 6)], [])
