"""What `zraft kv import` reads, and what it refuses."""

import itertools
import json

import pytest

from zraft.cli.commands.kv.importing import lease_policy
from zraft.cli.kv_text.dumps import Dump, Record
from zraft.cli.kv_text.importing import batches
from zraft.cli.kv_text.json_stream import JsonStream
from zraft.errors import ControlError

EXPORT = """\
{"schema":"zraft.kv.export/1","revision":7,"prefix":""}
{"key":"a","value":"é\\n"}
{"key":"/w==","key_encoding":"base64","value":"AP8=","encoding":"base64"}
{"key":"w","value":"","lease":"000000000000001f","left_ms":500}
{"end":true,"keys":3}
"""
ETCD = {
    "header": {"cluster_id": 14841639068965178418, "revision": 4},
    "kvs": [
        {"key": "YQ==", "create_revision": 2, "mod_revision": 2, "version": 1, "value": "AP8="},
        {"key": "Yg==", "create_revision": 3, "mod_revision": 3, "version": 1, "lease": 77},
    ],
    "count": 2,
}
CONSUL = [{"key": "dir/", "flags": 0, "value": ""}, {"key": "dir/é", "flags": 4, "value": "AP8="}]


def read(text, format_=None, size=1 << 20):
    pieces = (text[start : start + size] for start in range(0, len(text), size))
    return list(Dump(JsonStream(pieces, "dump"), format_).records())


def refusal(text, format_=None):
    with pytest.raises(ControlError) as caught:
        read(text, format_)
    return str(caught.value)


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_each_format_is_read_however_it_arrives(size):
    assert read(EXPORT, size=size) == [
        Record(b"a", "é\n".encode()),
        Record(b"\xff", b"\0\xff"),
        Record(b"w", b"", 31, 500),
    ]
    for text in (json.dumps(ETCD), json.dumps(ETCD, indent=2, sort_keys=True)):
        assert read(text, size=size) == [Record(b"a", b"\0\xff"), Record(b"b", b"", 77, None)]
    assert read(json.dumps(CONSUL, indent="\t"), size=size) == [
        Record(b"dir/", b""),
        Record("dir/é".encode(), b"\0\xff"),
    ]


@pytest.mark.parametrize("text", [EXPORT.strip(), json.dumps(ETCD), json.dumps(CONSUL, indent=1)])
def test_a_file_that_was_cut_anywhere_is_refused(text):
    for end in range(len(text)):
        assert refusal(text[:end]).startswith("dump, line ")


def test_an_export_that_lost_a_line_is_refused():
    lines = EXPORT.splitlines(keepends=True)
    assert "had 3 keys, but the file has 2" in refusal("".join(lines[:1] + lines[2:]))
    assert "had 3 keys, but the file has 2" in refusal("".join(lines[2:]))
    assert "begins on line 1 is incomplete" in refusal("".join(lines[:2]) + EXPORT)


def test_exports_may_follow_each_other_and_plain_lines_need_no_frame():
    assert read(EXPORT + "\n" + EXPORT) == read(EXPORT) * 2
    assert read('\n{"key": "a", "value": "1"}\n\n') == [Record(b"a", b"1")]


def test_numbers_may_be_written_as_other_tools_write_them():
    assert (
        read(EXPORT.replace("500", "500.0")) == read(EXPORT.replace("500", '"500"')) == read(EXPORT)
    )
    assert read('[{"key":"a","flags":"0","value":"null"}]') == [Record(b"a", b"\x9e\xe9e")]


def test_exports_of_no_keys_are_whole():
    assert read("[]") == read('{"header":{"revision":1}}') == []


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("a=1", "not a JSON object"),
        ('{"key":"a","value":1}', "Expected `str`, got `int`"),
        ('{"key":"a"}', "missing required field `value`"),
        ('{"key":"","value":""}', "empty key"),
        ('{"key":"a","value":"\\ud800"}', "line 1"),
        ('{"key":"a","value":"\\ud800\\u0041"}', "line 1"),
        ('{"key":"a","value":"","rev":' + "9" * 5000 + "}", "number is too long"),
        ('{"key":"a","value":"!","encoding":"base64"}', "not base64"),
        ('{"key":"a","value":"","left_ms":5}', 'needs "lease"'),
        ('{"key":"a","value":"1"}\n\n{"key":"b",}\n', "line 3: this is not valid JSON"),
        (json.dumps({"key": "a", "value": "x" * (1600 << 10)}), "too large"),
        ('{"key":' + "[" * 100_000, "nesting too deep"),
        ('{"schema":"zraft.kv.export/2"}', "newer version"),
        (json.dumps(ETCD["kvs"][0]), "unknown field `create_revision`"),
        (json.dumps(CONSUL[1]), "unknown field `flags`"),
        (json.dumps({**ETCD, "more": True, "count": 5}), "2 of 5 keys"),
        (json.dumps({**ETCD, "kvs": [{"key": "YQ=="}, {"key": "Yg=="}]}), "--keys-only"),
        ('[{"key":"a","value":"abcd"}]', "--format consul"),
        (json.dumps([{**CONSUL[0], "namespace": name} for name in "ab"]), "several namespaces"),
    ],
    ids=lambda value: value[:30],
)
def test_what_could_be_misread_is_refused(text, cause):
    assert cause in refusal(text)


def test_a_declared_format_resolves_ambiguous_input():
    assert read('[{"key":"a","value":"MQ=="}]', "consul") == [Record(b"a", b"1")]
    assert len(read('{"kvs":[{"key":"YQ=="},{"key":"Yg=="}]}', "etcdctl")) == 2


def test_an_endless_entry_is_refused_at_the_limit():
    pieces = itertools.chain(['{"key":"'], itertools.repeat("x" * 65536))
    with pytest.raises(ControlError, match="the entry is too long"):
        list(Dump(JsonStream(pieces, "dump"), None).records())


@pytest.mark.parametrize(
    ("choice", "left_ms", "skipped"),
    [
        (None, [None, 500], {"expired": 1, "unknown": 1}),
        ("skip", [None], {"chosen": 3}),
        ("permanent", [None] * 4, {}),
        ("1m", [None, 60_000, 60_000, 60_000], {}),
    ],
)
def test_keys_with_leases_follow_the_choice(choice, left_ms, skipped):
    records = [Record(b"a", b""), *(Record(b"b", b"", 9, left) for left in (500, 0, None))]
    policy = lease_policy(choice)
    kept = list(policy.apply(records))
    assert [record.left_ms for record in kept] == left_ms
    assert all(bool(record.lease) == bool(record.left_ms) for record in kept)
    assert policy.skipped == skipped


def test_batches_keep_the_order_and_fit_into_transactions():
    small = [Record(b"%d" % number, b"") for number in range(514)]
    records = [*small, small[-1], Record(b"large", bytes(1_000_000)), small[0]]
    found = list(batches(records))
    assert [len(batch) for batch in found] == [512, 2, 1, 1, 1]
    assert [record for batch in found for record in batch] == records


@pytest.mark.parametrize(
    ("dump", "revision"),
    [
        (ETCD, 4),
        ({"kvs": ETCD["kvs"]}, 3),
        ({"header": {"revision": "180000000000001"}}, 180_000_000_000_001),
        ({"header": [], "kvs": [{"key": "YQ==", "value": "", "mod_revision": "x"}]}, 0),
    ],
)
def test_the_revision_of_etcd_is_the_newest_that_the_file_names(dump, revision):
    found = Dump(JsonStream([json.dumps(dump)], "dump"), None)
    assert len([*found.records()]) == len(dump.get("kvs", ()))
    assert found.revision == revision
