"""The readers of transactions and exports give a value or a clear refusal, for any text."""

import json
import shlex
from contextlib import suppress

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from zraft.cli.kv_text import dumps, txn_text
from zraft.cli.kv_text.dumps import Dump
from zraft.cli.kv_text.json_stream import JsonStream
from zraft.cli.kv_text.txn_parts import BadLine
from zraft.cli.kv_text.txn_words import split_words
from zraft.errors import ControlError
from zraft.machine.kv.commands import Put, decode_command, encode_txn

pytestmark = pytest.mark.slow

QUICK = settings(max_examples=200, database=None)

TRICKY = st.text(" \t'\"\\#ab/{=é\u2028", max_size=12)
WORDS = st.one_of(
    st.sampled_from(["a", "''", "0", "1f", "-1", "9" * 20, '"\\x"', "--prefix", "--lease", "--"]),
    TRICKY,
)
LINES = st.one_of(
    st.sampled_from(["", *txn_text.PARTS]),
    st.builds(
        lambda verb, words: " ".join([verb, *words]),
        st.sampled_from([*txn_text.OPERATIONS, "del", "every"]),
        st.lists(WORDS, max_size=4),
    ),
    st.builds(
        str.format,
        st.sampled_from(["{} {} = {}", "every {} {} < {}", '{}("{}") > "{}"']),
        st.sampled_from([*txn_text.TARGETS, "mod"]),
        WORDS,
        WORDS,
    ),
)
NAMES = st.sampled_from(
    "key value encoding lease left_ms schema end keys header kvs count more flags".split()
)
DOCUMENTS = st.recursive(
    st.none() | st.booleans() | st.integers() | st.sampled_from(["", "YQ==", "hex", "\ud800"]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=4),
    max_leaves=8,
)


@seed(1)
@QUICK
@given(
    st.lists(LINES, max_size=6).map("\n".join),
    st.sampled_from([None, *txn_text.FORMATS]),
    st.sampled_from([None, "hex"]),
)
def test_a_transaction_is_refused_or_one_that_the_store_understands(text, format_, encoding):
    with suppress(ControlError):
        txn = txn_text.parse_txn(text, format_=format_, encoding=encoding)
        assert decode_command(encode_txn(txn)) == txn


@seed(2)
@QUICK
@given(TRICKY.map(lambda line: line.replace("#", "c")))
def test_words_that_are_accepted_are_those_of_a_shell(line):
    with suppress(BadLine):
        assert [word.text for word in split_words(line)] == shlex.split(line)


@seed(3)
@QUICK
@given(TRICKY | st.text(st.characters(codec="utf-8", exclude_characters="\r\n")))
def test_any_value_can_be_quoted(value):
    txn = txn_text.parse_txn(f"put a {shlex.quote(value)}")
    assert txn.then == [Put(b"a", value.encode())]


@seed(4)
@QUICK
@given(st.binary())
def test_any_bytes_can_be_written_with_go_s_escapes(value):
    escaped = "".join(f"\\x{byte:02x}" for byte in value)
    txn = txn_text.parse_txn(f'\nput a "{escaped}"', format_="etcdctl")
    assert txn.then == [Put(b"a", value)]


def outcome(pieces, format_):
    try:
        return list(Dump(JsonStream(pieces, "dump"), format_).records())
    except ControlError as error:
        return error.what


@seed(5)
@QUICK
@given(st.lists(DOCUMENTS, max_size=2), st.integers(0, 3), st.sampled_from([None, *dumps.FORMATS]))
def test_an_export_is_read_or_refused_alike_in_pieces_of_any_size(documents, cut, format_):
    text = "\n".join(json.dumps(document, indent=1) for document in documents)
    text = text[: len(text) - cut]
    assert outcome([text], format_) == outcome(text, format_)
