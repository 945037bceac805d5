"""A client sends more than 1 MiB only at level 5, because older nodes would cut the connection."""

from types import SimpleNamespace

import pytest

from tests.support.kv_store import Store
from zraft import InvalidCommand, KvClient, TooLargeError
from zraft.client.sync.proxies import request_for
from zraft.client.values.arguments import DEFAULT_TIMEOUT_S, to_timeout_ms
from zraft.client.values.results import CallResult
from zraft.machine.kv.commands import encode_put
from zraft.protocol.client import Consistency
from zraft.transport.deadlines import IdleTimeout

LARGE = bytes(1536 << 10)
OLD_LIMIT = 1020 << 10


class Caller:
    """Serves requests from a store at a level; None stands for a node of 0.4.3."""

    timeout = 0.2

    def __init__(self, level, *, rises_to=None):
        self.store, self.is_old, self.rises_to = Store(level or 4), level is None, rises_to
        self.writes = 0

    def call(self, body, consistency, *, timeout, **_):
        if consistency is Consistency.WRITE:
            self.writes, self.write_timeout = self.writes + 1, timeout
            return CallResult(self.store.apply(body))
        if self.is_old:
            raise InvalidCommand("the query was refused")
        return CallResult(self.store.query(body))

    def sleep(self, _seconds):
        self.store.kv.level = self.rises_to or self.store.kv.level


def test_a_large_write_is_not_sent_below_level_5():
    caller = Caller(4)
    most_bytes = OLD_LIMIT - (len(encode_put(b"k", LARGE)) - len(LARGE))
    for value in (bytes(most_bytes + 1), LARGE):
        with pytest.raises(TooLargeError, match="nothing was sent"):
            KvClient(caller).put("k", value)
    assert caller.writes == 0
    KvClient(caller).put("k", bytes(most_bytes))
    assert caller.writes == 1


@pytest.mark.parametrize("size_bytes", [OLD_LIMIT + 1, 1600 << 10])
def test_a_large_call_of_a_class_is_sent_only_beside_the_store(size_bytes):
    old, new = Caller(None), Caller(6)
    old.client, new.client = (SimpleNamespace(_has_store=None) for _ in range(2))
    assert len(request_for(old, Caller, bytes(OLD_LIMIT))) == OLD_LIMIT
    with pytest.raises(TooLargeError, match="nothing was sent"):
        request_for(old, Caller, bytes(size_bytes))
    assert len(request_for(new, Caller, bytes(size_bytes))) > size_bytes


def test_a_large_write_keeps_the_default_timeout_which_progress_extends():
    caller = Caller(5)
    caller.timeout = DEFAULT_TIMEOUT_S
    KvClient(caller).put("k", LARGE)
    assert type(to_timeout_ms(caller.write_timeout)) is IdleTimeout


def test_a_large_write_waits_for_a_new_cluster_to_raise_its_level():
    caller = Caller(4, rises_to=5)
    KvClient(caller).put("k", LARGE, timeout=60)
    assert caller.store.get(b"k").value == LARGE
