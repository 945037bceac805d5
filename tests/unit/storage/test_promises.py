"""The record of lease promises, across starts with different settings."""

import pytest

from zraft.errors import CorruptLogError
from zraft.storage.promises import PromiseFile


def test_without_leases_nothing_is_written(tmp_path):
    PromiseFile(tmp_path, 0).maybe_lower(10_000)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("shorter_ms", [150, 0])
def test_a_promise_is_remembered_until_a_process_has_waited_that_long(tmp_path, shorter_ms):
    assert PromiseFile(tmp_path, 3000).earlier_ms == 0
    PromiseFile(tmp_path, shorter_ms).maybe_lower(2999)
    third = PromiseFile(tmp_path, shorter_ms)
    assert third.earlier_ms == 3000
    third.maybe_lower(3000)
    third.maybe_lower(3001)
    assert PromiseFile(tmp_path, shorter_ms).earlier_ms == shorter_ms


@pytest.mark.parametrize("shorter_ms", [150, 0])
def test_a_record_that_cannot_be_lowered_stops_nothing(tmp_path, shorter_ms):
    directory, moved = tmp_path / "n1", tmp_path / "moved"
    directory.mkdir()
    PromiseFile(directory, 3000)
    promises = PromiseFile(directory, shorter_ms)
    directory.rename(moved)
    promises.maybe_lower(3000)
    assert PromiseFile(moved, shorter_ms).earlier_ms == 3000


def test_a_longer_promise_is_recorded_before_it_is_given(tmp_path):
    PromiseFile(tmp_path, 150)
    assert PromiseFile(tmp_path, 3000).earlier_ms == 150
    assert (tmp_path / "promise.json").read_text() == '{"format":1,"promise_ms":3000}\n'


@pytest.mark.parametrize("data", [b"", b"\xff", b'{"format":1,"promise_ms":-1}'])
def test_a_damaged_record_is_refused_by_name(tmp_path, data):
    (tmp_path / "promise.json").write_bytes(data)
    with pytest.raises(CorruptLogError, match=r"promise\.json"):
        PromiseFile(tmp_path, 150)
