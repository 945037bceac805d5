"""`zraft check file` reads a history however it arrives, and no history is a bug in zraft."""

import contextlib
import io
import json
import os
import sys
import tracemalloc

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from zraft.cli.main import main
from zraft.testing.checker import formats, history

TIMES = {"invoke": 1, "return": 2, "status": "ok"}
LATER = {"invoke": 3, "return": 4, "status": "ok"}
PUT = {"process": 1, "op": "put", "key": "k", "value": "é", **TIMES}
GET = {"process": 2, "op": "get", "key": "k", "output": "other", **LATER}
TXN = {"op": "txn", "process": "c", "then": [["put", "a", "1", 9]], "answers": [None], **TIMES}
TXN |= {"revision": 2, "if": [["version", "a", "=", 0]]}
WATCH = {"op": "watch", "process": "w", "prefix": "", "after": 1, "through": 3, "newest": 3}
WATCH |= {"events": [["a", "1", 2, 2, 1, 9], ["a", None, 0, 3, 0]], **LATER}
LEASE = {"op": "lease", "process": "c", "lease": 9, "ttl_ms": 5, **TIMES}
LOCK = {"op": "lock", "process": "c", "name": "a", "token": 2, "until": 9, "wrote": 2, **TIMES}
STORE = [TXN, WATCH, LEASE, LOCK, LOCK | {"op": "delivery"}, LOCK | {"op": "enqueue"}]
KEYS = [PUT, GET, *(PUT | {"op": op, "expected": None} for op in ("cas", "append", "delete"))]
KEYS += [PUT | {"op": "incr", "value": 1, "note": {"index": 1}}]
JEPSEN = [
    {"process": 0, "type": kind, "f": f, "value": value}
    for f, value in (("write", 1), ("cas", [1, 2]), ("read", 1))
    for kind in ("invoke", "ok")
]


def lines(*records):
    return "".join(json.dumps(record, ensure_ascii=False) + "\n" for record in records)


def check(path, data, *flags):
    path.write_bytes(data if isinstance(data, bytes) else data.encode())
    return main(["check", "file", str(path), *flags])


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\r\n", "\r"])
@pytest.mark.parametrize("records", [[PUT, GET], [TXN, TXN], JEPSEN])
def test_a_history_saved_on_windows_has_the_same_verdict(tmp_path, encoding, end, records):
    assert check(tmp_path / "h", lines(*records).replace("\n", end).encode(encoding)) == 8


def test_a_pipe_and_stdin_are_read_once(monkeypatch):
    data = lines(GET, *[PUT | {"key": "other"}] * 200).encode()
    reader, writer = os.pipe()
    with open(reader, "rb"):
        with open(writer, "wb") as pipe:
            pipe.write(data)
        assert main(["check", "file", f"/dev/fd/{reader}"]) == 8
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
    assert main(["check", "file", "-"]) == 8


@pytest.mark.parametrize(
    "records",
    [
        [PUT | {"status": "fail"}, GET | {"status": "unknown", "return": None}],
        [TXN | {"status": "fail"}, LEASE],
    ],
)
def test_a_history_without_a_success_is_undecided(tmp_path, capsys, records):
    assert check(tmp_path / "h", lines(*records)) == 9
    assert "proves nothing" in capsys.readouterr().out
    assert check(tmp_path / "h", lines(*records), "--json") == 9
    document = json.loads(capsys.readouterr().out)
    assert (document["ok"], document["verdict"], document["succeeded"]) == (False, "undecided", 0)


def test_times_may_be_zero_or_negative(tmp_path):
    assert check(tmp_path / "h", lines(GET | {"invoke": -7, "return": 0})) == 8


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (lines(TXN | {"if": [["version", "a", ">", "0"]]}), "compares it with a number"),
        (lines(TXN | {"if": [["value", "a", ">", 0]]}), "compares it with a string"),
        (lines(TXN, LEASE | {"ttl_ms": 10**400}), "h:2: "),
        (lines(PUT, GET | {"return": 1 << 200}), "h:2: "),
        (lines(PUT, TXN), "h:2: "),
        (lines(PUT)[:-2] + ',"note":' + '{"a":' * 9000, "h:1: "),
        (lines(PUT).encode("latin-1"), "h:1: the history is not UTF-8"),
        (json.dumps([PUT], indent=2)[:-1], "this is not a JSON array"),
        (json.dumps(PUT, indent=2), "jq -c ."),
        (lines(*[PUT] * 1000), "too large"),
        (lines(PUT | {"op": "write"}), "is one of get, put, delete, cas, append, incr"),
        (lines(PUT | {"status": "info"}), "is one of ok, fail, unknown"),
    ],
    ids=range(12),
)
def test_a_wrong_history_is_refused_with_its_cause(tmp_path, capsys, monkeypatch, data, said):
    monkeypatch.setattr(history, "MAX_HISTORY_BYTES", 50_000)
    assert check(tmp_path / "h", data) == 65
    assert said in capsys.readouterr().err


@pytest.mark.parametrize("records", [[PUT | {"value": "🙂"}], [TXN], JEPSEN])
def test_a_pipe_past_the_limit_takes_no_more_memory_than_its_text(monkeypatch, records):
    limit = 4 << 20
    data = lines(*records).encode()
    monkeypatch.setattr(history, "MAX_HISTORY_BYTES", limit)
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data * (limit // len(data) + 1))))
    tracemalloc.start()
    try:
        with pytest.raises(history.HistoryError, match="too large"):
            formats.read_any_history("-")
        assert tracemalloc.get_traced_memory()[1] < 2 * limit
    finally:
        tracemalloc.stop()


def test_lines_may_span_the_blocks_in_which_a_file_is_read(tmp_path):
    texts = ["", "é" * 400_000, "", *["a\u2028🙂" * 99] * 999, "last"]
    (tmp_path / "h").write_bytes("\r\n".join(texts).encode())
    assert [*history.numbered_lines(tmp_path / "h")] == [*enumerate(texts, 1)]


def test_a_history_that_exhausts_memory_is_undecided(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(formats, "decode_operation", lambda line: bytes(1 << 60))
    assert check(tmp_path / "h", lines(PUT)) == 9
    assert "memory ran out" in capsys.readouterr().err


@pytest.mark.parametrize(("outputs", "said"), [((True, True), "existed"), ((False,), "was none")])
def test_a_wrong_cas_on_a_missing_key_is_explained(tmp_path, capsys, outputs, said):
    cas = PUT | {"op": "cas", "expected": None}
    assert check(tmp_path / "h", lines(*(cas | {"output": out} for out in outputs))) == 8
    assert said in capsys.readouterr().out


VALUES = st.recursive(
    st.sampled_from([None, True, 0, 1, 2, 3, -1, 1.5, 1 << 61, 10**400, "", "a", "\x1b", "ok"])
    | st.sampled_from("fail unknown info get put cas incr append read value > acquire".split()),
    lambda inner: st.lists(inner, max_size=4),
    max_leaves=5,
)


@st.composite
def changed_records(draw):
    records = [{**record} for record in draw(st.sampled_from([KEYS, STORE, JEPSEN]))]
    for record in draw(st.lists(st.sampled_from(records), max_size=2)):
        record[draw(st.sampled_from(sorted(record)))] = draw(VALUES)
    return lines(
        *draw(st.lists(st.sampled_from(records), min_size=1, max_size=6) | st.just(records))
    )


EDN_VALUES = st.lists(
    st.sampled_from('nil 0 1 [1 2] [0 nil] [ ] { } #{ #_ #t "a" " \\ ; :k 1.5 \x1b'.split()),
    min_size=1,
    max_size=3,
).map(" ".join)


@st.composite
def jepsen_text(draw):
    form = draw(st.sampled_from(["{{:process 0 :type :{} :f :{} :value {}}}\n", "0 :{} :{} {}\n"]))
    functions = st.sampled_from("read write cas get put append acquire release add".split())
    call = st.tuples(functions, EDN_VALUES, st.sampled_from(["ok", "fail", "info"]), EDN_VALUES)
    return "".join(
        form.format("invoke", f, value) + form.format(outcome, f, result)
        for f, value, outcome, result in draw(st.lists(call, min_size=1, max_size=3))
    )


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("texts", [changed_records(), jepsen_text(), st.binary() | st.text()])
def test_any_history_gets_a_verdict_or_a_refusal(tmp_path, texts):
    @seed(1)
    @settings(max_examples=120, database=None, deadline=None)
    @given(texts, st.sampled_from([[], ["--json"]]))
    def run(text, flags):
        said = io.StringIO()
        with contextlib.redirect_stdout(said), contextlib.redirect_stderr(said):
            assert check(tmp_path / "h", text, *flags) in {0, 8, 9, 65}
        assert "\x1b" not in said.getvalue()

    run()
