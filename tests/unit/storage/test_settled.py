"""The record of settled results: it survives crashes, and is never wrong."""

import random
import zlib
from pathlib import Path

import pytest

from zraft.errors import ForeignDataError
from zraft.storage.base import Identity
from zraft.storage.settled import (
    NO_VERIFIED_DIGEST,
    VerifiedDigest,
    VerifiedDigestFile,
    erase_verified_digest,
)

ME = Identity(1, 2)
BUILD = {"module app": "#1f", "Python": "3.11"}


def written(directory: Path, *records: VerifiedDigest) -> VerifiedDigestFile:
    file = VerifiedDigestFile(directory, ME)
    file.replace(NO_VERIFIED_DIGEST, BUILD)
    for record in records:
        file.write(record)
        file.sync()
    file.close()
    return file


def test_a_member_without_a_file_has_no_record(tmp_path):
    file = VerifiedDigestFile(tmp_path, ME)
    assert (file.verified, file.build, file.is_damaged) == (NO_VERIFIED_DIGEST, {}, False)


def test_the_last_write_survives_the_process_without_a_sync(tmp_path):
    file = written(tmp_path, VerifiedDigest(5, 1, 55))
    file.write(VerifiedDigest(6, 1, 66))
    file.write(VerifiedDigest(9, 2, 2**64 - 1))
    file.close()
    found = VerifiedDigestFile(tmp_path, ME)
    assert (found.verified, found.build) == (VerifiedDigest(9, 2, 2**64 - 1), BUILD)


def test_the_vote_of_the_latest_term_is_read_even_if_its_entry_is_earlier(tmp_path):
    file = written(tmp_path)
    for vote in VerifiedDigest(9, 1, 99), VerifiedDigest(7, 2, 77):
        file.vote = vote
        file.write(VerifiedDigest(5, 1, 55))
        file.sync()
        assert VerifiedDigestFile(tmp_path, ME).vote == vote
    file.close()


@pytest.mark.parametrize("slot", [0, 1])
def test_a_torn_slot_leaves_the_other_one(tmp_path, slot):
    records = [VerifiedDigest(5, 1, 55), VerifiedDigest(6, 1, 66)]
    path = written(tmp_path, *records).path
    data = bytearray(path.read_bytes())
    data[slot * 4096 + 3] ^= 1
    path.write_bytes(data)
    assert VerifiedDigestFile(tmp_path, ME).verified == records[1 - slot]


def test_damage_never_gives_a_record_that_was_not_written(tmp_path):
    records = [VerifiedDigest(5, 1, 55), VerifiedDigest(6, 1, 66)]
    path = written(tmp_path, *records).path
    whole, rng = path.read_bytes(), random.Random(1)
    for _ in range(200):
        data = bytearray(whole[: rng.choice([len(whole), rng.randrange(1, len(whole))])])
        data[rng.choice([*range(28), *range(4096, 4124), -1, -20]) % len(data)] ^= 1
        path.write_bytes(data)
        found = VerifiedDigestFile(tmp_path, ME)
        assert found.verified in ([NO_VERIFIED_DIGEST] if found.is_damaged else records)


def test_the_record_of_another_member_does_not_count(tmp_path):
    written(tmp_path, VerifiedDigest(5, 1, 55))
    found = VerifiedDigestFile(tmp_path, Identity(1, 3))
    assert (found.verified, found.is_damaged) == (NO_VERIFIED_DIGEST, True)


def test_a_newer_format_is_refused(tmp_path):
    path, text = written(tmp_path).path, b'{"format":2}'
    path.write_bytes(path.read_bytes()[:8192] + b"%08x %b\n" % (zlib.crc32(text), text))
    with pytest.raises(ForeignDataError, match="has format 2"):
        VerifiedDigestFile(tmp_path, ME)


def test_erasing_can_be_repeated(tmp_path):
    written(tmp_path, VerifiedDigest(5, 1, 55))
    erase_verified_digest(tmp_path)
    erase_verified_digest(tmp_path)
    assert VerifiedDigestFile(tmp_path, ME).verified == NO_VERIFIED_DIGEST
