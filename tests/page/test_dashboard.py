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
from tests.page.browser import FEW_FRAMES, PATIENCE_MS, new_page, open_browser
from tests.page.layout import FRAME, layout_faults
from zraft.web.tokens import read_tokens
from zraft_supervisor.supervisor import IDLE_EXIT_MS

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("chromium")]

STEADY = {"timing": {"election_min_ms": 600, "election_max_ms": 1200}}  # the browser takes a core
UP = "{name}: {role}, term {term}, {commit} entries committed"
SHOWN = """({
    nodes: [...document.querySelectorAll(".node")].map(node => node.ariaLabel),
    up: document.getElementById("up").textContent,
    machines: document.querySelectorAll(".machine").length,
    cut: document.querySelectorAll(".links .cut").length > 0,
})"""
LISTEN = """
    var told = [];
    new MutationObserver(() => told.push(command.textContent))
      .observe(command, { childList: true, subtree: true });
"""
WRITE = """
import asyncio, contextlib, sys, zraft

async def write(client, key):
    while True:
        with contextlib.suppress(zraft.ZraftError):
            await client.kv.put(key, "value")
        await asyncio.sleep(float(sys.argv[2]))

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
def writes(live, pause_s=0.0):
    """Write with eight clients. Without a pause, that is more than the nodes may trace."""
    words = [sys.executable, "-c", WRITE, NAME, str(pause_s)]
    with subprocess.Popen(words, env=live.environ) as writer:
        try:
            yield
        finally:
            writer.kill()


def commit_more(live, count):
    def commit():
        return max(status.commit for status in live.cluster.statuses().values() if status)

    goal = commit() + count
    wait_until("they are committed", lambda: commit() >= goal or None, timeout_ms=PATIENCE_MS)


def successor_of(live, old):
    """Wait until another node leads; return the page's words for that."""

    def words():
        new = live.leader_now()
        return None if new in {old, None} else rf"{new} leads term {live.status(new).term}\."

    return wait_until("another node leads", words, timeout_ms=PATIENCE_MS)


def go_back_to(page, sentence):
    """Go to the newest turn with these words, and pause there."""

    def is_there():
        page.keyboard.press("End")
        for _ in range(12):
            page.keyboard.press("ArrowLeft")
            page.evaluate(FRAME)
            if re.search(sentence, page.text_content("#sentence")):
                return True
        return None

    wait_until(f"the page says {sentence}", is_there, timeout_ms=PATIENCE_MS)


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


def test_why_has_its_answer_after_a_minute_of_steady_writes(browser, live, tmp_path):
    """A paused picture stays as it is, and a recording has the same answer."""
    picture = """[
        ...[stage, sentence, clock, causes].map(part => part.textContent),
        Math.max(...[...logs.querySelectorAll("[data-entry]")].map(e => parseInt(e.dataset.entry))),
    ]"""
    with dashboard(browser, live) as page, writes(live, pause_s=0.02):
        commit_more(live, 300)
        old = live.leader()
        live.cluster.act("kill", [old])
        elected = successor_of(live, old)
        go_back_to(page, elected)
        commit_more(live, 300)
        # The descriptions of the entries are read now and then, so they may come at any time.
        paused, is_described = page.evaluate(picture), "value" in page.text_content("#logs")
        minute = re.compile(r"^([6-9]\d|\d{3}) s behind")
        expect(page.locator("#lag")).to_have_text(minute, timeout=2 * PATIENCE_MS)
        assert page.evaluate(picture) == paused
        assert "value" in page.text_content("#logs") or not is_described
        go_back_to(page, elected)
        expect(page.locator("#causes li").last).to_contain_text(f"{old} is dead: SIGKILL.")
    run(live, "dashboard", "export", tmp_path / "run.html")
    with new_page(browser) as page:
        page.goto((tmp_path / "run.html").as_uri())
        page.wait_for_selector(".node")
        go_back_to(page, elected)
        expect(page.locator("#causes li").last).to_contain_text(f"{old} is dead: SIGKILL.")


def test_why_knows_a_transfer_and_a_slow_disk(browser, live):
    with dashboard(browser, live) as page:
        first_cause = page.locator("#causes li").last
        old = live.leader()
        live.cluster.act("restart", [old])
        for sentence in successor_of(live, old), f"{old} steps down":
            go_back_to(page, sentence)
            expect(first_cause).to_contain_text(f"{old} transfers leadership to ")

        old = live.leader()
        run(live, "fault", "disk-slow", old, "--ms", 3000)
        page.keyboard.press("w")
        go_back_to(page, successor_of(live, old))
        expect(first_cause).to_contain_text(f"{old}: slow disk.")


def test_the_network_is_whole_only_when_its_last_fault_has_ended(browser, live):
    alone = next(name for name in live.names if name != live.leader())
    with dashboard(browser, live) as page:
        page.keyboard.press("t")
        run(live, "fault", "isolate", alone)
        run(live, "fault", "delay", "--link", "n1:n2", "--ms", 5, "--for", "100ms")
        go_back_to(page, "A fault of the network has ended: delay n1:n2")
        expect(page.locator("#text")).not_to_contain_text(re.compile("delay.*whole again"))
        page.keyboard.press("h")
        expect(page.locator("#text")).to_contain_text(re.compile("ended: delay.*whole again"))


def test_heal_does_not_call_a_node_down_that_it_starts(browser, live):
    name = next(name for name in live.names if name != live.leader())
    with dashboard(browser, live) as page:
        page.click(f"[data-node={name}]")
        page.click("#menu >> text=Full disk")
        expect(page.locator("#command")).to_have_text(f"zraft fault disk-full {name} -C {NAME}")
        page.keyboard.press("w")
        page.wait_for_selector(f".down[data-node={name}]")
        page.evaluate(LISTEN)
        page.keyboard.press("h")
        expect(page.locator("#up")).to_have_text("5 of 5 up")
        expect(page.locator("#command")).to_have_text(f"zraft fault heal --all -C {NAME}")
        assert [text for text in page.evaluate("told") if "Still down" in text] == []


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
        page.set_viewport_size({"width": 1366, "height": 650})
        expect(page.locator("#causes li").first).to_be_in_viewport(ratio=1)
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
        page.goto((tmp_path / "run.html").as_uri())
        page.wait_for_selector(".node")
        page.keyboard.press("Home")
        expect(page.locator("#up")).to_have_text("5 of 5 up")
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
            run(live, "node", "add", "n2")
            expect(page.locator("#up")).to_have_text("2 of 2 up")
            expect(page.locator("#source")).to_have_text(f"live · “{NAME}”")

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
