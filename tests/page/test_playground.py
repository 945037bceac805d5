"""The playground as a visitor has it: built, served below a path, and clicked on in a browser."""

from __future__ import annotations

import random
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.cluster.harness import wait_until
from tests.page.browser import FEW_FRAMES, new_page, open_browser
from tests.page.layout import FRAME, layout_faults
from tests.unit.lab.answers import RIGHT
from zraft.lab.exercises.catalog import EXERCISES
from zraft.lab.exercises.grader import grade
from zraft.lab.lesson import names

ROOT = Path(__file__).parents[2]
SERVE = "import sys, scripts.website.playground as it; it.serve(it.Path(sys.argv[1]))"
STORY = """[...document.querySelectorAll("#text li")].map(row =>
    [parseFloat(row.firstChild.textContent), row.lastChild.textContent])"""
READER = Path(__file__).with_name("reader.js").read_text()
PROGRESS = "missed ? 'over' : document.querySelector('#lesson .line i').style.width"
LOADING = "document.getElementById('source').textContent.includes('loading')"


ELECTION_MS = 400
"""More than an election takes, and much less than the opening."""


LOAD_MS = 240_000
"""For the browser to compile and start Python, which is all work for the CPU."""

pytestmark = [pytest.mark.thorough, pytest.mark.needs("chromium", "npm")]


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Build the playground and serve it, not at the root of its host."""
    root = tmp_path_factory.mktemp("root")
    site = root / "below" / "playground"
    subprocess.run([sys.executable, "-m", "scripts.website.playground", site], cwd=ROOT, check=True)
    words = [sys.executable, "-c", SERVE, str(root)]
    with subprocess.Popen(words, cwd=ROOT, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        address = server.stdout.readline().split()[1]
        yield f"{address}below/playground/"
        server.terminate()


@pytest.fixture(scope="module")
def browser():
    with open_browser() as one:
        yield one


def load(page, url):
    """Open the playground, and wait for its core."""
    page.goto(url)
    expect(page.locator("#source")).to_contain_text("production core", timeout=LOAD_MS)


def go(page, view):
    page.evaluate("view => { location.hash = view; }", view)
    page.evaluate(FRAME)


def finish_lesson(page):
    """Skip through the lesson that is open; return what was never on the screen: see reader.js."""
    page.evaluate(f"missed = null; void ({READER})().then(texts => missed = texts)")
    before = None

    def moved():
        now = page.evaluate(PROGRESS)
        return None if now == before else now

    # Figure 16 simulates 240 elections, so the deadline is for each step and not for the lesson.
    while (missed := page.evaluate("missed")) is None:
        before = wait_until("the lesson goes on", moved, timeout_ms=LOAD_MS)
    return missed


def test_a_visitor_kills_the_leader_goes_back_and_splits_the_network(browser, url):
    """The picture moves while Python loads, and the first click is not lost."""
    with new_page(browser) as page:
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


def test_the_core_in_the_browser_repeats_the_opening(browser, url):
    """Another Python, the same events: so nothing jumps when it takes over."""
    with new_page(browser) as page:
        page.goto(url)
        again, recorded, first_difference = page.evaluate(RUN_AGAIN)
        assert again == recorded > 100
        assert first_difference == -1


def test_a_lesson_is_played_by_keyboard(browser, url):
    """It waits for the reader, shows what happens, and leads to the next one."""
    with new_page(browser) as page:
        button, script = page.locator("#lesson .main:visible"), page.locator(".script")
        page.goto(f"{url}#lesson=append")
        expect(button).to_have_text("Continue", timeout=LOAD_MS)
        page.keyboard.press("Enter")
        expect(page.locator(".answers button:enabled")).to_have_count(3)
        page.keyboard.press("a")
        expect(page.locator(".verdict")).to_contain_text("Watch")
        expect(button).to_have_text("Continue")
        page.keyboard.press("Enter")
        expect(page.locator(".script article")).to_have_count(3)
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


@pytest.mark.parametrize(("size", "language"), [((1366, 650), "zh"), ((390, 664), "en")])
def test_every_lesson_shows_each_paragraph_before_its_question(browser, url, size, language):
    """And comes to its end. In Chinese, the reader sees no name of a field or an event."""
    with new_page(browser, *size, reduced_motion="reduce") as page:
        page.goto(url)
        if language == "zh":
            page.click("text=中文")
            expect(page.locator("#verbs")).to_contain_text("写入")
            page.goto(url)  # the choice is kept
        for number, name in enumerate(names(), 1):
            go(page, f"lesson={name}")
            expect(page.locator("#lesson small")).to_contain_text(f" {number} ", timeout=LOAD_MS)
            assert finish_lesson(page) == [], name
            finished = page.locator("#lesson .bar span")
            if language == "en":
                expect(finished).to_have_text(f"{number} of {len(names())} finished")
                continue
            results = page.locator(".seen summary").all_text_contents()
            assert [one for one in results if re.search(r"[a-z][._][a-z]|[a-z]: ", one)] == []
            expect(finished).to_have_text(f"已完成 {number}/{len(names())}")


def test_a_change_of_the_language_keeps_the_place_in_a_lesson_and_in_a_run(browser, url):
    with new_page(browser) as page:
        page.context.add_init_script(FEW_FRAMES)
        page.goto(f"{url}#lesson=start")
        expect(page.locator(".answers")).to_be_visible(timeout=LOAD_MS)
        page.keyboard.press("?")
        page.keyboard.press("b")  # the dialog is in the way
        page.keyboard.press("Escape")
        page.keyboard.press("a")
        page.dblclick("text=Continue")  # once
        expect(page.locator(".script article")).to_have_count(2)
        expect(page.get_by_text("Continue")).to_be_visible()
        page.click("#language")
        expect(page.get_by_text("每个节点一开始都是跟随者")).to_be_in_viewport(timeout=LOAD_MS)
        expect(page.get_by_role("button", name="继续")).to_be_visible()
        expect(page.locator(".script article")).to_have_count(2)
        expect(page.locator(".answers .wrong")).to_have_attribute("value", "a")

        go(page, "")
        page.keyboard.press("p")
        page.wait_for_selector(".links .cut", state="attached")
        page.click("[data-node=n4]")
        page.click("#menu .kill")
        page.wait_for_selector(".node.down")
        page.click("#language")
        expect(page.locator("#source")).to_contain_text("production core", timeout=LOAD_MS)
        expect(page.locator(".node.down")).to_have_attribute("data-node", "n4")
        expect(page.locator(".links .cut")).to_have_count(6)


def test_two_tabs_share_an_answer_and_a_check_starts_from_anywhere(browser, url):
    with new_page(browser) as page:
        page.context.add_init_script(FEW_FRAMES)
        other = page.context.new_page()
        for tab in other, page:
            tab.goto(f"{url}#exercise=vote")
        page.fill("textarea", RIGHT["vote"][0])
        expect(other.locator("textarea")).to_have_value(RIGHT["vote"][0])
        other.press("textarea", "Control+End")
        other.press("textarea", "Space")
        other.close()
        expect(page.locator("textarea")).to_have_value(RIGHT["vote"][0] + " ")

        page.fill("textarea", "grant_vote = 1 / 0")
        page.dblclick("text=Check (Ctrl+Enter)")
        expect(page.locator("#result")).to_contain_text("line 1", timeout=LOAD_MS)
        page.fill("textarea", "\ngrant_vote = 1 / 0")
        page.click("#lesson h1", position={"x": 20, "y": 15})
        page.keyboard.press("Control+Enter")
        expect(page.locator("#result")).to_contain_text("line 2")


def test_an_unknown_link_says_so_above_the_list(browser, url):
    with new_page(browser) as page:
        page.goto(url)
        for kind, count in ("lesson", len(names())), ("exercise", len(EXERCISES)):
            go(page, f"{kind}=nope")
            expect(page.get_by_text(f"There is no {kind} “nope”")).to_be_in_viewport()
            expect(page.locator(".script li")).to_have_count(count)


def test_a_learner_solves_an_exercise_after_a_wrong_and_an_endless_answer(browser, url):
    with new_page(browser) as page:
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
        expect(result).to_contain_text(grade(EXERCISES["vote"], wrong, "vote.py").reason.en)
        expect(page.locator("#logs .entry:has(.marked)")).to_have_text(["2/1", "2/1"])
        page.click("text=1. n1 runs for election.")
        expect(page.locator("#logs .entry")).to_have_text(["1/1"] * 3)
        expect(page.locator(".step[open]")).to_contain_text("at n2, it returned True")
        page.click("text=2. A client writes at n1.")
        expect(page.locator("#sentence")).to_contain_text("Entry 2 ")

        editor.fill("def grant_vote(voter, request):\n    while True: pass")
        expect(result).to_contain_text("Before your change")
        check("endless loop")
        editor.fill("def grant_vote(voter, request):\n    return voter.trem")
        check("line 2: return voter.trem")
        editor.fill(RIGHT["vote"][0])
        check("your rule works")
        editor.press("End")
        editor.press("Space")
        expect(result).to_be_empty()

        editor.press("Control+Enter")
        expect(page.locator("#lesson .bar:not(.below)")).to_contain_text("Stop")
        editor.fill("def grant_vote(voter, request):\n    return voter.trem")
        check("line 2: return voter.trem")  # and not the verdict of the check that was running
        page.click("#lesson .back")
        expect(page.locator("#lesson .done")).to_contain_text("Granting a vote")


def test_the_first_moment_forks_and_space_stops_time_after_a_click(browser, url):
    with new_page(browser) as page:
        page.context.add_init_script(FEW_FRAMES)
        command = page.locator("#command")
        load(page, url)
        page.wait_for_selector(".node.leader")
        page.click("text=Kill the leader")
        page.wait_for_selector(".node.down")
        page.keyboard.press("Space")
        expect(page.locator("body")).not_to_have_class(re.compile("playing"))
        page.click("[data-node=n2]")  # its menu begins with Kill
        page.keyboard.press("Space")
        expect(page.locator("body")).to_have_class(re.compile("playing"))
        page.keyboard.press("Enter")
        expect(command).to_have_text("zraft node kill n1")
        page.keyboard.press("3")  # now Space would kill, and the page shows that
        expect(page.locator("#menu .kill")).to_have_css("outline-style", "solid")
        page.keyboard.press("Escape")

        page.keyboard.press("Home")
        page.keyboard.press("k")
        expect(command).to_have_text("There is no leader to kill.")
        page.keyboard.press("p")
        page.wait_for_selector(".links .cut", state="attached")
        expect(command).to_have_text("zraft fault partition n1,n2")
        page.keyboard.press("Home")
        expect(page.locator(".links .cut")).to_have_count(0)
        page.keyboard.press("w")
        expect(page.locator("body")).to_have_class(re.compile("playing"))
        expect(command).to_contain_text("waits for a leader")
        expect(page.locator(".machine")).to_have_text([re.compile("all: +x=1")])
        expect(command).to_have_text("zraft kv put x 1")
        expect(page.locator(".node.down, .links .cut")).to_have_count(0)


def test_a_verdict_waits_for_its_reader_and_two_tabs_keep_their_lessons(browser, url):
    with new_page(browser) as page:
        page.context.add_init_script(FEW_FRAMES)
        other = page.context.new_page()
        other.goto(f"{url}#lessons")
        page.goto(f"{url}#lesson=start")
        page.click(".answers button", timeout=LOAD_MS)
        expect(page.locator("#lesson .main:visible")).to_have_text("Continue")
        expect(page.locator(".script article")).to_have_count(1)
        expect(page.get_by_text("Not quite")).to_be_in_viewport()
        finish_lesson(page)
        expect(other.locator("#lesson .done")).to_have_count(1)
        go(other, "lesson=append")
        finish_lesson(other)
        page.goto(f"{url}?again#lessons")
        expect(page.locator("#lesson .done")).to_have_count(2)


def test_each_view_begins_clean(browser, url):
    with new_page(browser) as page:
        load(page, url)
        for view in "lessons", "lesson=start", "exercise=vote":
            page.click("#pace")
            page.keyboard.press("t" if view == "lesson=start" else "2")
            go(page, view)
            page.keyboard.press("t")
            expect(page.locator("#lesson")).to_be_visible()
            expect(page.locator("#menu")).to_be_hidden()
            go(page, "")
            expect(page.locator("#stage")).to_be_visible()
        expect(page.locator("#pace")).to_have_text("1×")


def test_no_control_is_covered_or_off_the_screen(browser, url):
    with new_page(browser) as page:
        load(page, url)
        page.wait_for_selector(".node.leader")
        page.keyboard.press("Space")
        faults = layout_faults(page, "playground", menus=True)
        go(page, "lessons")
        faults += layout_faults(page, "lessons")
        go(page, "lesson=start")
        page.wait_for_selector(".answers")
        faults += layout_faults(page, "lesson")
        go(page, "lesson=figure-16")
        page.wait_for_selector(".figure .title")
        faults += layout_faults(page, "figure")
        go(page, "exercise=vote")
        assert faults + layout_faults(page, "exercise", may_scroll=True) == []


@pytest.mark.parametrize(
    "file", ["python/pyodide.asm.wasm", "python/python_stdlib.zip", "core.zip"]
)
@pytest.mark.parametrize("how", ["refused", "half"])
def test_a_download_that_is_cut_is_reported_and_can_be_repeated(browser, url, file, how):
    def cut(route):
        if how == "refused":
            route.abort()
        else:
            whole = route.fetch()
            route.fulfill(response=whole, body=whole.body()[:100_000])

    with new_page(browser, 360, 640, offline=True) as page:
        page.context.route(url + file, cut, times=1)
        page.goto(url)
        failure = page.locator("#failure")
        expect(failure).to_contain_text("The core does not run: ", timeout=LOAD_MS)
        expect(failure).not_to_contain_text("object")
        expect(failure).to_be_in_viewport()
        if (file, how) == ("core.zip", "refused"):  # the way back is the same for all
            assert layout_faults(page, "failure") == []
            page.click("text=Try again")
            expect(page.locator("#source")).to_contain_text("production core", timeout=LOAD_MS)
            expect(failure).to_be_hidden()


def test_a_download_that_stalls_can_be_repeated(browser, url):
    stalled = []

    def has_stalled():
        page.evaluate(FRAME)  # Playwright calls the route's handler only while it works
        return stalled or None

    with new_page(browser, offline=True) as page:
        page.clock.install()
        page.context.route(f"{url}core.zip", lambda route: stalled.append(route))  # noqa: PLW0108
        page.goto(url)
        wait_until("it is requested", has_stalled, timeout_ms=LOAD_MS)
        page.clock.fast_forward(30_000)
        expect(page.locator("#failure")).to_have_text("The core is still loading.Try again")
        stalled.pop().continue_()
        expect(page.locator("#failure")).to_be_hidden(timeout=LOAD_MS)


KEYS = [*"wwkkpph12345t?ab", "Space", "Home", "End", "Escape", "Enter", "Tab"]
KEYS += ["ArrowLeft", "ArrowRight", "Shift+ArrowLeft", "Shift+ArrowRight"]
VIEWS = ["", "", "", "", "lessons", "lesson=figure-16", "lesson=figure-8", "exercise=vote"]
PLACES = """[...document.querySelectorAll("button:not(#language), .disc, .entry, #timeline")]
    .map(one => one.getBoundingClientRect().toJSON()).filter(box => box.width)"""
STAY = """addEventListener("click", event => {
    if (event.target.closest("a, #language")) event.preventDefault(), event.stopPropagation();
}, true)"""
PYTHON_ERROR = r"\w+Error|Exception"


@pytest.mark.parametrize(("seed", "size"), [(1, (1280, 800)), (2, (390, 664))])
def test_random_clicks_keys_and_rewinds_raise_no_error(browser, url, seed, size):
    choices = random.Random(seed)
    with new_page(browser, *size) as page:
        page.add_init_script(STAY)
        load(page, url)
        for step in range(240):
            what, x, y, which = (choices.random() for _ in range(4))
            if step % 40 == 39:
                go(page, VIEWS[int(which * len(VIEWS))])
            elif what < 0.6:
                page.keyboard.press(KEYS[int(which * len(KEYS))])
            else:
                boxes = page.evaluate(PLACES)
                box = boxes[int(which * len(boxes))]
                page.mouse.click(box["x"] + x * box["width"], box["y"] + y * box["height"])
            page.evaluate(FRAME)
            assert not re.search(PYTHON_ERROR, page.text_content("#command")), step
            assert page.locator("#failure").text_content() in {"", "Try again"}, step
        go(page, "")
        page.keyboard.press("Escape")
        page.keyboard.press("h")
        expect(page.locator("#command code")).to_have_text("zraft fault heal --all")
        expect(page.locator("#command")).not_to_contain_text("…", timeout=LOAD_MS)
