"""The Markdown files of the repository as pages of the site.

They are written to be read in a clone too, so some link to source files and directories. Each of
those gets a page, and the site needs no other host. docs/README.md gives the navigation.
"""

import posixpath
import re
from collections.abc import Collection
from pathlib import Path

from scripts.website import ROOT
from scripts.website.dialect import from_github

DOCS, README = ROOT / "docs", ROOT / "README.md"
INDEX = DOCS / "README.md"
TARGET = re.compile(r'(\]\(|\bsrc(?:set)?=")([\w./-]+)(?=[)#"])')
LINK = re.compile(r"\[([^]]+)]\(([\w./-]+)\)")
GROUP = re.compile(r"^- \*\*(.+?):\*\* (.+)", re.MULTILINE)
REFERENCES = {
    ROOT / "zraft/__init__.py": "api/index.md",
    ROOT / "zraft/cli/commands/__init__.py": "commands/index.md",
    ROOT / "configs/default.toml": "settings.md",
}
"""The files that stand for a generated reference in a clone. In the site, links lead to that."""


def collect() -> dict[str, str]:
    """Return the text of each page by its path in the site: docs/, and whatever that links to."""
    texts = {}
    waiting = [README, *DOCS.rglob("*.md")]
    while waiting:
        path = waiting.pop()
        uri = uri_of(path)
        if uri in texts or path in REFERENCES or not uri.endswith(".md") or not path.exists():
            continue  # MkDocs copies pictures, and reports dead links
        if path.is_dir() or path.suffix == ".md":
            text, linked = _with_site_links(path)
            texts[uri] = from_github(text)
            waiting += linked
        else:
            code = f"````{path.suffix[1:]}\n{path.read_text('utf-8')}````"
            texts[uri] = f"# `{path.relative_to(ROOT)}`\n\n{code}\n"
    return texts


def uri_of(path: Path) -> str:
    """Return where the site has a file or directory of the repository."""
    if path == README:
        return "index.md"
    if path == INDEX:
        return "contents.md"  # under its own name, it would be a second home page
    if path in REFERENCES:
        return REFERENCES[path]
    if path.is_dir():
        return f"source/{path.relative_to(ROOT)}/index.md"
    if path.is_relative_to(DOCS):
        return str(path.relative_to(DOCS))
    if path.name == "README.md":
        return f"{path.parent.relative_to(ROOT)}.md"
    name = str(path.relative_to(ROOT))
    return name if path.suffix == ".md" else f"source/{name}.md"


def _with_site_links(path: Path) -> tuple[str, list[Path]]:
    """Return a page with links that work in the site, and the files that they lead to."""
    base, text = (path, _listing(path)) if path.is_dir() else (path.parent, path.read_text("utf-8"))
    here = posixpath.dirname(uri_of(path)) or "."
    linked = []

    def relink(match: re.Match[str]) -> str:
        target = (base / match[2]).resolve()
        linked.append(target)
        return match[1] + posixpath.relpath(uri_of(target), here)

    return TARGET.sub(relink, text), linked


def _listing(directory: Path) -> str:
    names = sorted(path.name for path in directory.glob("[!.]*") if path.is_file())
    items = "".join(f"- [`{name}`]({name})\n" for name in names)
    return f"# `{directory.relative_to(ROOT)}/`\n\n{items}"


def sections(generated: Collection[str]) -> dict[str, list[object]]:
    """Return the entries of each section of the index, in the form of MkDocs' `nav`.

    Each item of a section's list is a group of pages. `generated` has the pages of the references.
    """

    def entries(text: str) -> list[object]:
        links = LINK.findall(text)
        return [{title: _entry((DOCS / to).resolve(), generated)} for title, to in links]

    parts = (part.split("\n", 1) for part in INDEX.read_text("utf-8").split("\n## ")[1:])
    return {
        heading: [{name: entries(links)} for name, links in GROUP.findall(text)]
        for heading, text in parts
    }


def _entry(path: Path, generated: Collection[str]) -> str | list[str]:
    """Return a page; for the index of a directory, all its pages in their order."""
    if directory := posixpath.dirname(REFERENCES.get(path, "")):
        return [uri for uri in generated if uri.startswith(f"{directory}/")]
    if path.name == "README.md" and path.is_relative_to(DOCS):
        names = [name for _, name in LINK.findall(path.read_text("utf-8")) if "/" not in name]
        return [uri_of(path.with_name(name)) for name in dict.fromkeys([path.name, *names])]
    return uri_of(path)
