"""The dashboard of a real cluster in a browser: the warnings of its status, and its second page.

PICTURES=DIR keeps a picture of each page, in light and in dark.
"""

import os
import re
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect

import zraft
from examples.inventory import Inventory
from examples.orders import Orders
from tests.cluster.harness import wait_until
from tests.cluster.tools.test_web import Page
from tests.page.browser import open_page
from zraft.client.recipes.schedule_records import ScheduleRecord
from zraft.web.export import packed_in
from zraft.web.tokens import KEY_HEADER, read_tokens

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("chromium")]

FEW_FRAMES = "requestAnimationFrame = draw => setTimeout(() => draw(performance.now()), 500)"
MARKUP = '<img src=x onerror="document.title=1">'


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    home = tmp_path_factory.mktemp("h")
    with pytest.MonkeyPatch.context() as patch, ExitStack() as stack:
        patch.setenv("ZRAFT_HOME", str(home))
        settings = {"metrics": {"queues": "mail, idle"}}
        cluster = stack.enter_context(zraft.start(objects=[Inventory, Orders], settings=settings))
        link = Path(cluster.environ["ZRAFT_HOME"]) / cluster.name

        def run(*words):
            command = [sys.executable, "-m", "zraft", *words, "-C", cluster.name]
            return subprocess.run(
                command, env=cluster.environ, capture_output=True, text=True, check=True
            ).stdout

        words = [sys.executable, "-m", "zraft.web", "--dir", link, "--listen", "127.0.0.1:0"]
        web = stack.enter_context(
            subprocess.Popen(words, stdout=subprocess.PIPE, text=True, env=cluster.environ)
        )
        stack.callback(web.terminate)
        http = Page(web.stdout.readline().strip())
        with cluster.client(timeout=60, once=True) as client:
            fill(client)
        yield SimpleNamespace(cluster=cluster, run=run, http=http, tokens=read_tokens(link))


def fill(client):
    def leased(key, owner):
        lease = client.kv.grant(3_600).lease
        client.kv.put(key.format(lease), owner, lease=lease)

    mail = client.queue("mail")
    mail.put({"to": "ada@example.org", "subject": MARKUP})
    with suppress(ValueError), mail.consume(max_attempts=1):
        raise ValueError(f"cannot parse {MARKUP}")
    leased("zraft/queue/mail/claim/" + mail.put({"to": "grace@example.org"}), "pid 7 on atlas")
    mail.put({"to": "edsger@example.org"})
    mail.put("reminder", delay=86_400, id="users-outbox-17")
    client.queue("bills").put("sorts before the queue with a dead job")
    with client.queue("chores").every("0 3 29 2 *", "bill", tz="Europe/Berlin", name="invoices"):
        key = "zraft/queue/chores/periodic/invoices"
        wait_until("it is recorded", lambda: client.kv.get(key), timeout_ms=60_000)
    dropped = ScheduleRecord(0, "3600000", 0, 3_600_000)
    client.kv.put(f"zraft/queue/mail/periodic/{MARKUP}", dropped.encode())
    client.queue(f"secret {MARKUP}").put("hidden value")
    client.proxy(Orders).place("ada", {})
    leased("zraft/lock/build/{:016x}", MARKUP)
    leased("zraft/lock/build/{:016x}", "hermes")
    leased("zraft/election/sweeper/{:016x}", "atlas")


def take_pictures(page, name):
    for theme in ("light", "dark") if "PICTURES" in os.environ else ():
        page.evaluate("theme => document.documentElement.dataset.theme = theme", theme)
        page.screenshot(path=f"{os.environ['PICTURES']}/{name}-{theme}.png", animations="disabled")


def test_the_second_page_shows_jobs_tables_and_locks_as_text(host):
    with open_page() as page:
        page.add_init_script(FEW_FRAMES)
        page.goto(host.tokens.url("act"))
        page.click("text=Data")
        expect(page.locator("#queues tbody tr").first.locator("td")).to_have_text(["mail", *"1111"])
        expect(page.locator("summary > :nth-child(2)")).to_have_text(
            ["dead", "running", "waiting", "delayed"]
        )
        expect(page.locator("summary").last).to_contain_text("users-outbox-17")
        running, dropped = (page.locator("#schedules tbody tr").nth(row) for row in range(2))
        expect(running).to_contain_text("invoices0 3 29 2 * Europe/Berlin–")
        expect(dropped.locator("td")).to_have_text(
            ["mail", MARKUP, "3600 s", "1970-01-01 00:00:00", "1970-01-01 01:00:00 overdue"]
        )
        page.click("summary")
        expect(page.locator("#jobs dl").first).to_contain_text(f"cannot parse {MARKUP}")
        expect(page.locator("#jobs pre")).to_contain_text("in fill")
        expect(page.locator("#jobs pre")).to_have_css("white-space", "pre")
        expect(page.locator("#classes")).to_contain_text("Inventory")
        expect(
            page.locator("#classes tr", has=page.get_by_text("orders", exact=True))
        ).to_contain_text(re.compile(r"\d B$"))
        lock, election = (page.locator("#locks tbody tr").nth(row) for row in range(2))
        expect(lock.locator("td:not(.number)")).to_have_text(["lock", "build", MARKUP, "hermes"])
        expect(election).to_contain_text("atlas")
        take_pictures(page, "contents")
        page.click("text=secret")
        expect(page.locator("#jobs")).to_contain_text("hidden value")
        assert page.locator("img").count() == 0


def test_a_phone_shows_the_error_of_a_dead_job_without_scrolling(host):
    with open_page(390, 844) as page:
        page.goto(host.tokens.url("act").replace("#", "contents.html#"))
        expect(page.locator("summary").get_by_text("ValueError")).to_be_in_viewport(ratio=1)
        assert all(row.bounding_box()["height"] < 36 for row in page.locator("summary").all())
        page.click("summary")
        expect(page.locator("#classes")).to_contain_text("Inventory")
        take_pictures(page, "phone")
        too_wide = "all => all.filter(one => one.scrollWidth > one.clientWidth).map(one => one.id)"
        assert (
            page.locator("html, body, section > div, summary > :first-child").evaluate_all(too_wide)
            == []
        )


def test_a_read_only_link_and_the_metrics_get_none_of_its_data(host):
    for part in ("queues", "jobs?of=mail", "classes", "locks"):
        for token, status in (("", 403), (host.tokens.look, 403), (host.tokens.act, 200)):
            assert host.http.get(f"/contents/{part}", **{KEY_HEADER: token})[0] == status
    assert host.http.get("/problems")[0] == 403

    def scrape():
        text = host.http.get("/metrics")[1]
        return text if "zraft_jobs{" in text else None

    metrics, cluster = (
        wait_until("the jobs are counted", scrape, timeout_ms=60_000),
        host.cluster.name,
    )
    assert f'zraft_jobs{{cluster="{cluster}",state="waiting"}} 3.0' in metrics
    assert f'zraft_queue_jobs{{cluster="{cluster}",queue="mail",state="dead"}} 1.0' in metrics
    assert f'zraft_queue_jobs{{cluster="{cluster}",queue="idle",state="dead"}} 0.0' in metrics
    assert "secret" not in metrics


def test_an_export_has_none_of_its_data(host, tmp_path):
    host.run("dashboard", "export", tmp_path / "page.html", "--values")
    recording = packed_in((tmp_path / "page.html").read_text())
    for text in (b"hidden value", b"example.org", b"cannot parse", b"hermes", b"secret"):
        assert text not in recording


def test_both_pages_warn_of_what_the_status_warns_of(host):
    with open_page() as page:
        page.add_init_script(FEW_FRAMES)
        page.goto(host.tokens.url("look"))
        expect(page.locator("#up")).to_have_text("3 of 3 up")
        warnings = page.locator("#warnings")
        host.run("cluster", "deploy", "--hold")
        expect(warnings).to_contain_text("cluster deploy")
        host.run("node", "kill", "n2")
        expect(warnings).to_contain_text("node-stopped: n2: killed")
        take_pictures(page, "warnings")
        page.goto(host.tokens.url("act").replace("/#", "/contents.html#"))
        expect(warnings).to_contain_text("warning deploy-held")
        take_pictures(page, "warnings-on-contents")
        page.goto(host.tokens.url("look"))
        expect(warnings).to_be_visible()
        host.run("node", "start", "n2")
        host.run("cluster", "deploy")
        expect(warnings).to_be_hidden()
        expect(page.locator("#contents")).to_be_hidden()
