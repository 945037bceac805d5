"""The table that describes the store's operations."""

from typing import get_args

import pytest

from zraft.machine.kv import commands as kv
from zraft.machine.kv.describe import OPERATIONS, entry_text, operation_text, text_of
from zraft.protocol.entries import Command, EntryCodec


def test_each_operation_has_a_row():
    assert {*OPERATIONS} == {*get_args(kv.Command | kv.Operation | kv.Query)}


@pytest.mark.parametrize(
    ("body", "call", "label", "text"),
    [
        (kv.encode_put(b"{a}", b"1"), "put", "{a}=1", "put {a}=1"),
        (kv.encode_put(b"zraft/lock/a", b"1"), "put", "lock", "put zraft/lock/a=1"),
        (kv.encode_delete(b"a"), "delete", "−a", "delete a"),
        (kv.encode_cas(b"a", None, b"2"), "cas", "cas a", "cas a absent → 2"),
        (kv.encode_incr(b"a", 2), "incr", "incr a", "incr a by 2"),
        (kv.encode_renew([7, 8, 9, 10]), "keepalive", "lease", "renew 7 8 9…"),
        (kv.encode_compact(5), "compact", "compact", "compact to revision 5"),
        (kv.encode_raise(5), "command", "", "raise the revision to 5"),
    ],
)
def test_a_command_has_a_name_a_label_and_a_text(body, call, label, text):
    command = kv.decode_command(body)
    entry = EntryCodec().encode(Command(body), term=1, log_time_ms=0)
    assert OPERATIONS[type(command)].call == call
    assert (entry_text(entry), text_of(command)) == (label, text)


def test_a_transaction_shows_nested_ones_and_counts_the_rest():
    inner = kv.Txn([], [kv.Take(b"a", b"")], [])
    txn = kv.Txn([], [inner, kv.Get(b"b"), kv.DeleteRange(b"c", b"d"), kv.Get(b"e")], [])
    assert text_of(txn) == "txn then (txn then take [a, end)); get b; delete [c, d); and 1 more"


def test_an_operation_of_a_history_has_the_label_of_its_entry():
    labels = [operation_text(kind, "a", 1) for kind in ("put", "delete", "cas", "get")]
    assert labels == ["a=1", "−a", "cas a", "get a"]
