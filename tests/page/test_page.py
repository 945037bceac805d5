"""The page: its own tests under Node, and the one that matters most: the picture can't lie."""

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.page.browser import open_page
from tests.page.random_runs import run
from tests.page.story import STORY
from zraft.lab.core_world import CoreWorld
from zraft.lab.lesson import names
from zraft.lab.steps import LessonStepper
from zraft.lab.world import Setup
from zraft.web.export import PAGE, one_file
from zraft.web.sampler import kind_of

HERE = Path(__file__).parent


def node(*words: str | Path) -> str:
    """Run Node; return what it says."""
    done = subprocess.run(["node", *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.thorough
@pytest.mark.needs("node")
def test_the_page_without_a_browser() -> None:
    """State, time, causes, and drawings as text."""
    assert "# fail 0" in node("--test", "--test-reporter=tap", HERE)


@pytest.fixture(scope="module", params=[20, pytest.param(200, marks=pytest.mark.thorough)])
def seeds(request: pytest.FixtureRequest) -> int:
    """Return how many random runs there are."""
    return int(request.param)


@pytest.fixture(scope="module")
def runs(seeds: int, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a file of random runs, one a line."""
    path = tmp_path_factory.mktemp("page") / "runs.jsonl"
    with path.open("w") as file:
        for seed in range(seeds):
            file.write(json.dumps(run(seed)) + "\n")
    return path


@pytest.mark.needs("node")
@pytest.mark.thorough
def test_the_picture_cannot_lie(runs: Path, seeds: int) -> None:
    """After each step of random runs, the page says of every member what the member is."""
    assert node(HERE / "truth.mjs", runs) == f"{seeds} runs\n"


def without_messages(run: dict[str, Any]) -> dict[str, Any]:
    """Return a run with the newest message of each kind only, from one truth to the next."""
    events: list[dict[str, Any]] = []
    step: dict[object, dict[str, Any]] = {}
    for place, event in enumerate(run["events"]):
        if "truth" in event:
            events += [*sorted(step.values(), key=lambda one: int(one["seq"])), event]
            step.clear()
            continue
        way = "to" if event["event"] == "rpc.sent" else "from"
        msg = f"{event.get('kind')} {way} {event.get('peer')}"
        line = {"event": event["event"], "msg": msg, "seq": place} | event
        kind = kind_of(json.dumps(line, separators=(",", ":")).encode())
        step[(event["node"], kind) if kind else place] = line
    return run | {"events": events}


@pytest.mark.needs("node")
@pytest.mark.thorough
def test_the_picture_cannot_lie_when_messages_are_left_out(
    runs: Path, seeds: int, tmp_path: Path
) -> None:
    """The web process does so while nothing happens; here it is done at all times."""
    told = [without_messages(json.loads(line)) for line in runs.read_text().splitlines()]
    file = tmp_path / "told.jsonl"
    file.write_text("".join(json.dumps(run) + "\n" for run in told))
    assert file.stat().st_size < 0.8 * runs.stat().st_size
    assert node(HERE / "truth.mjs", file) == f"{seeds} runs\n"


@pytest.mark.slow
@pytest.mark.needs("node")
def test_what_lessons_see_has_its_chinese(tmp_path: Path) -> None:
    """Events and sentences; names and values are the same in both languages."""
    stage = LessonStepper(trials=1)
    steps = []
    for name in names():
        stage.open(name)
        steps += [step for step in iter(stage.next, None) if step["kind"] in {"expect", "then"}]
    told = [step for step in steps if not step["text"].startswith("states")]
    file = tmp_path / "steps.jsonl"
    file.write_text("".join(json.dumps(step) + "\n" for step in told))
    lines = node(HERE / "seen.mjs", file).splitlines()
    assert len(lines) == len(told) > 50
    assert [line for line in lines if not re.search("[\u4e00-\u9fff]", line)] == []
    assert [line for line in lines if re.search("[a-z][._][a-z]|[a-z]: ", line)] == []


@pytest.mark.needs("node")
@pytest.mark.thorough
def test_every_leader_has_a_first_cause(runs: Path, seeds: int) -> None:
    """The causes end at a timer, or at the death of the leader before: not of anybody else."""
    ends = json.loads(node(HERE / "causes.mjs", runs))
    assert min(ends["timeout"], ends["process.exited"]) > seeds / 2


@pytest.mark.needs("chromium")
@pytest.mark.thorough
def test_a_recording_opens_at_the_moment_in_its_link(tmp_path: Path) -> None:
    """One file, without a server, and what it contains stays text."""
    file = tmp_path / "run.html"
    file.write_text(
        one_file({"cluster": "c", "names": ["n1", "n2", "n3"], "events": STORY, "values": True})
    )
    with open_page() as page:
        page.goto(f"{file.as_uri()}#t=905")
        page.wait_for_selector("[data-node]")
        shown = page.content()
    assert "n1: leader, term 1, 1 entries committed" in shown
    assert "&lt;b&gt;" in shown
    assert "recording of “c” · 3 nodes · contains keys and values" in shown


@pytest.mark.slow
def test_a_recording_is_small() -> None:
    """Ten seconds of five nodes, and all their messages, can be sent by mail."""
    world = CoreWorld(Setup(nodes=5))
    world.wait(100_000)  # its timers are ten times longer
    assert len(world.events) > 3000
    page = one_file({"cluster": "c", "names": world.names, "events": world.events})
    assert len(page) < 400_000


def test_every_colour_is_defined():
    styles = "".join(path.read_text() for path in PAGE.iterdir() if path.name.endswith(".css"))
    assert {*re.findall(r"var\((--\w+)", styles)} <= {*re.findall(r"(--\w+):", styles)}


def test_the_page_is_small_and_reaches_nobody() -> None:
    """No library, no font and no address of the network. Only the playground has lessons."""
    assert len(one_file({"cluster": "c", "names": [], "events": []})) < 125_000
    files = {path.name: path.read_text() for path in PAGE.iterdir() if path.is_file()}
    for name, text in files.items():
        assert "innerHTML" not in text, name
        assert "://" not in text.replace("http://www.w3.org/2000/svg", ""), name
