"""The links, paths, test names and exit codes that the manual mentions all exist."""

from __future__ import annotations

import re
import runpy
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from zraft import errors
from zraft.cli.errors import OTHER_EXIT_CODES

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
SHIPPED = ("zraft", "supervisor", "configs")
PAGES = sorted(
    path for place in ("", "docs/**/", "examples/", "tests/") for path in ROOT.glob(f"{place}*.md")
)
LINK = re.compile(r"\]\((?!\w+://)([^)#\s]*)(?:#([^)\s]+))?\)")
PATH = re.compile(
    r"`((?:zraft|supervisor/zraft_supervisor|tests|scripts|configs|docs|examples)/[\w/.-]*)"
    r"(?::(\w+))?[` ]"
)


def mentions(pattern: re.Pattern[str]) -> Iterator[tuple[Path, re.Match[str]]]:
    """Yield each match of a pattern in the manual, with its page."""
    found = [(page, m) for page in PAGES for m in pattern.finditer(page.read_text("utf-8"))]
    assert len(found) > 100, "the pattern no longer fits the pages"
    yield from found


def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub gives to a page's headings."""
    text = page.read_text("utf-8")
    headings = re.findall(r"^#+ (.*)", text, re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.slow
def test_links_lead_to_existing_pages_and_headings() -> None:
    dead = []
    for page, link in mentions(LINK):
        target = page.parent / link[1] if link[1] else page
        if not target.exists() or (link[2] and link[2] not in anchors(target)):
            dead.append(f"{page.relative_to(ROOT)}: {link[0]}")
    assert dead == []


def places_named_in(source: Path) -> set[tuple[str, str]]:
    """Return the pages below docs/, with anchors, that a version's program and its files name."""
    files = [path for folder in SHIPPED for path in (source / folder).rglob("*") if path.is_file()]
    text = "".join(path.read_text("utf-8", "replace") for path in files if path.suffix != ".pyc")
    return set(re.findall(r"\bdocs/([\w/-]+\.md)(?:#([\w-]+))?", text))


def exists(page: str, anchor: str = "") -> bool:
    return (DOCS / page).is_file() and (not anchor or anchor in anchors(DOCS / page))


@pytest.mark.slow
def test_the_pages_that_messages_help_and_alerts_name_exist() -> None:
    named = places_named_in(ROOT)
    assert any(anchor for _, anchor in named), "the pattern no longer fits the source"
    assert [place for place in named if not exists(*place)] == []


def test_the_decisions_that_the_source_cites_exist() -> None:
    sources = [path for folder in (*SHIPPED, "tests") for path in (ROOT / folder).rglob("*.py")]
    cited = re.findall(r"\bADR (\d+)", "".join(path.read_text("utf-8") for path in sources))
    assert len(cited) > 30, "the pattern no longer fits the source"
    recorded = re.findall(r"(?m)^## (\d+)\. ", (DOCS / "decisions.md").read_text("utf-8"))
    assert set(cited) - set(recorded) == set()


def test_paths_and_their_functions_exist() -> None:
    missing = []
    for page, found in mentions(PATH):
        path, definition = ROOT / found[1], rf"\b(def|class) {found[2]}\b"
        if not path.exists() or (found[2] and not re.search(definition, path.read_text("utf-8"))):
            missing.append(f"{page.relative_to(ROOT)}: {found[0]}")
    assert missing == []


def test_cited_tests_exist() -> None:
    source = "".join(path.read_text("utf-8") for path in ROOT.glob("tests/**/test_*.py"))
    defined = set(re.findall(r"def (test_\w+)", source))
    assert {found[1] for _, found in mentions(re.compile(r"`(test_\w+)`"))} - defined == set()


def test_the_index_lists_every_page() -> None:
    index = ROOT / "docs/README.md"
    linked = {index.parent / link[1] for link in LINK.finditer(index.read_text("utf-8"))}
    pages = {*DOCS.glob("*.md"), *DOCS.glob("*/*.md")}
    assert pages - linked == {index}


def test_the_architecture_lists_every_package() -> None:
    text = (ROOT / "docs/ARCHITECTURE.md").read_text("utf-8")
    packages = {path.parent.name for path in ROOT.glob("zraft/*/__init__.py")}
    assert set(re.findall(r"^\| `zraft/(\w+)/` ", text, re.MULTILINE)) == packages


def test_the_tests_of_each_package_are_where_the_architecture_says() -> None:
    text = (ROOT / "docs/ARCHITECTURE.md").read_text("utf-8")
    rows = re.findall(r"^\| `(?:zraft/)?(\w+)/\S*` \|.*\|(.*)\|$", text, re.MULTILINE)
    assert len(rows) > 15, "the pattern no longer fits the page"
    folders = [f"unit/{package}" for package, _ in rows]
    folders += [folder for _, further in rows for folder in re.findall(r"`(.+?)`", further)]
    assert [name for name in folders if not any(ROOT.glob(f"tests/{name}/**/*.py"))] == []


def test_the_table_of_exit_codes_agrees_with_the_errors() -> None:
    text = (ROOT / "docs/reference/exit-codes.md").read_text("utf-8")
    rows = {int(code): row for code, row in re.findall(r"^\| (\d+) \|.*\|(.*)\|$", text, re.M)}
    listed = {name: code for code, row in rows.items() for name in re.findall(r"`(.+?)`", row)}
    actual = {
        kind.code: kind.exit_code
        for kind in vars(errors).values()
        if isinstance(kind, type) and issubclass(kind, errors.ZraftError)
    }
    assert listed == {name: code for name, code in actual.items() if code != 1}
    assert rows.keys() == {*actual.values(), *OTHER_EXIT_CODES}


def test_the_tour_of_the_core_names_what_its_files_define() -> None:
    text = (ROOT / "docs/learn/reading-the-code.md").read_text("utf-8")
    rows = re.findall(r"^\|.*\]\(\.\./\.\./(zraft/core/\w+\.py)\) \|(.*)", text, re.MULTILINE)
    named = [(path, name) for path, cells in rows for name in re.findall(r"`(\w+)`", cells)]
    assert len(named) > 40, "the pattern no longer fits the page"
    missing = [
        (path, name)
        for path, name in named
        if not re.search(rf"\b(def|class) {name}\b", (ROOT / path).read_text("utf-8"))
    ]
    assert missing == []


def test_three_cores_prints_what_the_tour_shows(capsys) -> None:
    runpy.run_path(str(ROOT / "examples/three_cores.py"))
    printed = capsys.readouterr().out
    assert sorted(re.findall(r"(n\d) applies b'hello'", printed)) == ["n1", "n2", "n3"]
    assert textwrap.indent(printed, "    ") in (ROOT / "docs/learn/reading-the-code.md").read_text(
        "utf-8"
    )
