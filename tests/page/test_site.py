"""The site builds without a warning, its reference is complete, and it works in a browser."""

import re
import subprocess
import sys
from pathlib import Path

import markdown
import pytest
from playwright.sync_api import expect

import zraft
import zraft.sqlite
from scripts.website import pages
from scripts.website.api import public_paths
from scripts.website.dialect import from_github
from tests.page.browser import open_page
from zraft.cli.main import make_program
from zraft.config import KEYS

ROOT = Path(__file__).parents[2]
BUILD = [sys.executable, "-m", "scripts.website"]
BUSY_MS = 300_000  # the browser builds the search index, which is all work for the CPU

pytestmark = pytest.mark.needs("npm")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("root") / "site"
    subprocess.run([*BUILD, directory], cwd=ROOT, check=True)
    return directory


def html_of(site, pattern):
    return "".join(path.read_text("utf-8") for path in site.glob(pattern))


@pytest.mark.slow
def test_every_export_is_on_a_page(site):
    html = html_of(site, "api/*.html")
    described = set(re.findall(r'<h2 id="zraft\.(\w+)"', html))
    earlier_names = set(re.findall(r"<code>zraft\.(\w+)</code> is <a ", html))
    assert described | earlier_names == set(zraft.__all__) - {"__version__"}
    assert 'id="zraft.Client.lock"' in html, "inherited methods are described too"


@pytest.mark.slow
def test_every_export_of_zraft_sqlite_is_on_its_page(site):
    described, _, shared = html_of(site, "api/sqlite.html").partition('<h2 id="as-in-sqlite3"')
    own = set(re.findall(r'<h2 id="zraft\.sqlite\.(\w+)"', described))
    assert own >= {"connect", "Connection", "Cursor", "sqlite_version"}
    assert own | set(re.findall(r"<code>(\w+)</code>", shared)) >= set(zraft.sqlite.__all__)
    assert 'id="zraft.sqlite.Connection.execute"' in described


@pytest.mark.slow
def test_every_command_is_on_a_page_with_its_flags(site):
    parts = re.split(r'<h\d id="([\w-]+)"', html_of(site, "commands/*.html"))
    sections = dict(zip(parts[1::2], parts[2::2], strict=True))

    def check_below(group, path):
        for name in group.list_commands(None):
            command, section = group.get_command(None, name), sections[f"{path}-{name}"]
            flags = [flag for one in command.params for flag in one.opts if flag[0] == "-"]
            assert [flag for flag in flags if flag not in section] == []
            if hasattr(command, "list_commands"):
                check_below(command, f"{path}-{name}")

    check_below(make_program(), "zraft")


@pytest.mark.slow
def test_every_setting_is_on_a_page(site):
    assert set(re.findall(r"<h3 [^>]*>([\w.]+)", html_of(site, "settings.html"))) == set(KEYS)


@pytest.mark.slow
def test_the_text_of_the_manual_leads_to_the_references(site):
    def links(page):
        return {*re.findall(r'<a href="([^"]+)">', html_of(site, page).partition("<article")[2])}

    assert {"api/index.html", "commands/index.html", "settings.html"} <= links("contents.html")
    assert "../settings.html" in links("operate/running.html")


@pytest.mark.slow
def test_the_tabs_are_the_sections_of_the_index(site):
    tabs = re.findall(r'class="md-tabs__link">\s*(.+?)\s*</a>', html_of(site, "index.html"))
    sections = re.findall(r"(?m)^## (.+)", (ROOT / "docs/README.md").read_text("utf-8"))
    assert tabs == ["Start", *sections, "Playground"]


def test_the_tab_of_each_reader_begins_with_that_readers_way():
    found = pages.sections([])
    tabs = ("Learn", "Build", "Test", "Operate")
    assert [found[tab][0]["Read first"][0] for tab in tabs] == [
        {"Lab": "learn/lab.md"},
        {"Tutorial": "build/tutorial.md"},
        {"Find your bugs": "test/bugs.md"},
        {"Running a cluster": "operate/running.md"},
    ]


@pytest.mark.slow
def test_the_tour_of_the_core_leads_to_definitions(site):
    tour = html_of(site, "learn/reading-the-code.html")
    links = re.findall(r'href="\.\./(source/[^"#]+)#(\w+)"', tour)
    assert {"HardState", "majority_result", "maybe_commit", "step"} <= {name for _, name in links}
    for page, name in links:
        assert html_of(site, page).count(f'id="{name}"') == 1, (page, name)


def test_lists_and_tables_look_as_on_github():
    text = "Before:\n- a\n  - b\n- c\n\n      code\n- d\n\n| e |\n|---|\n| `f \\| g` |\n"
    html = markdown.markdown(from_github(text), extensions=["tables"])
    assert re.findall("<(ul|li|pre)>", html) == ["ul", "li", "ul", "li", "li", "pre", "li"]
    assert "<code>f | g</code>" in html


@pytest.mark.slow
def test_a_directory_with_other_files_is_not_replaced(tmp_path):
    (tmp_path / "notes").write_text("mine")
    done = subprocess.run([*BUILD, tmp_path], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "name another DIR" in done.stderr
    assert (tmp_path / "notes").read_text() == "mine"


@pytest.fixture
def url(site):
    """Serve the site, not at the root of its host."""
    words = [sys.executable, "-u", "-m", "http.server", "0", "--bind", "127.0.0.1"]
    with subprocess.Popen(words, cwd=site.parent, stdout=subprocess.PIPE, text=True) as server:
        yield f"{re.search(r'http://.*/', server.stdout.readline())[0]}{site.name}/"
        server.terminate()


@pytest.mark.thorough
@pytest.mark.needs("chromium")
def test_search_and_playground_work_without_other_hosts(url):
    requested = []
    with open_page() as page:
        page.on("request", lambda request: requested.append(request.url))
        page.set_default_timeout(BUSY_MS)
        page.goto(url)
        page.click(".md-search__input")
        expect(page.locator(".md-search-result__meta")).to_contain_text("Type", timeout=BUSY_MS)
        page.keyboard.insert_text("add_nod")  # or each letter would start a search
        page.keyboard.press("e")
        page.wait_for_selector("a[href$='#zraft.Cluster.add_node']", state="attached")
        page.goto(url)  # after Escape, the theme may leave the search open over the tabs
        page.click(".md-tabs >> text=Playground")
        page.wait_for_selector(".node.leader", state="attached")
    assert [one for one in requested if one.startswith("http") and not one.startswith(url)] == []


def search(page, text):
    """Search for a text, and wait for its results."""
    field, status = page.locator(".md-search__input"), page.locator(".md-search-result__meta")
    for query, answer in (("", "Type"), (text, "matching")):
        field.fill(query)
        field.press("End")  # the page listens for keys
        expect(status).to_contain_text(answer, timeout=BUSY_MS)


@pytest.mark.thorough
@pytest.mark.needs("chromium")
def test_search_puts_the_guide_first(url):
    guides = {
        "distributed lock": "build/locks.html",
        "semaphore": "build/locks.html",
        "compare-and-swap": "build/python.html",
        "split brain": "operate/running.html",
        "How do I take a backup?": "operate/backups.html",
        "what happens when the lock holder crashes": "build/locks.html",
    }
    with open_page() as page:
        page.goto(url)
        page.click(".md-search__input")
        for text, guide in guides.items():
            search(page, text)
            first = page.locator(".md-search-result__link").first
            expect(first).to_have_attribute("href", re.compile(guide))


@pytest.mark.thorough
@pytest.mark.needs("chromium")
def test_search_finds_every_public_name(url):
    """Its entry in the reference is among the results that are there without scrolling."""
    with open_page() as page:
        page.goto(url)
        page.click(".md-search__input")
        for path in public_paths():
            search(page, path.rpartition(".")[2])
            entry = f"a[href$='#{path}'], a[href$='#earlier-names']:has-text('{path} is')"
            expect(page.locator(".md-search-result").locator(entry).first).to_be_attached()
