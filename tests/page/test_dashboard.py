"""The live dashboard of a real cluster in a browser: it shows the truth, on any screen."""

import json
import os
import random
import re
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest
from playwright.sync_api import expect

import zraft
from tests.cluster.harness import NAME, live_cluster, read_events, wait_until
from tests.page.browser import PATIENCE_MS, new_page, open_browser
from tests.page.layout import FRAME, layout_faults
from zraft.web.tokens import read_tokens
from zraft_supervisor.supervisor import IDLE_EXIT_MS

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("chromium")]

FEW_FRAMES = "requestAnimationFrame = draw => setTimeout(() => draw(performance.now()), 50)"
STEADY = {"timing": {"election_min_ms": 600, "election_max_ms": 1200}}  # the browser takes a core
UP = "{name}: {role}, term {term}, {commit} entries committed"
SHOWN = """({
    nodes: [...document.querySelectorAll(".node")].map(node => node.ariaLabel),
    up: document.getElementById("up").textContent,
    machines: document.querySelectorAll(".machine").length,
    cut: document.querySelectorAll(".links .cut").length > 0,
})"""
WRITE = """
import asyncio, contextlib, sys, zraft

async def write(client, key):
    while True:
        with contextlib.suppress(zraft.ZraftError):
            await client.kv.put(key, "value")

async def main():
    async with zraft.AsyncClient(sys.argv[1], timeout=2, once=False) as client:
        await asyncio.gather(*(write(client, f"k{number}") for number in range(8)))

asyncio.run(main())
"""


@pytest.fixture(scope="module")
def browser():
    with open_browser() as one:
        yield one


@pytest.fixture(scope="module")
def shared():
    with live_cluster(5, settings=STEADY) as live:
        run(live, "dashboard")
        yield live
        live.disconnect()


@pytest.fixture
def live(shared):
    yield shared
    shared.recover()
    shared.disconnect()


def run(live, *words):
    command = [sys.executable, "-m", "zraft", *map(str, words), "-C", NAME]
    done = subprocess.run(command, env=live.environ, capture_output=True, text=True, check=False)
    assert done.returncode == 0 or "status" in words, done.stderr
    return done.stdout


@contextmanager
def dashboard(browser, live, **options):
    with new_page(browser, **options) as page:
        page.add_init_script(FEW_FRAMES)
        page.goto(read_tokens(live.directory).url("act"))
        page.wait_for_selector(".node.leader")
        yield page


@contextmanager
def writes(live):
    """Write as fast as the cluster can, which is more than its nodes may trace."""
    with subprocess.Popen([sys.executable, "-c", WRITE, NAME], env=live.environ) as writer:
        try:
            yield
        finally:
            writer.kill()


def commit_more(live, count):
    def commit():
        return max(status.commit for status in live.cluster.statuses().values() if status)

    goal = commit() + count
    wait_until("they are committed", lambda: commit() >= goal or None, timeout_ms=PATIENCE_MS)


def expect_the_truth(page, live):
    """Wait until the page says of each node what `cluster status` says."""
    compared = []

    def is_true():
        status = json.loads(run(live, "cluster", "status", "--json"))
        page.keyboard.press("End")
        page.evaluate(FRAME)
        shown = page.evaluate(SHOWN)
        compared[:] = shown, status["nodes"]
        nodes = status["nodes"]
        labels = [(UP if node["up"] else "{name}: {state}").format_map(node) for node in nodes]
        labels = [label.replace("pre-candidate", "asks first") for label in labels]
        shown["nodes"] = [re.sub("(paused).*", r"\1", label) for label in shown["nodes"]]
        up = sum(node["state"] != "down" for node in nodes)
        is_whole = len({node["applied"] for node in nodes if node["state"] != "down"}) == 1
        truth = {"nodes": labels, "up": f"{up} of 5 up", "cut": bool(status["cut_off"])}
        return shown == shown | truth | ({"machines": 1} if is_whole else {}) or None

    try:
        wait_until("the page is right", is_true, timeout_ms=20_000)
    except AssertionError as error:
        error.add_note(str(compared))
        raise


def test_after_random_faults_under_load_the_page_agrees_with_the_status(browser, live):
    choices = random.Random(7)
    faults = ["kill"] * 3 + ["pause", "restart", "partition", "power", "none"]
    choices.shuffle(faults)
    with dashboard(browser, live) as page:
        for fault in faults:
            with writes(live):
                commit_more(live, choices.randint(500, 1500))
                node = live.leader() if fault == "kill" else choices.choice(live.names)
                if fault == "partition":
                    run(live, "fault", "partition", node)
                elif fault == "power":
                    run(live, "node", "kill", node, "--power-cut")
                elif fault != "none":
                    live.cluster.act(fault, [node])
                commit_more(live, choices.randint(300, 600))
            expect_the_truth(page, live)
            live.recover()
            expect_the_truth(page, live)


def test_the_page_keeps_up_while_a_lock_is_held(browser, live):
    """The lock's lease brings a write each second. A write of the user's is still shown."""
    with (
        zraft.Client(NAME, environ=live.environ) as client,
        client.lock("held"),
        dashboard(browser, live) as page,
    ):
        commit_more(live, 3)
        page.keyboard.press("End")
        for _ in range(8):
            commit_more(live, 1)
            # An election on a busy machine may put it behind, but then it catches up.
            expect(page.locator("#lag")).to_have_text(re.compile("^(1 s behind)?$"))
        page.keyboard.press("w")
        expect(page.locator("#sentence")).to_contain_text("It is safe")


def test_heal_says_what_is_left_and_how_to_end_it(browser, live):
    paused, down = [name for name in live.names if name != live.leader()][:2]
    with dashboard(browser, live) as page:
        for name, verb, state in (paused, "Pause", "paused"), (down, "Cut power", "down"):
            page.click(f"[data-node={name}]")
            page.click(f"#menu >> text={verb}")
            page.wait_for_selector(f".{state}[data-node={name}]")
        page.click("#verbs >> text=Heal")
        expect(page.locator("#command")).to_contain_text(
            re.compile(f"Still paused.*zraft node resume {paused}.*Still down.*node start {down}")
        )


def test_a_link_that_is_pasted_into_the_same_tab_is_followed(browser, live):
    """And the list of keys has only those that work."""
    with dashboard(browser, live, offline=True) as page:
        for right, keys in ("act", 1), ("look", 0), ("act", 1):
            page.goto(read_tokens(live.directory).url(right))
            expect(page.locator("#verbs button")).to_have_count(4 * keys)
            page.wait_for_selector(".node")
            page.keyboard.press("?")
            expect(page.locator("dt", has_text="Space")).to_be_visible()
            expect(page.locator("dt", has_text=re.compile("w k p h|9"))).to_have_count(2 * keys)
        page.keyboard.press("Escape")
        page.click("text=Data")
        expect(page.locator("#parts")).to_be_visible()
        page.goto(read_tokens(live.directory).url("look").replace("#", "contents.html#"))
        expect(page.locator("#failure")).to_contain_text("needs a link with full access")


def test_the_data_page_keeps_the_focus(browser, live):
    with zraft.Client(NAME, environ=live.environ) as client, new_page(browser) as page:
        client.queue("mail").put(0)
        page.goto(read_tokens(live.directory).url("act").replace("#", "contents.html#"))
        for count, control in enumerate(["#queues button", "#jobs summary"], 2):
            page.locator(control).first.focus()
            client.queue("mail").put(count)
            expect(page.locator("#jobs summary")).to_have_count(count)
            expect(page.locator(control).first).to_be_focused()
        page.press("#recount", "Enter")
        expect(page.locator("#recount")).to_be_enabled()
        expect(page.locator("#recount")).to_be_focused()


def test_no_control_is_covered_or_off_the_screen_with_and_without_a_problem(browser, live):
    """A critical problem stands out, also in the text view."""
    with dashboard(browser, live) as page:
        faults = layout_faults(page, "calm", menus=True)
        live.cluster.act("kill", ["n2", "n3", "n5"])
        critical = page.locator(".is-critical b").first
        expect(critical).to_have_css("color", "rgb(179, 38, 30)")
        expect(page.locator("#warnings")).to_have_css("border-top-color", "rgb(179, 38, 30)")
        page.keyboard.press("End")
        expect(page.locator(".node.down")).to_have_count(3)
        page.keyboard.press("h")
        expect(page.locator("#command")).to_contain_text("Still down")
        faults += layout_faults(page, "problem", menus=True)
        expect(page.locator(".node.leader")).to_have_count(0)
        page.keyboard.press("k")
        expect(page.locator("#command")).to_have_text("There is no leader to kill.")
        page.keyboard.press("t")
        expect(critical).to_be_in_viewport()
        assert faults + layout_faults(page, "text") == []


def test_a_recording_shows_the_faults_that_began_before_it(browser, live, tmp_path):
    paused, cut = [name for name in live.names if name != live.leader()][:2]
    live.cluster.act("pause", [paused])
    run(live, "fault", "partition", cut)
    run(live, "fault", "disk-slow", cut, "--ms", 5)
    with writes(live):
        began = read_events(live.directory / "supervisor")[-1]["mono_ns"]
        wait_until(
            "that is long ago",
            lambda: live.status(cut).mono_ns - began > 3e9 or None,
            timeout_ms=PATIENCE_MS,
        )
    run(live, "dashboard", "export", tmp_path / "run.html", "--since", "2s")
    with new_page(browser) as page:
        page.goto(f"{(tmp_path / 'run.html').as_uri()}#t=1")
        expect(page.locator(".node.paused")).to_have_attribute("data-node", paused)
        expect(page.locator(".links .cut")).to_have_count(4)
        expect(page.locator(f"[data-node={cut}] .faults")).to_have_text("slow disk")
        expect(page.locator("#sentence")).to_contain_text("Earlier: ")


def test_the_page_outlives_its_last_node_and_says_when_it_has_ended(browser):
    with live_cluster(1) as live:
        run(live, "dashboard")
        with dashboard(browser, live, offline=True) as page:
            page.click("text=Kill the leader")
            page.wait_for_selector(".node.down")
            page.wait_for_timeout(IDLE_EXIT_MS + 1000)  # what happens in this time is the question
            page.click(".node")
            page.click("#menu >> text=Start")
            page.wait_for_selector(".node.leader")

            live.cluster.down()
            expect(page.locator("#failure")).to_contain_text("The connection has ended")
            page.click("#verbs >> text=Write")
            expect(page.locator("#command.failed")).to_contain_text("no connection")
            assert layout_faults(page, "ended") == []


def test_a_node_whose_end_no_supervisor_logs_is_shown_as_down(browser):
    """So it is when a host fails. Here the web process is one that outlives the supervisor."""
    with live_cluster(3, settings=STEADY) as live:
        words = [sys.executable, "-m", "zraft.web", "--dir", live.home / NAME]
        words += ["--listen", "127.0.0.1:0"]
        with subprocess.Popen(words, stdout=subprocess.PIPE, env=live.environ) as web:
            try:
                web.stdout.readline()
                with dashboard(browser, live) as page:
                    for pid in live.cluster.supervisor().pid, live.status("n2").pid:
                        os.kill(pid, signal.SIGKILL)
                    expect(page.locator(".node.down")).to_have_attribute("data-node", "n2")
                    live.bring_up()
                    expect(page.locator("#up")).to_have_text("3 of 3 up")
            finally:
                web.terminate()
