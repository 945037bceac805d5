"""`zraft check file`: exit codes, the picture for people, the document for programs."""

import json
from pathlib import Path

import pytest

from tests.support.store_histories import heard, made, put, write_store_history
from zraft.cli.main import main
from zraft.testing.checker.history import Operation, write_history
from zraft.testing.checker.store_history import Line

STALE = [
    Operation(
        process="c1",
        op="put",
        key="r3",
        value=40,
        invoke_ns=1,
        return_ns=2,
        status="ok",
    ),
    Operation(
        process="c2",
        op="put",
        key="r3",
        value=41,
        invoke_ns=3,
        return_ns=4,
        status="ok",
        note={"node": "n5", "index": 812, "term": 6},
    ),
    Operation(
        process="c4",
        op="get",
        key="r3",
        output=40,
        invoke_ns=5,
        return_ns=6,
        status="ok",
        note={"node": "n2"},
    ),
]


@pytest.fixture
def stale(tmp_path: Path) -> str:
    """Return the path of a history with a stale read."""
    write_history(tmp_path / "stale.jsonl", STALE)
    return str(tmp_path / "stale.jsonl")


def test_a_good_history_exits_with_0(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """One line says that it is linearizable, and of how much."""
    path = tmp_path / "h.jsonl"
    write_history(path, STALE[:2])
    assert main(["check", "file", str(path)]) == 0
    assert capsys.readouterr().out.startswith("linearizable ✓  (2 ops, 1 key, checked in ")


def test_a_bad_history_exits_with_8_and_shows_why(
    stale: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """The operations that contradict each other, the one to blame, and what it could have seen."""
    assert main(["check", "file", stale]) == 8
    lines = capsys.readouterr().out.splitlines()
    assert lines[:-1] == [
        'linearizable ✗  key "r3": a read returned a value that was already overwritten',
        "  c1  put 40    ├────┤",
        "  c2  put 41              ├────┤              n5 index 812 term 6",
        "  c4  get → 40                      ├────┤    n2  ← cannot be placed",
        "  state before: 41 is the only legal value when it returned",
        "  minimal: these 3 of 3 ops on this key contradict each other, whatever the others did",
    ]


def test_a_bad_history_as_json(stale: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Programs get the operation, the states before it and the core, in the history's format."""
    assert main(["check", "file", stale, "--json"]) == 8
    document = json.loads(capsys.readouterr().out)
    assert document["schema"] == "zraft.check/1"
    assert (document["ok"], document["verdict"]) == (False, "not-linearizable")
    assert (document["operations"], document["keys"], document["undecided"]) == (3, 1, [])
    (found,) = document["counterexamples"]
    assert found["key"] == "r3"
    assert found["operation"] == {
        "process": "c4",
        "op": "get",
        "key": "r3",
        "output": 40,
        "invoke": 5,
        "return": 6,
        "status": "ok",
        "note": {"node": "n2"},
    }
    assert (found["states_before"], found["other_states"]) == ([41], False)
    assert [op["process"] for op in found["core"]] == ["c1", "c2", "c4"]
    assert (found["minimal"], found["of"]) == (True, 3)


def test_an_undecided_history_exits_with_9(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The time is up: neither yes nor no, and the key is named."""
    many = [
        Operation(
            process=n, op=kind, key="hard", value=n, output=n, invoke_ns=1, return_ns=9, status="ok"
        )
        for n in range(24)
        for kind in ("put", "get")
    ]
    later = [
        Operation(
            process=99,
            op="get",
            key="hard",
            output=n,
            invoke_ns=10 + 2 * n,
            return_ns=11 + 2 * n,
            status="ok",
        )
        for n in (0, 1)
    ]
    path = tmp_path / "h.jsonl"
    write_history(path, [*many, *later])
    assert main(["check", "file", str(path), "--timeout", "50ms"]) == 9
    out = capsys.readouterr().out
    assert "undecided" in out
    assert 'on key "hard"; no violation was found so far' in out


def test_a_broken_line_exits_with_65(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The message names file, line and rule."""
    path = tmp_path / "h.jsonl"
    path.write_text('{"process":1}\n')
    assert main(["check", "file", str(path)]) == 65
    assert f"{path}:1: this is not an operation" in capsys.readouterr().err


def test_an_empty_history_proves_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A file without operations is refused: "linearizable" would sound like a result."""
    path = tmp_path / "h.jsonl"
    path.touch()
    assert main(["check", "file", str(path)]) == 65
    assert "proves nothing" in capsys.readouterr().err


def test_a_missing_file_is_a_usage_error(capsys: pytest.CaptureFixture[str]) -> None:
    """There is no such file: exit 2, not a disk error."""
    assert main(["check", "file", "/nowhere/h.jsonl"]) == 2
    assert "no such file" in capsys.readouterr().err


def test_histories_of_the_store_are_judged_too(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The first line tells which kind it is; a watcher that missed something is shown."""
    path = tmp_path / "h.jsonl"
    lines: list[Line] = [put("c1", (0, 1), "a", "1", 2), put("c1", (2, 3), "b", "1", 3)]
    write_store_history(path, [*lines, heard("w1", (0, 5), (1, 3), [made("b", "1", 3)])])
    assert main(["check", "file", str(path)]) == 8
    (said, amount) = capsys.readouterr().out.splitlines()
    assert said == (
        "consistent ✗  missed, revision 2: w1 received revisions 2 to 3, but not "
        "a = 1 (version 1 of revision 2)"
    )
    assert amount.startswith("(2 transactions, 1 watch answer, 2 revisions, checked in ")
    assert main(["check", "file", str(path), "--json"]) == 8
    document = json.loads(capsys.readouterr().out)
    assert (document["schema"], document["complaints"][0]["rule"]) == (
        "zraft.check.store/1",
        "missed",
    )

    write_store_history(path, [*lines, put("c2", (4, None), "c", "1")])
    assert main(["check", "file", str(path)]) == 0
    write_store_history(path, [*lines, put("c2", (4, 5), "c", "1", 5)])
    assert main(["check", "file", str(path)]) == 9
    assert "no recorded operation explains revision 4" in capsys.readouterr().out


def test_one_operation_can_be_impossible_alone(tmp_path, capsys):
    write_history(tmp_path / "h.jsonl", STALE[2:])
    assert main(["check", "file", str(tmp_path / "h.jsonl")]) == 8
    assert "this 1 of 1 ops on this key is impossible, whatever" in capsys.readouterr().out


def jepsen_files(*calls):
    """Return one history in each of Jepsen's forms. A call is (f, argument, outcome, result)."""
    events = [
        {"process": 0, "type": kind, "f": f, "value": value}
        for f, argument, outcome, result in calls
        for kind, value in (("invoke", argument), (outcome, result))
    ]
    rows = [(e["type"], e["f"], json.dumps(e["value"]).replace("null", "nil")) for e in events]
    return {
        "edn": "".join("{{:process 0 :type :{} :f :{} :value {}}}\n".format(*row) for row in rows),
        "log": "".join("0\t:{}\t:{}\t{}\n".format(*row) for row in rows),
        "array": "\n" + json.dumps(events, indent=1),
    }


@pytest.mark.parametrize(
    ("call", "knossos", "porcupine"),
    [
        (("read", None, "ok", None), 0, 8),
        (("cas", [1, 2], "fail", [1, 2]), 0, 8),
        (("cas", [3, 2], "fail", [3, 2]), 0, 0),
        (("read", None, "ok", 0), 8, 8),
    ],
)
def test_each_form_keeps_its_model_and_says_if_the_other_disagrees(
    call, knossos, porcupine, tmp_path, capsys
):
    for form, text in jepsen_files(("write", 1, "ok", 1), call).items():
        (tmp_path / form).write_text(text)
        code, other = (porcupine, "knossos") if form == "log" else (knossos, "porcupine")
        assert main(["check", "file", str(tmp_path / form), "--json"]) == code
        out, err = capsys.readouterr()
        assert json.loads(out)["disagreeing_model"] == (None if knossos == porcupine else other)
        assert (f"with --model {other}" in err) == (knossos != porcupine)


def test_an_item_of_a_json_array_is_named_by_its_line(tmp_path, capsys):
    text = jepsen_files(("write", 1, "ok", 1), ("write", 1, "okay", 1))["array"]
    (tmp_path / "h").write_text(text)
    assert main(["check", "file", str(tmp_path / "h")]) == 65
    assert "h:21: this is not an operation" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("more", "code"),
    [
        (b"Everything looks good! \xa9\x63\n", 0),
        (b"1\t:invoke\t:write\t2\n1\t:info\t:write\t2\t\xb3\xac\xca\xb1\n", 0),
        (b'1\t:invoke\t:write\t"caf\xe9"\n', 65),
    ],
)
def test_other_encodings_in_a_log_matter_only_in_values(more, code, tmp_path):
    log = jepsen_files(("write", 1, "ok", 1))["log"].encode()
    for data in (log + more, more + log):
        (tmp_path / "h").write_bytes(data)
        assert main(["check", "file", str(tmp_path / "h")]) == code
