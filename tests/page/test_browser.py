"""The page in a browser: from a file and from a server, by keyboard, by ear, and without motion."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import IO

import pytest
from playwright.sync_api import Page, expect

from tests.cluster.harness import wait_until
from tests.conftest import processes_left
from tests.page.browser import PATIENCE_MS, open_page
from tests.page.layout import FRAME
from tests.page.story import two_leaders
from tests.unit.cli.commands.run.test_run_calls import lost_ticket
from tests.unit.cli.recordings.test_recordings import write_logs
from zraft.cli.recordings.building import of_check
from zraft.testing.live.run.calls import select_calls
from zraft.web.export import one_file

pytestmark = [pytest.mark.thorough, pytest.mark.needs("chromium")]

FOCUS = "document.activeElement.ariaLabel ?? document.activeElement.textContent"
LISTEN = """
    var heard = [];
    const spoken = document.getElementById("spoken");
    new MutationObserver(() => heard.push([performance.now(), spoken.textContent]))
      .observe(spoken, { childList: true });
"""
SEEN = """
    [...document.querySelectorAll(":is(#stage, #logs) :is(g, text), #sentence, #causes span")]
      .map(one => [`${one.classList}`, one.ariaLabel, one.children[0] ? "" : one.textContent])
"""


@pytest.fixture
def page() -> Iterator[Page]:
    """Return a page in a browser of its own."""
    with open_page() as one:
        yield one
    wait_until("its helpers end", lambda: None if processes_left() else True, timeout_ms=10_000)


def open_file(page: Page, place: Path, words: str = "") -> None:
    """Open the story of two leaders as a recording."""
    file = place / "run.html"
    file.write_text(one_file(two_leaders()))
    page.goto(f"{file.as_uri()}{words}")
    page.wait_for_selector("#stage .node", state="attached")


@contextmanager
def live_page(page: Page, place: Path) -> Iterator[IO[str]]:
    """Open the story of two leaders as a live page; yield what the page wants done, in lines."""
    file = place / "story.json"
    file.write_text(json.dumps(two_leaders()))
    words = [sys.executable, "-m", "tests.page.fake_host", str(file)]
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True, start_new_session=True) as host:
        try:
            assert host.stdout is not None
            page.goto(f"{host.stdout.readline().strip()}#token=t")
            expect(page.locator("#timeline")).to_have_attribute("aria-valuenow", "100")
            yield host.stdout
        finally:
            os.killpg(host.pid, signal.SIGKILL)


def test_a_file_and_a_live_page_show_the_same(page: Page, tmp_path: Path) -> None:
    """From turn to turn, nodes, logs, sentences and causes are equal."""
    seen: list[list[str]] = []

    def walk() -> list[str]:
        page.keyboard.press("Home")
        pictures = []
        for _ in range(12):
            page.keyboard.press("ArrowRight")
            page.evaluate(FRAME)
            pictures.append(json.dumps(page.evaluate(SEEN)))
        return pictures

    open_file(page, tmp_path)
    seen.append(walk())
    with live_page(page, tmp_path):
        seen.append(walk())
    assert len(set(seen[0])) > 10
    assert seen[0] == seen[1]


def test_everything_is_in_reach_of_the_keyboard(page: Page, tmp_path: Path) -> None:
    """A node, what can be done with it, the causes, the time: Tab gets there, Space acts."""
    with live_page(page, tmp_path) as wishes:
        reached = set()
        for _ in range(40):
            page.keyboard.press("Tab")
            reached.add(page.evaluate(FOCUS))
        for name in ("n1", "n2", "n3", "n4", "n5"):
            assert any(one.startswith(f"{name}: ") for one in reached), name
        assert {"Previous turn (←)", "Speed", "Time", "Copy as JSON lines"} <= reached, reached
        assert any(" votes for " in one for one in reached), "a cause"
        page.keyboard.press("1")
        assert page.evaluate(FOCUS) == "Kill"
        page.keyboard.press("Space")
        assert json.loads(wishes.readline()) == {"verb": "kill", "node": "n1"}
        page.keyboard.press("2")
        page.keyboard.press("Escape")
        assert page.evaluate(FOCUS).startswith("n2: ")


def test_a_screen_reader_hears_the_story_in_order(page: Page, tmp_path: Path) -> None:
    """At most one sentence in two seconds, and who leads is not left out."""
    open_file(page, tmp_path, "?view=text#t=0")
    page.evaluate(LISTEN)
    page.keyboard.press("Space")
    both = "heard.filter(([, text]) => text.includes('leads term')).length === 2"
    wait_until("both leaders", lambda: page.evaluate(both) or None, timeout_ms=PATIENCE_MS)
    heard = page.evaluate("heard")
    assert all(after - before > 1900 for (before, _), (after, _) in pairwise(heard))
    rows = "[...document.querySelectorAll('#text li')].map(row => row.lastChild.data)"
    written = page.evaluate(rows)
    assert [text for _, text in heard] == [text for text in written if text in dict(heard).values()]


def test_with_reduced_motion_messages_are_not_animated(page: Page, tmp_path: Path) -> None:
    """Messages are arrows, and the story goes from turn to turn."""
    page.emulate_media(reduced_motion="reduce")
    open_file(page, tmp_path, "#t=0")
    page.keyboard.press("Space")
    page.wait_for_selector(".message .tip", state="attached")
    place = "document.querySelector('.message').getAttribute('transform')"
    assert page.evaluate(place) == page.evaluate(f"{FRAME}.then(() => {place})")
    expect(page.locator(".disc").first).to_have_css("transition-duration", "0s")


def test_a_live_page_says_how_far_it_lags_also_on_a_phone(page, tmp_path):
    """A click on those words jumps to now, and they go."""
    page.set_viewport_size({"width": 390, "height": 800})
    with live_page(page, tmp_path):
        page.keyboard.press("Home")
        expect(page.locator("#lag")).to_have_text(re.compile(r"^[1-9]\d* s behind$"))
        assert page.evaluate("document.querySelector('header').scrollWidth") <= 390
        page.click("#lag")
        expect(page.locator("#lag")).to_be_hidden()


def test_the_address_of_a_recording_leads_to_what_it_shows(page, tmp_path):
    """However the playhead came there; also if the link is pasted into the same tab."""
    open_file(page, tmp_path, "#t=0")
    moments = {}

    def picture():
        page.evaluate(FRAME)
        return sorted(map(str, page.evaluate(SEEN))), page.inner_text("#clock")

    def play_a_little():
        page.keyboard.press("Space")
        expect(page.locator("#clock")).not_to_have_text(page.inner_text("#clock"))
        page.keyboard.press("Space")

    moves = [lambda: page.keyboard.press("ArrowRight")] * 5
    moves += [lambda: page.keyboard.press("Shift+ArrowRight"), play_a_little, play_a_little]
    moves += [page.locator("#causes button").last.click, lambda: page.click("#timeline")]
    for move in moves:
        move()
        page.evaluate("dispatchEvent(new Event('blur'))")
        moments[page.evaluate("location.href")] = picture()
    assert len(moments) > 7
    for link, expected in moments.items():
        page.goto(link)
        assert picture() == expected, link
        page.reload()
        page.wait_for_selector(".node")
        assert picture() == expected, link


def test_a_file_keeps_the_language_that_it_was_written_in(page: Page, tmp_path: Path) -> None:
    file = tmp_path / "run.html"
    file.write_text(one_file(two_leaders(), "zh"), encoding="utf-8")
    page.goto(file.as_uri())
    page.wait_for_selector("#stage .node", state="attached")
    expect(page.locator("html")).to_have_attribute("lang", "zh-Hans")


def test_a_failed_run_has_a_lane_for_each_process_and_opens_at_the_lost_lock(page, tmp_path):
    write_logs(tmp_path / "logs")
    kept = select_calls(calls := lost_ticket(), len(calls))
    kept.exit = 1
    kept.save(tmp_path)
    (file := tmp_path / "run.html").write_text(one_file(of_check(tmp_path, None)))
    page.goto(file.as_uri())
    expect(page.locator("#sentence")).to_contain_text('pid 21147 lost the lock "ticket"')
    expect(page.locator("#rows .now")).to_contain_text("expire")
    expect(page.locator("#found button")).to_have_count(1)
    expect(page.locator(".process")).to_have_text(["pid 21147", "pid 7"])
    box = page.locator("#calls").bounding_box()
    assert box["width"] * box["height"] > 1280 * 800 / 2
    page.click("#lanes svg", position={"x": 300, "y": 10})
    expect(page.locator("#rows .now")).to_contain_text('txn the lock "ticket"')
    page.click("#found button")
    expect(page.locator("#rows .now")).to_contain_text("expire")
    page.click("#view")
    expect(page.locator("#logs")).to_be_visible()
