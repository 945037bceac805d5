"""Where a restored store begins, under right and wrong clocks."""

import random
from datetime import UTC, datetime

import pytest

from zraft.cluster.backup.revisions import (
    EPOCH_NS,
    SavedStore,
    choose_first_revision,
    revision_note,
    revision_warnings,
    saved_store,
)
from zraft.config import BUILT_IN_MACHINE
from zraft.core.model import Command, Configuration, EntryType, SnapshotMeta
from zraft.machine.kv.commands import Watch, encode_get, encode_put, encode_watch
from zraft.machine.kv.store import KV
from zraft.machine.levels import LEAP, encode_level, leap
from zraft.machine.replica import Replica
from zraft.machine.sections import moved_to
from zraft.protocol.client import Code
from zraft.protocol.entries import EntryCodec
from zraft.storage.backups import BackupOrigin, write_backup

SECOND = 10**9
RATE = 90_000  # writes a second
NEW = SavedStore(900, 500, 7)


def year(number):
    return int(datetime(number, 12, 1, tzinfo=UTC).timestamp()) * SECOND


@pytest.mark.parametrize("number", [2026, 2027, 2038, 2050])
def test_ten_restores_in_a_row_stay_below_15_digits_and_above_every_token(number):
    rng, saved, now, issued = random.Random(number), NEW, year(number), 10**9
    for _ in range(10):
        for _ in range(3):  # each file is restored again, after its cluster wrote at full speed
            beginning = choose_first_revision(saved, now)
            assert issued < beginning.revision < 10**14
            assert not revision_warnings(beginning)
            seconds = rng.choice([5, 600, 86_400])
            now, issued = now + seconds * SECOND, beginning.revision + seconds * RATE
        saved = SavedStore(leap(saved.log_index) + 7, rng.randint(beginning.revision, issued), 7)


@pytest.mark.parametrize("number", [1970, 2025, 2049])
def test_a_clock_behind_the_backup_still_gives_new_tokens_and_a_warning(number):
    saved = SavedStore(LEAP, choose_first_revision(NEW, year(2050)).revision, 7)
    for _ in range(9):
        first, second = (choose_first_revision(saved, year(number) + s * SECOND) for s in (0, 60))
        assert saved.revision + 10**11 <= first.revision < second.revision - 60 * RATE < 10**14
        assert "--revision-above" in revision_warnings(first)[0]
        saved = SavedStore(leap(saved.log_index), second.revision, 7)


@pytest.mark.parametrize("revision", [500, 180_123_456_789_012])  # or once restored by 0.6.0
def test_an_earlier_backup_that_is_restored_later_repeats_no_token(revision):
    earlier, later = (NEW._replace(revision=revision + writes) for writes in (0, 5_000_000))
    issued = choose_first_revision(later, year(2027)).revision + 60 * RATE
    assert choose_first_revision(earlier, year(2027) + 60 * SECOND).revision > issued


@pytest.mark.parametrize("above", [1, 5 * 10**13, 2 * 10**14, 2**62])
def test_it_goes_higher_on_request(above):
    beginning = choose_first_revision(NEW, year(2027), above=above)
    assert max(above, LEAP) < beginning.revision < above + 10**13
    assert ("digits" in str(revision_warnings(beginning))) == (above > 10**14)


def test_an_older_backup_stays_above_its_restores_by_older_versions_unless_told():
    old, now = NEW._replace(level=6), year(2027)
    assert choose_first_revision(old, now).revision == 0
    assert "--small-leap" in revision_warnings(choose_first_revision(old, now))[0]
    assert choose_first_revision(old, now, above=5).revision > LEAP + now // 10_000
    assert choose_first_revision(old, now, small_leap=True) == choose_first_revision(NEW, now)


def apply(replica, *command):
    payload = EntryCodec().encode(Command(*command), term=1, log_time_ms=0)
    replica.apply(replica.applied.index + 1, payload)


@pytest.mark.parametrize("level", [3, 6, 7])
@pytest.mark.parametrize("ticks", [-1, 0, 99_999, 10**9])
def test_the_store_begins_there_once_and_no_leader_advances_it(tmp_path, level, ticks):
    lost, new, joined = (Replica(KV()) for _ in range(3))
    apply(lost, encode_level(level), EntryType.LEVEL)
    apply(lost, encode_put(b"k", b"old"))
    meta, origin = (
        SnapshotMeta(2, 1, Configuration((1,)), 0, 0),
        BackupOrigin("c", BUILT_IN_MACHINE, ""),
    )
    saved = saved_store(write_backup(tmp_path / "b", 1, meta, origin, lost.snapshot()))
    assert saved == (2, 2, level)
    revision = choose_first_revision(saved, EPOCH_NS + ticks * 10_000, small_leap=True).revision
    new.restore(lost.applied, [*lost.snapshot(), moved_to(revision)])
    for _ in range(2):  # a member may get its snapshot before the first entry, or after it
        joined.restore(new.applied, new.snapshot())
        for replica in new, joined:
            apply(replica, encode_put(b"k", b"new"))
        assert new.digest() == joined.digest()
    assert (new.machine.revision, new.machine.awaits_advance) == (revision + 2, False)
    for query in encode_get(b"k", revision - 1), encode_watch(Watch(b"k", None, revision - 2)):
        assert new.query(query)[0] == Code.INVALID
    assert level == 3 or new.query(encode_watch(Watch(b"k", None, revision - 1)))[0] == Code.OK


def test_a_backup_from_before_other_restores_begins_lower_and_names_the_flag_that_helps():
    first = choose_first_revision(NEW, year(2027))
    second = choose_first_revision(SavedStore(leap(NEW.log_index), first.revision, 7), year(2027))
    older_again = choose_first_revision(NEW, year(2027) + SECOND)
    assert older_again.revision < second.revision
    assert f"at {older_again.revision}." in revision_note(older_again)
    assert "--revision-above" in revision_note(older_again)
    assert choose_first_revision(NEW, year(2027), above=second.revision).revision > second.revision
