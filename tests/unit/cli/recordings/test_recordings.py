"""`zraft dashboard export`: one file from logs, from a checked run, and from a simulated seed."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.support.store_histories import heard, put, write_store_history
from zraft.cli.main import main
from zraft.testing.checker.store_history import Line
from zraft.web.export import packed_in


def line(at_ms: int, event: str, boot_s: int = 0, **fields: Any) -> str:
    """Return a line as the first version wrote them."""
    moment = {"role": "follower", "term": 1, "leader": None, "commit": 0, "applied": 0, "last": 0}
    clock = {"ts": f"2001-09-09T01:{46 + boot_s // 60:02d}:40.{at_ms:03d}000Z", "seq": at_ms}
    rest = {"event": event, "mono_ns": at_ms * 1_000_000, "pid": 1, "inc": boot_s}
    return json.dumps(clock | rest | moment | fields) + "\n"


def write_logs(place: Path) -> None:
    """Write what is left of two nodes: an election, after a boot that another one followed."""
    for name in ("n1", "n2"):
        (place / name).mkdir(parents=True)
        before = line(500, "node.ready", node=name, term=9)
        (place / name / "log.jsonl").write_text(before + line(1, "node.ready", 600, node=name))
    more = {"old": "candidate", "new": "leader", "reason": "election_won", "role": "leader"}
    with (place / "n1" / "log.jsonl").open("a") as file:
        file.write(line(200, "role.changed", 600, node="n1", **more))


def export(place: Path, *words: str) -> dict[str, Any]:
    """Export, and return the recording that is in the file."""
    assert main(["dashboard", "export", str(place / "run.html"), "-q", *words]) == 0
    recording: dict[str, Any] = json.loads(packed_in((place / "run.html").read_text()))
    return recording


def test_values_need_a_flag_and_make_the_page_private(tmp_path: Path) -> None:
    write_logs(logs := tmp_path / "gone")
    assert not export(tmp_path, "--from", str(logs))["values"]
    (tmp_path / "run.html").chmod(0o644)
    assert export(tmp_path, "--from", str(logs), "--values")["values"]
    assert (tmp_path / "run.html").stat().st_mode & 0o777 == 0o600


def test_old_logs_of_another_machine(tmp_path: Path) -> None:
    """Only the last boot counts, because each has a clock of its own."""
    write_logs(tmp_path / "gone")
    told = export(tmp_path, "--from", str(tmp_path / "gone"), "--values")
    assert (told["cluster"], told["names"]) == ("gone", ["n1", "n2"])
    events = [(event["event"], event["t"]) for event in told["events"][1:]]
    assert events == [("node.ready", 0), ("node.ready", 0), ("role.changed", 199)]
    ends = export(tmp_path, "--from", str(tmp_path / "gone"), "--since", "100ms", "--values")
    assert [event["event"] for event in ends["events"][1:]] == [*["node.state"] * 2, "role.changed"]


@pytest.mark.parametrize("words", [("--since", "100ms"), ()])
def test_what_began_before_a_recording_and_lasts_is_in_it(tmp_path, monkeypatch, words):
    """Whether the time or the limit on events cuts it off."""
    monkeypatch.setattr("zraft.cli.recordings.building.MAX_EVENTS", 1)
    monkeypatch.setattr("zraft.cli.recordings.building.MAX_OLDER", 0)
    write_logs(logs := tmp_path / "gone")
    told = [("fault.injected", {"fault": "f1"}), ("fault.injected", {"fault": "f2"})]
    told += [("process.paused", {"name": "n1"}), ("process.paused", {"name": "n2"})]
    told += [("fault.cleared", {"fault": "f1"}), ("process.resumed", {"name": "n1"})]
    (logs / "supervisor").mkdir()
    with (logs / "supervisor" / "log.jsonl").open("w") as file:
        for at_ms, (event, fields) in enumerate(told, 10):
            text = line(at_ms, event, 600, node="supervisor", **fields)
            file.write(text.replace('"role": "follower", ', ""))
    *earlier, last = export(tmp_path, "--from", str(logs), *words)["events"]
    assert {(one["event"], one.get("fault", one.get("name", one["node"]))) for one in earlier} == {
        *(("node.state", "n1"), ("node.state", "n2")),
        *(("fault.injected", "f2"), ("process.paused", "n2")),
    }
    assert all(one["earlier"] and one["t"] <= last["t"] for one in earlier)
    assert [one["event"] for one in earlier[:2]] == ["node.state"] * 2


@pytest.mark.parametrize("block_bytes", [1000, 1 << 20], ids=["not read", "read"])
def test_writes_do_not_push_an_election_out_of_a_recording(tmp_path, monkeypatch, block_bytes):
    monkeypatch.setattr("zraft.cli.recordings.building.MAX_EVENTS", 50)
    monkeypatch.setattr("zraft.cluster.logs.streams.BLOCK_BYTES", block_bytes)
    write_logs(logs := tmp_path / "gone")
    for name, end_ms in ("n1", 900), ("n2", 400):
        lines = [
            line(ms, "commit.advanced", 600, node=name, commit=ms) for ms in range(300, end_ms)
        ]
        (logs / name / "trace.jsonl").write_text("".join(lines))
    told = export(tmp_path, "--from", str(logs))
    kinds = [event["event"] for event in told["events"]]
    assert told["more"]
    assert kinds.count("role.changed") == 1
    assert 40 < kinds.count("commit.advanced") <= 50
    assert {one["node"]: one["commit"] for one in told["events"]} == {"n1": 899, "n2": 399}
    times = [event["t"] for event in told["events"]]
    assert times == sorted(times)


def test_a_checked_run_begins_with_what_was_wrong(tmp_path: Path) -> None:
    """The clients' history tells what entries say, and which answer has no explanation."""
    write_logs(tmp_path / "logs")
    write = {"process": 1, "op": "put", "key": "k", "value": "secret", "status": "ok"}
    read = {"process": 2, "op": "get", "key": "k", "output": "other", "status": "ok"}
    write |= {"invoke": 10_000_000, "return": 20_000_000, "note": {"index": 3, "term": 1}}
    read |= {"invoke": 30_000_000, "return": 100_000_000}
    (tmp_path / "history.jsonl").write_text(f"{json.dumps(write)}\n{json.dumps(read)}\n")
    (tmp_path / "run.json").write_text('{"not_linearizable": ["k"], "crashes": []}')
    told = export(tmp_path, "--from", str(tmp_path), "--values")
    assert told["at"] == 99
    assert [3, 1, "k=secret"] in told["events"][0]["entries"]
    assert [event["event"] for event in told["events"]][-2:] == ["run.failed", "role.changed"]
    assert told["events"][-2]["text"].endswith('(client 2: get → "other")')


def test_a_checked_run_of_the_store_begins_with_what_was_wrong_too(tmp_path: Path) -> None:
    """A watcher missed a change."""
    write_logs(tmp_path / "logs")
    lines: list[Line] = [put("c", (10, 20), "a", "1", 2), heard("w", (30, 100), (1, 2))]
    write_store_history(tmp_path / "history.jsonl", lines)
    (tmp_path / "run.json").write_text('{"not_linearizable": [], "crashes": []}')
    told = export(tmp_path, "--from", str(tmp_path), "--values")
    assert told["at"] == 99
    (failed,) = [event for event in told["events"] if event["event"] == "run.failed"]
    assert failed["text"].startswith("missed: w received revisions 2 to 2, but not a = 1")


def test_a_seed_says_how_to_run_it_again(tmp_path: Path) -> None:
    """A broken rule is the end of the story, and where it opens."""
    told = export(tmp_path, "--from", "42", "--break", "quorum-off-by-one")
    assert told["repeat"] == "zraft sim run 42 --time 15s --break quorum-off-by-one"
    assert told["events"][-1]["event"] == "run.failed"
    assert told["at"] == told["events"][-1]["t"]


@pytest.mark.slow
def test_without_values_no_text_of_a_client_is_left(tmp_path: Path) -> None:
    """Clients of the simulator write texts such as k1=c2.1."""
    plain = export(tmp_path, "--from", "3", "--time", "1s")
    texts = {text for _, _, text in plain["events"][0]["entries"] if text}
    texts -= {"txn", "lease", "compact"}  # our words for such entries, not a client's
    assert len(texts) > 10
    told = export(tmp_path, "--from", "3", "--time", "1s", "--no-values")
    assert not told["values"]
    strings = json.dumps(told)
    assert not [text for text in texts if text in strings]
    assert len(told["events"]) == len(plain["events"]) - 1


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["--from", "nowhere"], "neither a directory nor a seed"),
        (["--from", "."], "no logs of nodes"),
        (["--nodes", "3"], "are for a seed"),
    ],
)
def test_a_wrong_source_is_explained(
    words: list[str],
    text: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Errors say what else there is."""
    monkeypatch.chdir(tmp_path)
    assert main(["dashboard", "export", "run.html", *words]) == 2
    complaint = capsys.readouterr().err
    assert text in complaint
    assert "try:" in complaint


@pytest.mark.parametrize("name", ["-", "/dev/stdout"])
def test_stdout_gets_the_page_and_nothing_else(tmp_path, capfd, monkeypatch, name):
    write_logs(tmp_path / "gone")
    monkeypatch.chdir(tmp_path)
    assert main(["dashboard", "export", name, "--from", "gone", "--values"]) == 0
    out, err = capfd.readouterr()
    assert out.rstrip().endswith("</html>")
    assert json.loads(packed_in(out))["names"] == ["n1", "n2"]
    assert "--no-values" in err
    assert not (tmp_path / "-").exists()
