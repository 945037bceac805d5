"""The hooks of MkDocs: they add the pages that are not in docs/, and the navigation."""

from __future__ import annotations

from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

from scripts.website import api, commands, definitions, pages, settings

PLAYGROUND = "playground/index.md"


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the generated pages, and put all pages in order."""
    references = api.pages() | commands.pages()
    texts = {
        **pages.collect(),
        **references,
        "settings.md": settings.page(),
        PLAYGROUND: "# Playground\n\nRaft in your browser. `scripts/site` builds it.",
        "site.css": Path(__file__).with_name("site.css").read_text("utf-8"),
    }
    for uri in (*texts, pages.INDEX.name):
        if (original := files.get_file_from_path(uri)) is not None:
            files.remove(original)
    for uri, text in texts.items():
        files.append(File.generated(config, uri, content=text))

    sections = pages.sections(references)
    sections["Start"] = [{"zraft": "index.md"}, *sections["Start"], pages.uri_of(pages.INDEX)]
    config.nav = [
        *({title: entries} for title, entries in sections.items()),
        PLAYGROUND,
    ]
    return files


def on_page_content(html: str, page: Page, **_: object) -> str:
    """Link definitions, keep source out of the search, and rank the pages in it."""
    uri = page.file.src_uri
    if uri.startswith("source/"):
        page.meta["search"] = {"exclude": True}
        html = definitions.with_anchors(html)
    elif uri == "READING.md":
        html = definitions.with_links(html)
    elif uri.startswith(("adr/", "api/asyncio", "CHANGELOG")):
        page.meta["search"] = {"boost": 0.3}
    elif uri == "api/index.md":  # earlier names stand only here, and some are common words
        page.meta["search"] = {"boost": 10}
    return html
