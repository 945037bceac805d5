"""The query for the hashes of a range, with which `zraft.sqlite` proves its cached blocks."""

import pytest

from tests.support.store_clients import StoreBench, _Blocking
from zraft.errors import InvalidCommand
from zraft.machine.base import CommandError
from zraft.machine.kv.commands import (
    Range,
    RangeFlag,
    Txn,
    decode_command,
    encode_range,
    encode_txn,
)
from zraft.machine.kv.keyspace import item_hash
from zraft.machine.kv.results import decode_hashes_result
from zraft.machine.levels import NEWEST
from zraft.protocol.client import Consistency


def hashes(client, revision, limit=0, flags=RangeFlag.HASHES):
    query = encode_range(Range(b"a", b"d", limit, flags), revision)
    return list(decode_hashes_result(client.call(query, Consistency.STALE).body).hashes)


def test_a_key_that_was_put_after_the_revision_has_no_hash():
    client = StoreBench(_Blocking).client()
    for key in "cadb":
        client.kv.put(key, key * (2000 if key == "a" else 1))
    a, b, c = (item_hash(one.key, one.value, one.mod_revision) for one in client.kv.scan()[:3])
    newest = client.kv.entry("b").item.mod_revision
    assert hashes(client, 0) == hashes(client, newest) == [a, b, c]
    assert (hashes(client, newest - 1), hashes(client, 0, limit=1)) == ([a, 0, c], [a])
    with pytest.raises(InvalidCommand, match="future"):
        hashes(client, newest + 1)
    with pytest.raises(InvalidCommand):
        hashes(client, 0, flags=RangeFlag.HASHES | RangeFlag.KEYS_ONLY)


def test_a_command_cannot_ask_for_hashes_so_no_level_is_needed():
    command = encode_txn(Txn([], [Range(b"a", b"d", 0, RangeFlag.HASHES)]))
    with pytest.raises(CommandError):
        decode_command(command, NEWEST.number)
