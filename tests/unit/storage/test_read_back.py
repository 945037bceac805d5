"""Reading entries back from a log that is being written, and loading only a window of it."""

import random
import tracemalloc

import pytest

from tests.support.wal_logs import (
    CONFIGURATION,
    DIRECTORY,
    IDENTITY,
    SEGMENT_BYTES,
    batch_offsets,
    new_disk,
    put,
    segment_path,
    start_term,
)
from zraft.core.membership import recovered_configurations
from zraft.core.model import Command, Configuration, Entries, EntryType, HardState, SnapshotMeta
from zraft.errors import CorruptLogError, StorageError
from zraft.protocol.entries import EntryCodec, decode_entry
from zraft.storage.base import LoadWindow
from zraft.storage.spans import SPAN_BYTES
from zraft.storage.wal import Wal

CODEC = EntryCodec()


def load(disk, window_bytes=0, segment_bytes=SEGMENT_BYTES):
    window = LoadWindow(window_bytes, CODEC)
    wal = Wal(DIRECTORY, IDENTITY, segment_bytes=segment_bytes, files=disk, window=window)
    return wal, wal.load()


def new_log(segment_bytes=SEGMENT_BYTES):
    disk = new_disk()
    wal, _ = load(disk, segment_bytes=segment_bytes)
    start_term(wal, 1)
    return disk, wal


def read_all(wal, first_index, last_index, step=1 << 30):
    payloads = []
    while (index := first_index + len(payloads)) <= last_index:
        entries = wal.read_entries(index, min(last_index, index + step - 1))
        assert entries.first_index == index <= entries.last_index < index + step
        payloads += entries.payloads
    return payloads


def command(body, term=1):
    return CODEC.encode(Command(body), term=term, log_time_ms=0)


def configuration(voter, term=1):
    body = CODEC.encode_configuration(Configuration((voter,)))
    return CODEC.encode(Command(body, EntryType.CONFIG), term=term, log_time_ms=0)


class RandomLog:
    """A log beside a list of its payloads from index 1 on."""

    def __init__(self, seed):
        self.draws = random.Random(seed)
        self.disk, self.wal = new_log()
        self.payloads, self.compacted, self.term = [], 0, 1

    def write(self):
        """Sync one batch of appends, overwrites, truncations and installed snapshots."""
        draws = self.draws
        for _ in range(draws.choice((1, 1, 1, 3))):
            kept, count, luck = len(self.payloads), draws.randint(1, 4), draws.random()
            if luck < 0.3:
                kept, count = draws.randint(self.compacted, kept), count - 1
                self.term += 1
                self.wal.save(HardState(self.term), None)
            if luck < 0.03:
                self.compacted = kept = kept + draws.randint(1, 3)
                self.payloads += [b""] * 3
                self.wal.install(SnapshotMeta(kept, self.term, CONFIGURATION))
            self.payloads[kept:] = new = [self._payload() for _ in range(count)]
            self.wal.save(None, Entries(kept + 1, [self.term] * count, new))
        self.wal.sync()

    def _payload(self):
        if self.draws.random() < 0.1:
            return configuration(self.draws.randint(1, 999), self.term)
        if self.draws.random() < 0.1:
            change = Command(self.draws.randbytes(4), EntryType.USERS)
            return CODEC.encode(change, term=self.term, log_time_ms=0)
        return command(self.draws.randbytes(self.draws.choice((4, 4, 300))), self.term)

    def compact(self):
        self.compacted = self.draws.randint(self.compacted, len(self.payloads))
        self.wal.compact(self.compacted + 1)
        while self.wal.free_piece():
            pass

    def restart(self):
        self.wal.close()
        self.wal, recovered = load(self.disk, self.draws.choice((0, 500)))
        kept, sizes = self.payloads[self.compacted :], recovered.released.sizes
        assert [*sizes] == [len(one) for one in kept[: len(sizes)]]
        assert recovered.entries.payloads == [b""] * len(sizes) + kept[len(sizes) :]
        assert len(sizes) < len(kept) or not kept
        assert [*recovered_configurations(recovered, CODEC).along[1:]] == [
            one._replace(index=self.compacted + 1 + position)
            for position, one in CODEC.configurations(kept)
        ]
        assert [*recovered.released.user_changes] == [
            (index, payload)
            for index, payload in enumerate(kept[: len(sizes)], self.compacted + 1)
            if decode_entry(payload).type == EntryType.USERS
        ]

    def read(self):
        """Read everything, and then stop in the middle of a span."""
        first, last = self.compacted + 1, len(self.payloads)
        if first <= last:
            start = self.draws.randint(first, last)
            assert read_all(self.wal, start, last, 2) == self.payloads[start - 1 :]
            assert read_all(self.wal, first, last) == self.payloads[first - 1 :]
            assert read_all(self.wal, start, start) == [self.payloads[start - 1]]


@pytest.mark.parametrize("seed", range(4))
def test_what_is_read_back_is_what_the_log_holds(seed):
    log = RandomLog(seed)
    for step in log.draws.choices((log.write, log.compact, log.restart), (20, 1, 2), k=150):
        step()
        log.read()


def test_an_overwrite_in_a_later_segment_hides_the_first_version():
    disk, wal = new_log()
    old = [command(b"old %d" % index) for index in range(1, 20)]
    for index, payload in enumerate(old, 1):
        put(wal, index, payload)
    start_term(wal, 2)
    put(wal, 2, new := command(b"new", 2), term=2)
    put(wal, 3, last := command(b"last", 2), term=2)
    assert wal.stats().segments > 2
    assert read_all(wal, 1, 3) == [old[0], new, last]
    wal.close()
    assert read_all(load(disk)[0], 1, 3) == [old[0], new, last]


def test_what_was_read_ahead_does_not_outlive_an_overwrite():
    _, wal = new_log()
    put(wal, 1, b"a", b"b")
    assert wal.read_entries(1, 1).payloads == [b"a"]
    start_term(wal, 2)
    put(wal, 2, b"c", term=2)
    assert wal.read_entries(2, 2) == (2, [2], [b"c"])


def test_escaped_batches_are_read_back_beside_those_of_format_1():
    disk, wal = new_log(1 << 20)
    payloads = [command(bytes(1200 + index)) for index in range(6)]
    for index, payload in enumerate(payloads, 1):
        if index == 3:
            wal.allow_format_2()
        put(wal, index, payload)
    assert disk.read(segment_path(1)).count(bytes(1200), 0, wal.end.offset) == 2
    assert read_all(wal, 1, 6) == payloads
    wal.close()
    assert read_all(load(disk)[0], 1, 6) == payloads


def test_what_replaces_a_torn_batch_is_read_back():
    disk, wal = new_log(1 << 20)
    put(wal, 1, first := command(b"first"))
    put(wal, 2, command(b"torn" * 300))
    end_offset = wal.end.offset
    wal.close()
    disk.put(segment_path(1), disk.read(segment_path(1))[: end_offset - 512])
    wal, recovered = load(disk, segment_bytes=1 << 20)
    assert recovered.entries.last_index == 1
    put(wal, 2, second := command(b"anew" * 300))
    assert read_all(wal, 1, 2) == [first, second]


def flip(data, at):
    return data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]


DAMAGE = {
    "header": lambda data, at: flip(data, at + 6),
    "payload": lambda data, at: flip(data, data.index(b"entry 1")),
    "zeros": lambda data, at: data[:at] + bytes(512) + data[at + 512 :],
    "another batch": lambda data, at: data[:at] + data[at + 512 : at + 1024] + data[at + 512 :],
    "cut": lambda data, at: data[: at + 100],
}


@pytest.mark.parametrize("damage", [*DAMAGE, "deleted"])
def test_damage_is_an_error_and_the_log_goes_on(damage):
    disk, wal = new_log()
    for index in range(1, 20):
        put(wal, index, b"entry %d" % index)
    path, open_count = segment_path(1), disk.open_count
    if damage == "deleted":
        disk.unlink(path)
    else:
        disk.put(path, DAMAGE[damage](disk.read(path), batch_offsets(disk)[path][2]))
    with pytest.raises(StorageError if damage == "deleted" else CorruptLogError, match=path.name):
        wal.read_entries(1, 19)
    put(wal, 20, b"entry 20")
    assert read_all(wal, 19, 20) == [b"entry 19", b"entry 20"]
    assert disk.open_count == open_count


def count_reads(disk, monkeypatch):
    sizes, pread = [], disk.pread
    monkeypatch.setattr(
        disk, "pread", lambda fd, count, offset: sizes.append(count) or pread(fd, count, offset)
    )
    return sizes


def test_small_batches_share_a_row_of_the_index_and_a_short_read(monkeypatch):
    disk, wal = new_log(1 << 20)
    for index in range(1, 384):
        put(wal, index, b"small")
    sizes = count_reads(disk, monkeypatch)
    assert len(read_all(wal, 1, 383)) == 383
    assert sizes == [SPAN_BYTES] * 3
    assert len(wal._spans) == 3


def test_a_large_batch_is_read_once_for_many_fetches(monkeypatch):
    disk, wal = new_log(1 << 20)
    payloads = [b"%1000d" % number for number in range(300)]
    put(wal, 1, *payloads)
    sizes = count_reads(disk, monkeypatch)
    assert read_all(wal, 1, 300, step=10) == payloads
    assert len(sizes) == 1


@pytest.mark.slow
def test_a_start_never_holds_the_whole_log():
    disk, wal = new_log(64 << 10)
    for index in range(1, 401):
        put(wal, index, command(b"%10000d" % index))
    wal.close()
    tracemalloc.start()
    try:
        _, recovered = load(disk, 100_000, 64 << 10)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(recovered.released.sizes) == 400 - 9
    assert peak_bytes < 4_000_000 / 4
