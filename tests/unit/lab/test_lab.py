"""Lessons: both languages, the course, and that each of them shows what it says."""

from __future__ import annotations

import copy
import json
import random
import re
import shlex
from pathlib import Path

import msgspec
import pytest

from tests.unit.cli.test_quoted_commands import Quote, check
from zraft.cli.commands.explain import all_topics
from zraft.cli.main import main
from zraft.cli.shared.language import wrap
from zraft.core.model import EntryType
from zraft.errors import ControlError, OutcomeUnknown, ZraftError
from zraft.events.catalog import EVENTS
from zraft.events.writer import sentence
from zraft.faults.power import surviving_share
from zraft.lab.commands import run_command
from zraft.lab.core_world import CoreWorld
from zraft.lab.lesson import LESSONS, Lesson, load, names, parse
from zraft.lab.runner import LessonRun
from zraft.lab.steps import LessonStepper
from zraft.lab.world import Setup

ROOT = Path(__file__).parents[3]
SHORT = """
lesson short
title  A short one
   zh  短课
about  Nothing
paper  §1
page   terms
nodes  3
"""
STEADIES = {
    ("split-vote", "fault delay --link '*' --rpc vote --ms 300"),
    ("figure-8", "fault delay --link $s1:$s2 --rpc append --kind reply --ms 10000"),
}
"""These faults only hide the scheduling of real processes, which the core does not have."""
BREAKS = re.compile(r"node (kill|pause|campaign)|fault (?!heal)")


def holds(lesson: Lesson) -> bool:
    """Play a lesson; tell whether all of it came true."""
    try:
        return all(played.ok for played in LessonRun(lesson, CoreWorld))
    except ZraftError:  # a command that makes no sense any more
        return False


def test_the_course_has_every_lesson_once() -> None:
    """A file that is not in the course would never be played."""
    assert sorted(names()) == sorted(path.stem for path in LESSONS.iterdir())


@pytest.mark.slow
@pytest.mark.parametrize("name", names())
def test_lesson_holds_on_the_core(name: str) -> None:
    """Each step does what the lesson says."""
    for played in LessonRun(load(name), CoreWorld):
        assert played.ok, f"{played.step.location}: {played.text}"
        shown = [played.text, played.zh, *(one.en + one.zh for one in played.choices)]
        assert "$" not in "".join(shown), "a node without its name"
        if "event" in played.fields:
            assert played.told_zh, "zraft/lab/chinese.py lacks this event"
            assert not re.search(r"(?<![A-Za-z])[a-z]{2}", played.told_zh), "a word in English"


@pytest.mark.thorough
@pytest.mark.parametrize("name", names())
def test_lesson_fails_when_nothing_is_broken(name: str) -> None:
    """Without any one of the commands that break something, the lesson notices it."""
    lesson = load(name)
    unnoticed = []
    for place, step in enumerate(lesson.steps):
        if step.kind == "do" and BREAKS.match(step.text) and (name, step.text) not in STEADIES:
            steps = lesson.steps[:place] + lesson.steps[place + 1 :]
            if holds(msgspec.structs.replace(lesson, steps=steps)):
                unnoticed.append(f"{step.location}: {step.text}")
    assert unnoticed == []


@pytest.mark.parametrize(
    ("more", "why"),
    [
        ("say    Hello.", "no translation"),
        ("ask    Is it?\n   zh  是吗？\n   a   yes | 是\n   is  b", "the right one"),
        ("ask    Is it?\n   zh  是吗？\n   a   yes\n   is  a", "English | 中文"),
        ("sing   la la", "no step"),
        ("do     kv put a b\n   zh  写", "does not belong"),
    ],
)
def test_what_is_no_lesson_is_refused(more: str, why: str) -> None:
    """With its line, above all a text in one language only."""
    assert parse(SHORT, "short").steps[0].kind == "nodes"
    with pytest.raises(ControlError) as caught:
        parse(SHORT + more, "short")
    assert why in caught.value.why
    assert "short.lesson:9" in caught.value.what or "short.lesson:1" in caught.value.what


def test_a_page_takes_one_step_after_the_other() -> None:
    """Each has what is new since the one before, and nothing happens in between."""
    stage = LessonStepper()
    about = stage.open("two-leaders")
    steps = list(iter(stage.next, None))
    assert [step["kind"] for step in steps] == about["kinds"]
    assert all(step["ok"] and step["done"] for step in steps)
    events = [event for step in steps for event in step["events"]]
    times = [event["t"] for event in events if event["event"] != "entries.read"]
    assert times == sorted(times)
    cut = next(step for step in steps if step["text"].startswith("fault partition"))
    assert "fault.injected" in [event["event"] for event in cut["events"]]
    assert steps[0]["names"] == ["n1", "n2", "n3", "n4", "n5"]


@pytest.mark.slow
def test_a_curve_grows_while_somebody_watches() -> None:
    """A crash after the other, until the curve is done; all of it lies within the axes."""
    stage = LessonStepper(trials=3)
    assert stage.open("figure-16")["marks"][-1] == (1, "4 s")
    curves = [step for step in iter(stage.next, None) if step["text"] == "150-300"]
    assert [curve["done"] for curve in curves] == [False, False, True]
    assert [len(curve["line"]) for curve in curves] == [1, 2, 3]
    assert curves[-1]["line"][-1][1] == 1
    assert all(0 <= x <= 1 for x, _ in curves[-1]["line"])


def test_a_copy_of_the_core_is_a_second_future() -> None:
    """Equal calls give equal events, also after a copy."""
    world = CoreWorld(Setup(seed=4))
    world.advance_to(5_000)
    other = copy.deepcopy(world)
    for one in (world, other):
        leader = one.leader()
        assert leader is not None
        one.act("kill", [leader], None)
        one.advance_to(10_000)
    assert world.events == other.events
    assert len(world.running()) == 4


def test_an_added_node_counts_and_a_removed_one_does_not() -> None:
    """n3 and n4 are a majority only of the new members."""
    world = CoreWorld(Setup(nodes=3))
    for text in ("node add n4", "node remove n1", "node kill n2", "kv put x 1"):
        run_command(world, text)
    assert (world.names, world.running()) == (["n2", "n3", "n4"], ["n3", "n4"])


def world_in_a_slow_sync() -> CoreWorld:
    """Return a single node that has written x = new, and needs one more second to sync it."""
    world = CoreWorld(Setup(nodes=1))
    for text in ("kv put x old", "fault track-writes n1", "fault disk-slow n1 --ms 2000"):
        run_command(world, text)
    with pytest.raises(OutcomeUnknown):
        run_command(world, "kv put x new --timeout 1s")
    world.heal()
    return world


@pytest.mark.parametrize(("how", "value"), [("", "new"), ("--power-cut", "old")])
def test_only_a_power_cut_loses_what_the_core_has_not_synced(how: str, value: str) -> None:
    """As on real processes, where the page cache survives kill -9."""
    world = world_in_a_slow_sync()
    run_command(world, f"node kill n1 {how}")
    run_command(world, "node start n1")
    assert run_command(world, "kv get x")["value"] == value


@pytest.mark.parametrize(("pause_ms", "sync_ms"), [(500, 2000), (3000, 4000)])
def test_a_slow_sync_ends_after_its_time_and_after_a_pause(pause_ms: int, sync_ms: int) -> None:
    """Whichever is later."""
    world = world_in_a_slow_sync()
    world.act("pause", ["n1"], pause_ms)
    assert run_command(world, "kv get x")["value"] == "new"
    syncs = [event for event in world.events if event["event"] == "storage.sync_slow"]
    assert [event["elapsed_ms"] for event in syncs] == [sync_ms]


def test_a_clock_of_the_core_continues_from_where_it_is() -> None:
    """When its fault ends, it neither goes back nor keeps its rate."""
    world = CoreWorld(Setup(nodes=3))
    run_command(world, "fault clock n2 --rate 3 --for 1s")
    world.wait(5_000)
    assert [world.cluster.clock_ms(member) - world.now_ms for member in (1, 2, 3)] == [0, 2000, 0]


def test_the_seed_of_the_lesson_on_syncs_loses_everything() -> None:
    """Otherwise a real node could keep the write that the lesson says is gone."""
    (seed,) = re.findall(r"--seed (\d+)", (LESSONS / "sync.lesson").read_text(encoding="utf-8"))
    assert all(surviving_share(random.Random(f"{seed}:n{member}")) <= 0 for member in (1, 2, 3))


@pytest.mark.slow
def test_events_of_the_core_are_those_of_the_logs() -> None:
    """With all their fields, so that the page and `expect` need only one vocabulary."""
    worlds = []

    def remember(setup: Setup) -> CoreWorld:
        worlds.append(CoreWorld(setup))
        return worlds[-1]

    for name in ("figure-8", "install-snapshot", "timeout", "sync", "slow-disk"):
        assert all(played.ok for played in LessonRun(load(name), remember))
    events = [event for world in worlds for event in world.events]
    for event in events:
        assert {*EVENTS[event["event"]].fields} <= event.keys()
        assert sentence(event)
    seen = {event["event"] for event in events}
    assert {"process.exited", "process.paused", "fault.injected", "snapshot.installed"} <= seen


def test_pages_name_their_lessons() -> None:
    """Each idea leads to its lessons, and the guide to all of them."""
    lessons = [load(name) for name in names()]
    guide = (ROOT / "docs/learn/lab.md").read_text(encoding="utf-8")
    rows = [f"| {one.about} | {one.paper} | `zraft lab run {one.name}` |" for one in lessons]
    missing = [row for row in rows if row not in guide]
    for page in sorted((ROOT / "docs/learn/concepts").glob("*.md")):
        own = [one.name for one in lessons if one.page == page.stem]
        line = f"Lessons for `zraft lab run`: {' · '.join(own)}"
        if own and line not in page.read_text(encoding="utf-8"):
            missing.append(f"{page.name}: {line}")
    assert missing == []
    pages = {path.stem for path in (ROOT / "docs/learn/concepts").glob("*.md")} - {"README"}
    assert {one.page for one in lessons} == pages


def test_an_idea_names_its_lessons() -> None:
    """At the end of what `zraft explain` says."""
    ideas = [topic for topic in all_topics() if topic.kind == "idea"]
    assert len(ideas) > 11
    for topic in ideas:
        assert topic.see[0].startswith("zraft lab run "), topic.name


@pytest.mark.slow
def test_explanations_come_from_where_things_are_written(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """An idea, a word of a page, an event, an error; near ones for what is unknown."""
    for topic, text in {
        "terms": "Terms are Raft's clock",
        "heartbeat": "zraft lab run heartbeat",
        "witness": "which leader it follows",
        "witnesses": "which leader it follows",
        "split vote": "no one wins",
        "log repair": "cannot commit them",
        "thrifty": "During a burst",
        "election.won": "A quorum voted yes.",
        "unavailable": "Exit code 6.",
        "6": "unavailable: No leader",
    }.items():
        assert main(["explain", *topic.split()]) == 0
        assert text in capsys.readouterr().out
    assert main(["explain", "candidat"]) == 2
    assert "try: zraft explain candidate" in capsys.readouterr().err


@pytest.mark.slow
def test_everything_that_zraft_says_is_explained(capsys: pytest.CaptureFixture[str]) -> None:
    """All pages, events, error codes and exit codes, wherever they are in the source."""
    topics = {topic.name: topic for topic in all_topics()}
    assert all(topic.title and all(topic.text) for topic in topics.values())
    for idea in (topic for topic in topics.values() if topic.kind == "idea"):
        assert not re.match(r"(This|That|These|It|So) ", idea.text[0]), idea.name
        assert not idea.text[-1].endswith(":"), idea.name
    pages = {path.stem for path in (ROOT / "docs/learn/concepts").glob("*.md")} - {"README"}
    source = "".join(path.read_text() for path in (ROOT / "zraft").rglob("*.py"))
    codes = {*re.findall(r'^    code(?:: .*)? = "([\w.]+)"$', source, re.MULTILINE)} - {"error"}
    exits = {*re.findall(r"^EXIT_[A-Z_]+ = (\d+)", source, re.MULTILINE)}
    assert len(codes) > 30
    assert {*pages, *EVENTS, *codes, *exits} <= topics.keys()
    for topic in ("Followers", "pre-vote", "append entries", "quorum"):
        assert main(["explain", topic]) == 0
    capsys.readouterr()


@pytest.mark.slow
@pytest.mark.parametrize(("lang", "word"), [("en", "entry"), ("zh", "条目")])
def test_every_kind_of_entry_is_explained(capsys, lang, word):
    for kind in EntryType:
        assert main(["explain", kind.name, "--lang", lang, "--json"]) == 0
        topic = json.loads(capsys.readouterr().out)
        assert topic["name"] == kind.name.lower()
        assert word in topic["text"][-1]
    assert main(["explain", "config", "--lang", lang]) == 0
    assert "Exit code" in capsys.readouterr().out, "it is an error code too"


@pytest.mark.slow
def test_the_words_of_raft_are_explained_in_chinese(capsys, monkeypatch):
    monkeypatch.setenv("LC_ALL", "zh_CN.UTF-8")
    for words, text in {
        "term": "把时间分成任期",
        "任期": "把时间分成任期",
        "任期 --lang en": "Raft divides time",
        "pre-vote": "预投票不是投票",
        "unavailable": "Exit code 6.",
        "": "联合共识",
    }.items():
        assert main(["explain", *words.split()]) == 0
        assert text in capsys.readouterr().out


def test_lab_at_the_command_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A lesson without questions, in both languages, for people and programs; then the next one."""
    monkeypatch.setenv("ZRAFT_HOME", str(tmp_path / "h"))
    assert main(["lab", "next", "--no-input", "--lang", "zh"]) == 0
    assert "五个节点，没有领导者" in capsys.readouterr().out
    assert main(["lab", "next", "--json"]) == 0
    document = json.loads(capsys.readouterr().out)
    assert document["lesson"] == names()[1]
    assert {"kind", "text", "zh", "ok", "told", "fields"} <= document["steps"][0].keys()
    assert main(["lab", "list", "--json"]) == 0
    done = [one["name"] for one in json.loads(capsys.readouterr().out)["lessons"] if one["done"]]
    assert done == names()[:2]
    assert main(["lab", "run", "two-leader"]) == 2
    assert "zraft lab run two-leaders" in capsys.readouterr().err


@pytest.mark.slow
def test_what_lessons_do_can_be_typed() -> None:
    """Each `do` line is a command of the program, with options that it has."""
    for lesson in map(load, names()):
        for step in lesson.steps:
            if step.kind in {"do", "do!"}:
                words = shlex.split(re.sub(r"\$\w+", "n1", step.text))
                check(Quote(step.location, words, whole=True))


def test_lines_break_where_readers_expect_it() -> None:
    """Nothing is lost, no line is too wide, and none begins with a comma or ends with a bracket."""
    for lesson in map(load, names()):
        for text in [text for step in lesson.steps for text in (step.text, step.zh) if step.zh]:
            lines = wrap(text, 40)
            assert "".join(lines).replace(" ", "") == text.replace(" ", "")
            assert all(len(line.encode("gbk", "replace")) <= 44 for line in lines), lines
            assert not any(line[0] in "，。：；！？）、,.)" or line[-1] in "（(" for line in lines)
