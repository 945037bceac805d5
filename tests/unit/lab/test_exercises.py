"""Exercises: verdicts on right and wrong answers, errors in a learner's code, and the commands."""

import io
import json
import re
from pathlib import Path

import psutil
import pytest

from tests.unit.lab.answers import RIGHT, WRONG
from zraft.cli.commands.explain import all_topics
from zraft.cli.commands.lab.grades import GradeReport
from zraft.cli.main import main
from zraft.cli.output import Output
from zraft.core import election
from zraft.lab.exercises.answer import Call, running_here
from zraft.lab.exercises.arguments import Voter, VoteRequest
from zraft.lab.exercises.catalog import EXERCISES
from zraft.lab.exercises.grader import Grade, Verdict, grade
from zraft.lab.exercises.scenarios import Trace, play, scenarios
from zraft.lab.exercises.wording import Text, harm_of, load_texts
from zraft.lab.exercises.worker import Outcome, Source
from zraft.testing.planted_bugs.patches import patched
from zraft.web.export import packed_in

HEAD = "def grant_vote(voter, request):\n"
ALWAYS = HEAD + "    print('asked by', request.candidate)\n    return True\n"


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("LC_ALL", "C.UTF-8")


def checked(capsys, *words):
    """Return the document of the only answer, which must fail."""
    capsys.readouterr()
    assert main(["lab", "check", "--json", *words]) == 8
    (answer,) = json.loads(capsys.readouterr().out)["answers"]
    return answer


@pytest.mark.slow
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("name", "number"),
    [
        pytest.param(name, number, marks=[pytest.mark.thorough] if number else [])
        for name in EXERCISES
        for number in range(len(RIGHT[name]))
    ],
)
def test_a_right_answer_passes(name, number, capsys):
    Path(f"{name}.py").write_text(RIGHT[name][number])
    assert main(["lab", "check", name]) == 0
    assert "your rule works" in capsys.readouterr().out
    assert not [*Path().glob("*.html")]


@pytest.mark.thorough
@pytest.mark.parametrize(("name", "piece", "instead", "verdict", "words"), WRONG)
def test_a_wrong_answer_is_shown_what_it_does(name, piece, instead, verdict, words, capsys):
    Path("mine.py").write_text(RIGHT[name][0].replace(piece, instead))
    answer = checked(capsys, "mine.py")
    assert (answer["exercise"], answer["verdict"]) == (name, verdict)
    assert words in answer["reason"]
    events = json.loads(packed_in(Path(answer["page"]).read_text()))["events"]
    assert [one["text"] for one in events if one["event"] == "run.failed"] == [answer["reason"]]


@pytest.mark.slow
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("name", "no"),
    [("vote", False), ("append", None), ("commit", 0), ("sync", False), ("read", False)],
)
def test_an_answer_that_never_agrees_fails(name, no):
    text = EXERCISES[name].template("zh").replace("return ...", f"return {no}")
    assert grade(EXERCISES[name], text, "mine.py").verdict == "stuck"


@pytest.mark.slow
def test_the_shortest_run_is_told_in_both_languages(capsys):
    Path("vote.py").write_text(ALWAYS)
    assert main(["lab", "check"]) == 8
    told = capsys.readouterr().out
    assert re.findall(r"^  (\d)\. ", told, re.MULTILINE) == ["1", "2", "3"]
    for words in ("1. n1 runs for election.", "returned True", "printed: asked", "vote.run.html"):
        assert words in told
    answer = checked(capsys, "--lang", "zh")
    for text in (answer["reason"], *(step["text"] for step in answer["steps"])):
        assert not re.search("[a-z]{2}", text), text
    assert '<html lang="zh-Hans" data-lang="zh">' in Path(answer["page"]).read_text("utf-8")


def told_about(capsys, name, piece, instead):
    """Return what is printed about the right answer with one piece replaced."""
    Path("mine.py").write_text(RIGHT[name][0].replace(piece, instead))
    assert main(["lab", "check", "mine.py"]) == 8
    return capsys.readouterr().out


@pytest.mark.slow
def test_a_table_from_before_the_last_decision_says_so(capsys):
    told = told_about(capsys, "append", "return log", "return log[:prev] + request.entries")
    assert "n3 deletes the entry 2/1" in told
    assert "from just before n3 acts on your last result, [1/1]." in told
    assert "earlier calls, not shown: 2" in told
    page = json.loads(packed_in(Path("mine.append.run.html").read_text()))
    assert (page["marked"], page["events"][0]["entries"]) == ("2/1", [[1, 1, "1/1"], [2, 1, "2/1"]])


@pytest.mark.slow
def test_votes_and_identical_calls_are_shown(capsys):
    told = told_about(capsys, "vote", ">=", ">")
    assert re.findall(r"voted for (\S+)", told) == ["n1", "–", "–"]
    assert "at n2, n3 (2 identical calls), it returned False" in told
    assert "not shown" not in told
    assert "just before" not in told


def decisions(exercise, steps):
    return [exercise.breaks_rule(call) for step in steps for call in step.calls]


@pytest.mark.thorough
@pytest.mark.parametrize(("name", "piece", "instead"), [wrong[:3] for wrong in WRONG])
def test_the_run_of_a_wrong_answer_has_a_wrong_decision(name, piece, instead):
    judgement = grade(EXERCISES[name], RIGHT[name][0].replace(piece, instead), "mine.py")
    assert any(decisions(EXERCISES[name], judgement.trace.steps))


@pytest.mark.ci_cases(2)
@pytest.mark.slow
@pytest.mark.parametrize("name", EXERCISES)
def test_no_decision_of_a_right_answer_is_called_wrong(name):
    exercise = EXERCISES[name]
    for text in RIGHT[name]:
        source = Source("mine.py", text, exercise.function, exercise.returns)
        with running_here(source) as answer, patched(exercise.patches(answer)):
            steps = [step for scenario in scenarios() for step in play(scenario, answer).steps]
        assert {*decisions(exercise, steps)} == {False}


@pytest.mark.slow
def test_the_wrong_decision_is_marked_and_no_other(capsys):
    told = told_about(capsys, "vote", "return request.last_log_index >=", "return True or")
    *right, wrong = told.split("  in step ")[1:]
    assert right
    assert "✗" not in "".join(right)
    assert "✗ This decision is wrong" in wrong


def test_an_early_mistake_is_shown_before_the_last_decisions():
    def vote(term, is_granted):
        arguments = Voter(term, None, 0, 0), VoteRequest(term, "n2", 0, 0)
        return Call(1, arguments, Outcome(is_granted))

    trace = Trace()
    trace.end_step(Text("A step.", ""), [vote(term, term != 2) for term in range(1, 10)], [])
    judgement = Grade(Verdict.STUCK, Text("A reason.", ""), trace)
    report = GradeReport(EXERCISES["vote"], "vote.py", "", judgement, None, "en")
    out = Output(stdout=io.StringIO(), stderr=io.StringIO(), environ={})
    told = "\n".join(report.lines(out))
    shown = re.findall(r"not shown: \d|(?<=voter: )term=\d|decision is wrong", told)
    first = ["not shown: 1", "term=2", "decision is wrong", "not shown: 3"]
    assert shown == [*first, "term=6", "term=7", "term=8", "term=9"]


@pytest.mark.parametrize("body", ["pass", "...", "return", '"""To do."""', "# your rule"])
def test_an_empty_function_is_called_empty(body):
    """For this exercise, None would be a valid result."""
    exercise = EXERCISES["append"]
    text = exercise.stub("en").replace("return ...", body)
    judgement = grade(exercise, text, "append.py", running_here)
    assert (judgement.verdict, judgement.failure.outcome.line) == ("error", 1)
    assert "accept_append is empty" in judgement.reason.en


def test_an_empty_file_is_called_empty(capsys):
    Path("commit.py").write_text("\n")
    assert main(["lab", "check"]) == 2
    assert "commit.py is empty" in capsys.readouterr().err


@pytest.mark.parametrize(("name", "has_disk"), [("append", False), ("sync", True)])
def test_only_an_exercise_with_a_disk_blames_it(name, has_disk):
    harm = harm_of("leader 2 counts 1 for 2/2, which it has not stored in term 2", name)
    assert ("disk" in harm.en, "磁盘" in harm.zh) == (has_disk, has_disk)


def test_an_idea_leads_to_each_exercise():
    commands = {command for topic in all_topics() for command in topic.see}
    assert {f"zraft lab exercise {name}" for name in EXERCISES} <= commands


SWALLOWS = "    while True:\n        try:\n            while True: id(0)\n        except: pass"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "words", "lines"),
    [
        (HEAD + "    return voter.trem", "AttributeError", [2]),
        (HEAD + "    assert False", "AssertionError", [2]),
        (HEAD + "    raise KeyboardInterrupt", "KeyboardInterrupt", [2]),
        (HEAD + "    return grant_vote(voter, request)", "RecursionError", [2]),
        (HEAD + "    return input()", "EOFError", [2]),
        (HEAD + "    import sys; sys.exit(0)", "SystemExit", [2]),
        (HEAD + "    import os; os._exit(0)", "ended its process", [None]),
        (HEAD + "    return 'no'", "returned 'no'. It must return True or False", [None]),
        (HEAD + "    voter.term == request.term", "returned None", [None]),
        (HEAD + "return True", "not valid Python", [2]),
        (HEAD + SWALLOWS, "endless loop", [4, None]),  # a jump may have no line
        ("s = []\n" + HEAD + "    s.append(1); return len(s) < 2", "two results", [None]),
        ("import nothing_of_the_kind\n" + ALWAYS, "ModuleNotFoundError", [1]),
        ("def grant_vote(voter): return True", "takes 1 positional argument", [None]),
        ("grant_vote = True", "no function grant_vote", [None]),
    ],
)
def test_an_error_in_the_code_is_the_learners(text, words, lines, capsys):
    rule, children = election._refusal, {*psutil.Process().children()}
    Path("vote.py").write_text(text)
    answer = checked(capsys)
    assert answer["verdict"] == "error"
    assert words in answer["reason"]
    assert answer["line"] in lines
    assert election._refusal is rule
    assert {*psutil.Process().children()} <= children


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "gbk", "cp1252"])
def test_a_file_from_a_windows_editor_is_read(encoding, capsys):
    template = EXERCISES["vote"].template("en" if encoding == "cp1252" else "zh")
    text = template.replace("    return ...", "\treturn 1 / 0")
    Path("vote.py").write_text(text, encoding=encoding, newline="\r\n")
    assert main(["lab", "check"]) == 8
    told = capsys.readouterr().out
    assert "ZeroDivisionError" in told
    assert f"line {len(text.splitlines())}: return 1 / 0" in told


@pytest.mark.slow
@pytest.mark.parametrize("name", EXERCISES)
def test_a_new_file_is_empty_and_describes_each_argument(name):
    assert main(["lab", "exercise", name]) == 0
    exercise = EXERCISES[name]
    judgement = grade(exercise, Path(exercise.file).read_text(encoding="utf-8"), exercise.file)
    assert "write your rule" in judgement.reason.en
    for argument in judgement.failure.call.arguments:
        for field in argument.__struct_fields__:
            assert all(f".{field}" in exercise.task(language) for language in ("en", "zh"))


def test_an_answer_is_never_overwritten(capsys):
    Path("vote.py").write_text(ALWAYS)
    assert main(["lab", "exercise", "vote"]) == 0
    assert "left as it is" in capsys.readouterr().out
    assert Path("vote.py").read_text() == ALWAYS


def test_another_program_with_the_name_of_an_exercise_is_not_run(capsys):
    Path("sync.py").write_text("open('ran', 'w')")
    assert main(["lab", "check"]) == 2
    assert "no function may_reply" in capsys.readouterr().err
    assert not Path("ran").exists()


@pytest.mark.parametrize("words", ["exercise vot", "check", "check vote"])
def test_a_lost_learner_is_told_how_to_start(words, capsys):
    assert main(["lab", *words.split()]) == 2
    assert "zraft lab exercise vote" in capsys.readouterr().err


@pytest.mark.parametrize("file", ["words", "harms"])
def test_both_languages_name_the_same_values(file):
    for key, text in load_texts(file, dict).items():
        english, chinese = ({*re.findall(r"\{.*?\}", text[one])} for one in ("en", "zh"))
        assert english == chinese, key
