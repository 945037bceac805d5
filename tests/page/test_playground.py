"""The playground as a visitor has it: built, served below a path, and clicked on in a browser."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.cluster.harness import wait_until
from tests.page.browser import open_page
from tests.unit.lab.answers import RIGHT
from zraft.lab.exercises.catalog import EXERCISES
from zraft.lab.exercises.grader import judge
from zraft.lab.lesson import names

SCRIPTS = Path(__file__).parents[2] / "scripts"
SERVE = "import pathlib, sys, playground_site as it; it.serve(pathlib.Path(sys.argv[1]))"
STORY = """[...document.querySelectorAll("#text li")].map(row =>
    [parseFloat(row.firstChild.textContent), row.lastChild.textContent])"""
LOADING = "document.getElementById('source').textContent.includes('loading')"


ELECTION_MS = 400
"""More than an election takes, and much less than the opening."""


LOAD_MS = 240_000
"""For the browser to compile and start Python, which is all work for the CPU."""

pytestmark = pytest.mark.thorough


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Build the playground and serve it, not at the root of its host."""
    root = tmp_path_factory.mktemp("root")
    site = root / "below" / "playground"
    subprocess.run([sys.executable, SCRIPTS / "playground_site.py", site], check=True)
    words = [sys.executable, "-c", SERVE, str(root)]
    with subprocess.Popen(words, cwd=SCRIPTS, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        address = server.stdout.readline().split()[1]
        yield f"{address}below/playground/"
        server.terminate()


@pytest.mark.needs("chromium", "npm")
def test_a_visitor_kills_the_leader_goes_back_and_splits_the_network(url: str) -> None:
    """The picture moves while Python loads, and the first click is not lost."""
    with open_page() as page:
        page.goto(url)
        page.wait_for_selector(".node.leader.t1", state="attached")
        assert page.evaluate(LOADING), "the opening shows an election before the core is there"
        page.click("text=Kill the leader")
        expect(page.locator("#command")).to_contain_text("zraft node kill n1")
        page.wait_for_selector(".node.down[data-node=n1]", state="attached", timeout=LOAD_MS)
        page.wait_for_selector(".node.leader.t2", state="attached")
        expect(page.locator(".ghost rect")).to_have_count(0)
        page.keyboard.press("t")
        page.wait_for_selector("#text li")
        told_ms = {text: ms for ms, text in page.evaluate(STORY)}
        assert told_ms["n5 leads term 2."] - told_ms["n1 is dead: SIGKILL."] < ELECTION_MS
        page.keyboard.press("t")

        page.keyboard.press("Home")
        page.keyboard.press("ArrowRight")
        page.wait_for_selector(".node.pre-candidate[data-node=n1]", state="attached")
        page.keyboard.press("ArrowRight")
        page.keyboard.press("ArrowRight")
        page.wait_for_selector(".node.leader.t1", state="attached")
        page.click("text=Split the network")
        page.wait_for_selector(".links .cut", state="attached")
        page.wait_for_selector(".ghost .leader.t2", state="attached")
        page.wait_for_selector(".node.leader.t2", state="attached")
        expect(page.locator(".node.down")).to_have_count(0)


RUN_AGAIN = """(async () => {
    const { setup, now_ms: until_ms, events } = JSON.parse(opening.textContent);
    const worker = new Worker("worker.js", { type: "module" });
    const call = (name, args) => new Promise(done => {
        worker.onmessage = ({ data }) => done(JSON.parse(data.answer).value.events);
        worker.postMessage({ name, args: JSON.stringify(args) });
    });
    const again = [
        ...await call("playground.start", setup),
        ...await call("playground.run", { until_ms }),
    ];
    const known = event => Object.entries(event).filter(([, value]) => value !== null);
    const differs = (event, i) => `${known(event)}` !== `${known(events[i] ?? {})}`;
    return [again.length, events.length, again.findIndex(differs)];
})()"""


@pytest.mark.needs("chromium", "npm")
def test_the_core_in_the_browser_repeats_the_opening(url: str) -> None:
    """Another Python, the same events: so nothing jumps when it takes over."""
    with open_page() as page:
        page.goto(url)
        again, recorded, first_difference = page.evaluate(RUN_AGAIN)
        assert again == recorded > 100
        assert first_difference == -1


@pytest.mark.needs("chromium", "npm")
def test_a_lesson_is_played_by_keyboard(url: str) -> None:
    """It waits for the reader, shows what happens, and leads to the next one."""
    with open_page() as page:
        button, script = page.locator("#lesson .main"), page.locator(".script")
        page.goto(f"{url}#lesson=append")
        expect(button).to_have_text("Continue", timeout=LOAD_MS)
        page.keyboard.press("Enter")
        expect(page.locator(".answers button:enabled")).to_have_count(3)
        page.keyboard.press("a")
        expect(page.locator(".verdict")).to_contain_text("Watch")
        expect(button).to_have_text("Continue")
        page.keyboard.press("Enter")
        expect(button).to_contain_text("Next: ")
        expect(script).to_contain_text("zraft kv put color blue")
        expect(script).to_contain_text("all: color=blue")
        idea = f"{url}concepts/rpcs.html"
        assert page.evaluate("document.querySelector('.more a').href") == idea
        assert "../#lesson=append" in page.request.get(idea).text()
        page.keyboard.press("Enter")
        page.wait_for_url("**#lesson=start")
        page.goto(f"{url}#lessons")
        expect(page.locator("#lesson .done")).to_contain_text("What")
        page.click("#lesson .back")
        expect(page.locator("#logs")).to_be_visible()


@pytest.mark.needs("chromium", "npm")
def test_every_lesson_comes_to_its_end(url: str) -> None:
    """For a reader who skips everything, in Chinese."""
    go_on = """(() => {
        const answer = document.querySelector(".answers button:enabled");
        (answer ?? document.querySelector("#lesson .bar button"))?.click();
        return document.querySelectorAll("#lesson a.main").length > 0;
    })()"""
    with open_page() as page:
        for number, name in enumerate(names(), 1):
            page.goto(f"{url}?lang=zh#lesson={name}")
            expect(page.locator("#lesson small")).to_contain_text(f" {number} ", timeout=LOAD_MS)
            wait_until(name, lambda: page.evaluate(go_on) or None, timeout_ms=LOAD_MS)
            finished = page.locator("#lesson .bar span")
            expect(finished).to_have_text(f"已完成 {number}/{len(names())}")


@pytest.mark.needs("chromium", "npm")
def test_a_learner_solves_an_exercise_after_a_wrong_and_an_endless_answer(url: str) -> None:
    with open_page() as page:
        editor, result = page.locator("textarea"), page.locator("#result")

        def check(words: str) -> None:
            editor.press("Control+Enter")
            expect(result).to_contain_text(words, timeout=LOAD_MS)

        page.goto(f"{url}#exercises")
        page.click("text=Granting a vote")
        editor.fill("def grant_vote(voter, request):")
        page.keyboard.type("\nreturn voter.voted_for in (None, request.candidate)")
        wrong = editor.input_value()
        page.reload()
        expect(editor).to_have_value(wrong)
        check("your rule does harm")
        expect(result).to_contain_text(judge(EXERCISES["vote"], wrong, "vote.py").reason.en)
        expect(page.locator("#logs .entry:has(.marked)")).to_have_text(["2/1", "2/1"])
        page.click("text=1. n1 runs for election.")
        expect(page.locator("#logs .entry")).to_have_text(["1/1"] * 3)
        expect(page.locator(".step[open]")).to_contain_text("at n2, it returned True")

        editor.fill("def grant_vote(voter, request):\n    while True: pass")
        check("endless loop")
        editor.fill("def grant_vote(voter, request):\n    return voter.trem")
        check("line 2: return voter.trem")
        editor.fill(RIGHT["vote"][0])
        check("your rule works")
        page.click("#lesson .back")
        expect(page.locator("#lesson .done")).to_contain_text("Granting a vote")
