"""The age of a cache, with scripted replies and a clock that the script moves."""

import asyncio
from types import SimpleNamespace

import pytest

from zraft.client import cache as caches
from zraft.errors import Compacted


class Script:
    """A client whose watches get these replies, each after so many milliseconds."""

    _closed = _is_redirectable = False

    def __init__(self, monkeypatch, *watches):
        self.kv = self
        self.now_ms = 0
        self._watches = [*watches]
        self._ages = []
        monkeypatch.setattr(caches, "clock", SimpleNamespace(now_ms=lambda: self.now_ms))
        monkeypatch.setattr(caches, "RETRY_S", 0)
        self.cache = caches.Cache(b"", 1, [], self)

    def run_in_background(self, run):
        self._run = run

    def ages(self):
        """Return the age at the start of each watch, and after each reply that did not end it."""
        asyncio.run(self._run(self))
        return self._ages

    async def changes(self, prefix, *, from_revision):
        self._ages.append(self.cache.age)
        if not self._watches:
            self.cache.close()
            return
        for revision, silence_ms in enumerate(self._watches.pop(0), from_revision):
            if silence_ms is Compacted:
                raise Compacted("the changes are gone")
            self.now_ms += silence_ms
            yield SimpleNamespace(events=[], through=revision)
            self._ages.append(self.cache.age)


def test_replies_at_the_usual_intervals_reset_the_age(monkeypatch):
    assert Script(monkeypatch, [5, 2000, 2000, 2000]).ages() == [0] * 6


@pytest.mark.parametrize("before", [[], [2000]], ids=["first reply", "later reply"])
def test_replies_that_waited_through_a_pause_do_not_reset_the_age(monkeypatch, before):
    script = Script(monkeypatch, [*before, 60_000, 0, 0], [10])
    assert script.ages()[len(before) :] == [0, 60, 0, 0]


def test_a_cache_advances_even_if_every_reply_is_late(monkeypatch):
    script = Script(monkeypatch, [4000], [4000], [4000])
    assert script.ages() == [0, 4, 4, 4]
    assert script.cache.revision == 4


def test_keys_that_are_read_again_are_as_old_as_their_request(monkeypatch):
    async def read_through_a_pause(kv, prefix):
        kv.now_ms += 60_000
        return 9, []

    monkeypatch.setattr(caches, "read_all", read_through_a_pause)
    assert Script(monkeypatch, [Compacted]).ages() == [0, 60]
