"""`zraft lab judge` and its starter, and programs that are broken in other ways than Raft."""

import ast
import json
import os
import re
import signal
import string
import subprocess
import sys
from pathlib import Path

import pytest

from tests.judge.conftest import MARK
from tests.judge.variants import node_with
from tests.support.processes import with_variable
from zraft import clock
from zraft.cli.commands.lab.stages import StageReport, closing_lines
from zraft.cli.main import main
from zraft.lab.judge import cluster, director, faults, program, stages, starter
from zraft.lab.judge.scenes import surveys
from zraft.lab.judge.verdict import Verdict
from zraft.lab.lesson import COURSE
from zraft.web.export import packed_in

HEAD = """
import json, os, subprocess, sys, time
def send(dest, **body):
    print(json.dumps({"src": name, "dest": dest, "body": body}), flush=True)
name = json.loads(input())["body"]["node_id"]
"""
READY = HEAD + 'send("c0", type="init_ok", in_reply_to=1)\n'
HOSTILE = "\x1b]0;x\x07</script><img src=x onerror=alert(1)>{node}\u202e"


def python(text):
    return [sys.executable, "-S", "-c", text]


def failure(judged, text):
    first, *later = judged(python(text))["stages"]
    assert {stage["verdict"] for stage in later} == {"skipped"}
    return first


def wait_until(condition):
    end_ms = clock.monotonic_ms() + 120_000
    while not condition():
        assert clock.monotonic_ms() < end_ms
        clock.pause(50)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "rule", "shown"),
    [
        (READY + "1 / 0", "crash", "ZeroDivisionError"),
        (HEAD + "peerz", "crash", "exit code 1 before it answered init"),
        (READY + "os.kill(os.getpid(), 9)", "crash", "Killed"),
        (READY + "print('hello', flush=True); input()", "garbage", "hello"),
        (READY + r"os.write(1, b'\xff\xfe\n'); input()", "garbage", "not JSON"),
        (READY + "send(None); input()", "garbage", '"dest": null'),
        (READY + "send('lin-kv'); input()", "garbage", "lin-kv"),
        (READY + "send('n1', x=json.loads('[' * 400 + ']' * 400)); input()", "garbage", "nested"),
        (READY + "print('[' * 100_000, flush=True); input()", "garbage", "[[["),
        (READY + "while True: print('x' * 9999, end='')", "flood", "without a line break"),
        (HEAD + "send('c0', type='error', code=10); input()", "init", "something else"),
    ],
    ids=range(11),
)
def test_a_broken_program_gets_a_plain_message(text, rule, shown, judged):
    stage = failure(judged, text)
    assert stage["rule"] == rule
    assert shown in " ".join([stage["reason"], *stage["output"]])


@pytest.mark.slow
@pytest.mark.parametrize("line", ["", '{"dest": "c9", "body": {}}'])
def test_a_flood_of_lines_is_stopped(line, judged):
    stage = failure(judged, READY + f"while True: print(({line!r} + '\\n') * 5000)")
    assert "10,000 lines without a pause" in stage["reason"]


@pytest.mark.slow
@pytest.mark.parametrize(("per_s", "verdict"), [(0, "failed"), (10**6, "inconclusive")])
def test_a_long_run_is_a_flood_only_if_it_is_fast(per_s, verdict, judged, monkeypatch):
    monkeypatch.setattr(cluster, "MAX_MESSAGES", 100)
    monkeypatch.setattr(cluster, "FLOOD_PER_S", per_s)
    text = READY + "while True: send('c9'); time.sleep(0.005)"
    assert judged(python(text), "--stage", "1")["stages"][0]["verdict"] == verdict


@pytest.mark.slow
def test_the_page_of_a_long_run_has_its_end(judged, monkeypatch):
    monkeypatch.setattr("zraft.lab.judge.picture.MAX_EVENTS", 20)
    stage = failure(
        judged, READY + "for n in range(50): send('c9', n=n)\nprint('?', flush=True); input()"
    )
    events = json.loads(packed_in(Path(stage["page"]).read_text(encoding="utf-8")))["events"]
    assert len(events) <= 22
    assert any("n=49" in event.get("said", "") for event in events)
    assert len(Path(stage["directory"], "messages.jsonl").read_text().splitlines()) > 50


@pytest.mark.slow
def test_a_flood_on_stderr_keeps_its_start_and_its_end(judged, monkeypatch):
    monkeypatch.setattr(program, "MAX_STDERR_BYTES", 100_000)
    text = READY + "os.write(2, b'first'); sys.stderr.write('x' * 3_000_000); sys.exit('last')"
    stage = failure(judged, text)
    kept = Path(stage["directory"], f"{stage['reason'].split()[0]}.stderr").read_text()
    assert (kept[:5], kept[-5:]) == ("first", "last\n")
    assert len(kept) < 300_000


@pytest.mark.slow
def test_a_node_that_takes_all_memory_is_stopped(judged, monkeypatch):
    monkeypatch.setattr(program, "MAX_MEMORY_BYTES", 40 << 20)
    child = "import time; x = b'x' * (50 << 20); time.sleep(999)"
    text = READY + f"name == 'n1' and subprocess.run([sys.executable, '-c', {child!r}]); input()"
    assert failure(judged, text)["rule"] == "memory"


@pytest.mark.slow
def test_an_answer_that_is_not_flushed_is_no_answer(judged, monkeypatch):
    monkeypatch.setattr(cluster, "INIT_MS", 1_000)
    assert failure(judged, HEAD + "time.sleep(999)")["rule"] == "init"


@pytest.mark.slow
def test_a_node_that_stops_reading_is_told_so(judged, monkeypatch):
    monkeypatch.setattr(director, "STUCK_MS", 500)
    monkeypatch.setattr(director, "UNREAD_MS", 500)
    monkeypatch.setattr("zraft.lab.judge.cluster.FIRST_PATIENCE_MS", 2_000)
    text = (
        READY
        + "send(name, type='tick'); send('n1', type='x'); send('n2', type='x'); time.sleep(999)"
    )
    assert failure(judged, text)["rule"] == "stuck"


@pytest.mark.slow
def test_a_node_that_reads_slowly_is_not_stuck(judged, monkeypatch):
    monkeypatch.setattr(director, "STUCK_MS", 100)
    monkeypatch.setattr(director, "UNREAD_MS", 60_000)
    monkeypatch.setattr("zraft.lab.judge.cluster.FIRST_PATIENCE_MS", 500)
    text = READY + (
        "if name == 'n1': send('n2', type='x', padding='x' * 50_000)\n"
        "while os.read(0, 1): time.sleep(0.02)"
    )
    [stage] = judged(python(text), "--stage", "1")["stages"]
    assert (stage["verdict"], stage["rule"]) in (("failed", "election"), ("inconclusive", None))


@pytest.mark.slow
@pytest.mark.parametrize("language", ["en", "zh"])
def test_a_programs_text_stays_text(language, capsys):
    text = READY + (
        f"sys.stderr.write({HOSTILE!r})\n"
        f"fields = {{{HOSTILE!r}: {HOSTILE!r}}}\n"
        "send('n1' if name != 'n1' else 'n2', type='append_entries', term=1, **fields)\n"
        "time.sleep(999)"
    )
    assert main(["lab", "judge", "--lang", language, "--", *python(text)]) == 8
    printed = capsys.readouterr().out
    assert "onerror" in printed
    assert printed.replace("\n", "").replace("\u3000", "").isprintable()
    assert faults.rules()["one-leader"].rule.pick(language)[:10] in printed
    page = Path("judge-runs/1-election/run.html").read_text(encoding="utf-8")
    assert "onerror=alert" not in page
    assert json.loads(packed_in(page))["events"][-1]["event"] == "run.failed"


@pytest.mark.slow
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_an_ended_judge_leaves_no_process_and_no_file_of_an_earlier_run(number, tmp_path):
    detach = ", start_new_session=True" * (number != signal.SIGKILL)
    text = READY + (
        "import signal; signal.signal(signal.SIGINT, signal.SIG_IGN)\n"
        f"subprocess.Popen(['sleep', '999']{detach}); open(name, 'w').close(); time.sleep(999)"
    )
    command = [sys.executable, "-m", "zraft", "lab", "judge", "--", *python(text)]
    environ = os.environ | {"TMPDIR": str(tmp_path)}
    for earlier in ("1-election/n1.stderr", "9-random/run.html", "9-random/notes.txt"):
        Path("judge-runs", earlier).parent.mkdir(parents=True, exist_ok=True)
        Path("judge-runs", earlier).touch()
    with subprocess.Popen(command, env=environ, stderr=subprocess.PIPE) as judge:
        wait_until(lambda: all(Path(name).exists() for name in ("n1", "n2", "n3")))
        judge.send_signal(number)
        assert b"Traceback" not in judge.communicate()[1]
    wait_until(lambda: not with_variable(MARK, tmp_path))
    assert number == signal.SIGKILL or not [*tmp_path.glob("zraft-judge-*")]
    assert sorted(path.name for path in Path("judge-runs").rglob("*")) == ["9-random", "notes.txt"]


@pytest.mark.thorough
def test_all_goes_on_after_a_failure_and_keeps_each_stages_files(judged):
    document = judged(node_with("answers_at_once"), "--all", "--stage", "3", "--stage", "2")
    assert [(one["number"], one["verdict"]) for one in document["stages"]] == [
        (2, "failed"),
        (3, "failed"),
    ]
    directory = Path(document["stages"][0]["directory"])
    names = {"messages.jsonl", "run.html", "n1.stderr", "n2.stderr", "n3.stderr"}
    assert {file.name for file in directory.iterdir()} == names
    lines = map(json.loads, (directory / "messages.jsonl").read_text().splitlines())
    assert "write_ok" in {line["message"]["body"]["type"] for line in lines if "message" in line}


@pytest.mark.slow
def test_the_verdict_and_its_page_do_not_need_a_locale_with_utf_8():
    environ = os.environ | {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    node = python(READY + r"os.write(1, b'Zo\xc3\xab\n'); input()")
    command = [sys.executable, "-m", "zraft", "lab", "judge", "--", *node]
    judge = subprocess.run(command, env=environ, capture_output=True, check=False)
    assert (judge.returncode, judge.stderr) == (8, b"")
    assert "为什么" in Path("judge-runs/1-election/run.html").read_text(encoding="utf-8")


@pytest.mark.slow
def test_the_verdict_does_not_need_a_writable_directory(capsys):
    Path("judge-runs").touch()
    assert main(["lab", "judge", "--", "false"]) == 8
    printed = capsys.readouterr()
    assert "ended with exit code 1" in printed.out
    assert "cannot be kept" in printed.err


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("judge", "zraft lab exercise node"),
        ("judge --stage figure8 -- x", "--stage figure-8"),
        ("judge --stage 11 -- x", "10 single-node"),
        pytest.param("judge -- node.py", "python3 node.py", marks=pytest.mark.slow),
        ("check node.py", "zraft lab judge -- python3 node.py"),
    ],
)
def test_a_wrong_call_says_what_to_try(words, advice, capsys):
    Path("node.py").write_text("pass")
    assert main(["lab", *words.split()]) == 2
    assert advice in capsys.readouterr().err


@pytest.mark.slow
def test_the_starter_runs_and_lacks_only_raft(judged, monkeypatch):
    monkeypatch.setattr(surveys, "SILENT_MS", 700)
    assert main(["lab", "exercise", "node"]) == 0
    first = judged([sys.executable, "-I", "-S", "node.py"])["stages"][0]
    assert first["rule"] == "election"
    assert "Begin with the election timer" in first["reason"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("language", "words"), [("en", "What stage 1 needs: Give"), ("zh", "第 1 关要写什么")]
)
def test_a_failed_stage_says_what_to_write(language, words, capsys):
    assert main(["lab", "judge", "--lang", language, "--", *node_with("half_elects")]) == 8
    assert words in capsys.readouterr().out


def test_a_passed_stage_teaches_the_next_with_its_place_in_the_paper():
    for stage in stages.STAGES[:-1]:
        report = StageReport(stage, Verdict.PASSED, None, None, [], 0, None, "", "en")
        text = " ".join(closing_lines([report], 1, "en", is_foreign=False))
        assert re.search(rf"What stage {stage.number + 1} needs: .*\(Raft +(§|Figure)", text)
        assert text.endswith("Stages passed: 1 of 1.")


@pytest.mark.thorough
@pytest.mark.needs("chromium")
def test_the_page_opens_with_the_rule_and_names_entries_as_the_verdict_does(judged):
    from playwright.sync_api import expect

    from tests.page.browser import open_page

    [stage] = judged(node_with("cas_always_swaps"), "--stage", "2")["stages"]
    with open_page() as page:
        page.goto(Path(stage["page"]).resolve().as_uri())
        expect(page.locator("#rule")).to_be_visible()
        expect(page.locator("#rule")).to_contain_text(faults.rules()["linearizability"].rule.en)
        expect(page.locator("#timeline .reign").last).to_have_text(re.compile(r"^\d+$"))
        for cell in [page.locator(".entry").first, *page.locator(".entry").all()]:
            expect(cell).to_have_text(cell.get_attribute("data-entry").replace(" ", "/"))


def test_the_starter_has_the_same_code_in_both_languages():
    english, chinese = map(starter.template, ("en", "zh"))
    assert ast.dump(ast.parse(english)) == ast.dump(ast.parse(chinese))
    assert english.isascii()
    assert not re.search("#(en|zh)", english + chinese)


def test_each_sentence_has_the_same_blanks_in_both_languages():
    rules = faults.rules().values()
    texts = [*faults._words().values(), *(one for rule in rules for one in rule.found.values())]
    for text in texts:
        blanks = [
            {name for _, name, _, _ in string.Formatter().parse(one) if name}
            for one in (text.en, text.zh)
        ]
        assert blanks[0] == blanks[1], text
    assert {rule.lesson for rule in rules} <= {*COURSE, None}


def test_the_guide_lists_the_stages():
    guide = Path(__file__).parents[2] / "docs/learn/your-own-raft.md"
    rows = re.findall(r"(?m)^\| (\d+) \| `(.*?)`", guide.read_text(encoding="utf-8"))
    assert rows == [(str(stage.number), stage.name) for stage in stages.STAGES]
