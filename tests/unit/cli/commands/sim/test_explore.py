"""`zraft sim explore` and `zraft sim play`: three verdicts, and a counterexample to look at."""

import errno
import json
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from zraft.cli.main import main
from zraft.testing.explore.profiles import LONG, STANDARD
from zraft.testing.explore.search import Search
from zraft.web.export import packed_in

BUG = "commit-old-term-by-counting"
GOLDEN = Path(__file__).parents[4] / "interaction"


@pytest.fixture(autouse=True)
def _own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.slow
def test_a_clean_search_names_its_bounds_and_leaves_no_file(capsys):
    assert main(["sim", "explore", "reads-crashes", "-n", "2"]) == 0
    out, err = capsys.readouterr()
    assert "searched reads-crashes (1 of 1)" in err
    assert out.splitlines()[1].split()[:3] == ["reads-crashes", "2", "3"]
    assert "2× reads, 1× elections late crashes busy" in out
    assert "✓ no violation, exhaustive within these bounds: " in out
    assert list(Path().iterdir()) == []


@pytest.mark.slow
def test_the_printed_commands_replay_a_counterexample_and_export_it(capsys):
    assert main(["sim", "explore", "log-leaders", "--break", BUG]) == 8
    first, *lines, replay, page = capsys.readouterr().out.splitlines()
    assert first.startswith("✗ Leader Completeness")
    assert "the shortest counterexample has 3 moves" in lines[1]
    command = shlex.split(replay.partition("replay: zraft")[2])
    assert main(command) == 8
    out, err = capsys.readouterr()
    assert (out.splitlines()[-1], err) == (first, "")
    assert "deliver 3->1 AppendEntriesResponse term=3 accepted match=2" in out, "the last step"
    assert "1 leads term 3, log 1 1 3 (commit 2) | 2 leads term 2, log 1 2" in lines[-1]
    assert main(["sim", "play", str(Path(command[2]).parent)]) == 0, "without the bug"
    assert "differs from the recorded one" in capsys.readouterr().err
    assert main(shlex.split(page.partition("see it: zraft")[2])) == 0
    told = json.loads(packed_in(Path("counterexample.html").read_text()))
    assert told["names"] == ["n1", "n2", "n3"]
    last = told["events"][-1]
    assert (last["event"], f"✗ {last['text']}", last["t"]) == ("run.failed", first, told["at"])
    assert (told["events"][-2]["event"], told["events"][-2]["commit"]) == ("commit.advanced", 2)
    kinds = {event["event"] for event in told["events"]}
    assert {"rpc.received", "rpc.dropped", "election.won", "commit.advanced"} <= kinds


def test_a_counterexample_is_shown_although_it_cannot_be_saved(capsys):
    Path("runs").write_text("a file")
    assert main(["sim", "explore", "pairs", "--break", "vote-before-sync", "--json"]) == 8
    out, err = capsys.readouterr()
    document = json.loads(out)
    assert (document["ok"], document["verdict"]) == (False, "violation")
    assert document["counterexample"]["file"] is None
    assert "campaign 1" in document["counterexample"]["script"]
    assert "--out" in err


def test_a_full_disk_leaves_no_part_of_a_counterexample(monkeypatch):
    def write_half(path, text, encoding):
        path.write_bytes(text[: len(text) // 2].encode(encoding))
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(Path, "write_text", write_half)
    assert main(["sim", "explore", "pairs", "--break", "vote-before-sync"]) == 8
    assert list(Path().iterdir()) == []


@pytest.mark.parametrize(("flag", "value"), [("--time", "1ms"), ("--memory", "1 MiB")])
def test_a_search_that_reaches_a_limit_exits_with_9(flag, value, capsys):
    assert main(["sim", "explore", "triples", flag, value]) == 9
    out = capsys.readouterr().out
    assert "undecided" in out
    assert flag in out
    assert " of 3 " in out
    assert "no violation" not in out


def test_an_interrupted_search_says_how_far_it_got(capsys, monkeypatch):
    def interrupt(_search):
        raise KeyboardInterrupt

    monkeypatch.setattr(Search, "deepen", interrupt)
    assert main(["sim", "explore", "triples", "--json"]) == 130
    document = json.loads(capsys.readouterr().out)
    assert (document["verdict"], document["profiles"][0]["searched_moves"]) == ("undecided", 0)


@pytest.mark.parametrize(("flags", "profiles"), [([], STANDARD), (["--long"], LONG)])
def test_the_profiles_are_listed(flags, profiles, capsys):
    assert main(["sim", "explore", "--list", "--json", *flags]) == 0
    listed = json.loads(capsys.readouterr().out)["profiles"]
    assert [one["name"] for one in listed] == [one.name for one in profiles]


@pytest.mark.parametrize("words", [["read"], ["--break", "gremlins"]])
def test_an_unknown_name_is_refused(words, capsys):
    assert main(["sim", "explore", *words]) == 2
    assert "possible values" in capsys.readouterr().err


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_golden_file_plays_however_it_was_saved(encoding, capsys):
    text = (GOLDEN / "old_refusal.txt").read_text()
    Path("a.txt").write_text(text.replace("\n", " \r\n"), encoding=encoding, newline="")
    assert main(["sim", "play", "a.txt"]) == 0
    out, err = capsys.readouterr()
    assert ("  lost 1->3 AppendEntries term=1" in out, err) == (True, "")
    assert main(["sim", "play", "a.txt", "--break", "old-refusal-confirms-round"]) == 8
    assert "✗ a stale read" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("script", "text"),
    [
        ("", "no commands"),
        ("status", "no cluster yet"),
        ("nodes 3\nfly 1", 'line 2, "fly 1": no such command'),
        ("nodes 1000000", "1 to 64 members"),
        ("nodes 3 heartbeat_ms=0", "check_settings"),
        ("nodes 3 pre_vote=maybe", "on or off"),
        ("nodes 3\ncampaign 9", "there is no 9"),
        ("nodes 3\ncrash 1\ncampaign 1", "1 is down"),
        ("nodes 3\nrestart 1", "1 runs"),
        ("nodes 3\nheartbeat 1", "1 does not lead"),
        ("nodes 3\nexpire 1 lunch", "no such timer"),
        ("nodes 3\nstall 1", "do not fit"),
        ("nodes 3\ndisk 1 log=1x99999999999", "the log is too long"),
        ("nodes 3\ninject 1->2 AppendEntries term=1 prev=0/0 [5/1]", "indices from 1 on"),
        ("nodes three", "1 to 64 members"),
        ("nodes 3\ndeliver numbr=1", "deliver has no numbr="),
    ],
)
def test_a_mistake_in_a_script_is_no_violation(script, text, capsys):
    Path("a.txt").write_text(script)
    assert main(["sim", "play", "a.txt"]) == 2
    assert text in capsys.readouterr().err


@pytest.mark.thorough
def test_nothing_is_declared_clean_without_asserts():
    command = [sys.executable, "-O", "-m", "zraft", "sim", "explore", "reads-crashes"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (78, "")
    assert "without asserts" in done.stderr
