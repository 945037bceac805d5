"""Large batches: they get no zeros ahead, and are as safe when they extend the file."""

import contextlib
import random

import pytest

from tests.support.wal_logs import (
    fill,
    new_disk,
    open_log,
    put,
    read_segments,
    recover,
    segment_path,
    start_term,
)
from zraft.errors import CorruptLogError
from zraft.storage.batch import SECTOR_BYTES, BatchType, encode_batch, is_blank, read_header
from zraft.storage.files import PAGE_BYTES
from zraft.storage.wal import AHEAD_BYTES, LARGE_BYTES
from zraft.testing.sim.env.disk import Stopped

PATH = segment_path(1)
NOISE = random.Random(1).randbytes(2 * LARGE_BYTES)
LARGE = NOISE[:LARGE_BYTES] + bytes(5_000) + NOISE[LARGE_BYTES:]


def streaming(segment_bytes=16 << 20):
    """Return a disk and its open log, whose last four batches were large."""
    disk = new_disk()
    wal, _ = open_log(disk, segment_bytes=segment_bytes)
    start_term(wal, 1)
    for index in range(1, 5):
        put(wal, index, LARGE)
    return disk, wal


def test_zeros_pause_while_batches_are_large():
    disk, wal = streaming()
    put(wal, 5, b"one small batch changes nothing")
    fill(wal)
    assert len(disk.read(PATH)) == read_segments(disk)[-1].end_offset
    for index in range(6, 10):
        put(wal, index, b"small")
    fill(wal)
    assert len(disk.read(PATH)) > AHEAD_BYTES
    wal.close()
    assert len(recover(disk).entries.payloads) == 9


def test_only_whole_synced_pages_of_large_batches_leave_the_cache():
    disk, wal = streaming()
    steps = []
    disk.on_step = lambda step, path: steps.append(step)
    disk.start_writing = lambda fd, offset, count: steps.append((offset, count))
    put(wal, 5, LARGE)
    size_bytes = len(disk.read(PATH))
    assert size_bytes % PAGE_BYTES
    assert steps == ["write", "sync", (0, size_bytes // PAGE_BYTES * PAGE_BYTES)]
    for index in range(6, 12):
        steps.clear()
        put(wal, index, b"small")
    assert steps == ["write", "sync"]
    wal.close()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_power_cut_at_any_step_loses_no_acknowledged_batch(seed):
    """The batches extend a file, start a segment, and straddle the end of zeros."""
    draws, outcomes = random.Random(seed), set()
    for steps in range(1, 1000):
        disk, wal = streaming(segment_bytes=1_400_000)
        left = iter(range(steps))

        def stop(step, path, left=left):
            if next(left, None) is None:
                raise Stopped

        disk.on_step = stop
        payloads = [LARGE] * 6 + [b"small"] * 3 + [LARGE + NOISE, b"last"]
        acknowledged = 4
        with contextlib.suppress(Stopped):
            for payload in payloads[4:]:
                put(wal, acknowledged + 1, payload)
                acknowledged += 1
                wal.prepare(LARGE_BYTES)
        disk.on_step = lambda step, path: None
        disk.cut_power(draws)
        wal, recovered = open_log(disk)
        found = recovered.entries.payloads
        assert found in (payloads[:acknowledged], payloads[: acknowledged + 1])
        outcomes.add(wal.stats().repaired_bytes > 0)
        put(wal, len(found) + 1, LARGE)
        wal.close()
        assert recover(disk).entries.payloads == [*found, LARGE]
        if acknowledged == len(payloads):
            break
    assert outcomes == {False, True}, "some cuts tore a batch"


@pytest.mark.parametrize("sector", [0, 1, 100, 400, -2, -1])
def test_a_batch_that_extends_the_file_is_torn_or_corrupt_like_any_other(sector):
    disk, wal = streaming()
    wal.close()
    whole, start = disk.read(PATH), read_segments(disk)[-1].last_offset
    at = range(start, len(whole), SECTOR_BYTES)[sector]
    lost = whole[:at] + bytes(SECTOR_BYTES) + whole[at + SECTOR_BYTES :]
    for torn in (lost, whole[:at], whole[: at + 20], whole[:at].ljust(len(whole), b"\0")):
        disk.put(PATH, torn)
        assert recover(disk).entries.payloads == [LARGE] * 3
    disk.put(PATH, whole[: at + 9] + bytes([whole[at + 9] ^ 4]) + whole[at + 10 :])
    with pytest.raises(CorruptLogError):
        recover(disk)


def test_the_header_counts_exactly_the_blank_pieces():
    draws = random.Random(2)
    for length in [*range(985, 995), *range(1497, 1506), *draws.sample(range(1, 20_000), 100)]:
        body = bytearray(length)
        for at in draws.choices(range(length), k=length // 400):
            body[at] = 1
        for at in range(SECTOR_BYTES - 34, length - 1, SECTOR_BYTES):  # the sampled bytes
            body[at : at + 2] = draws.choice([b"\0\0", b"\0\1", b"\1\0", b"\1\1"])
        batch, _ = encode_batch(BatchType.RECORDS, 1, bytes(body), chain=0, seed=0)
        middle = range(SECTOR_BYTES, len(batch) - SECTOR_BYTES, SECTOR_BYTES)
        blank = sum(is_blank(batch[at : at + SECTOR_BYTES]) for at in middle)
        assert read_header(batch, 0, 0).blank_pieces == blank
