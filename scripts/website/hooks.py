"""The hooks of MkDocs: they add the pages that are not in docs/, and the navigation."""

from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

from scripts.website import api, commands, definitions, pages, search, settings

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

    config.nav = [
        {"Start": [{"zraft": "index.md"}, {"What to read": pages.uri_of(pages.INDEX)}]},
        *({title: entries} for title, entries in pages.sections(references).items()),
        PLAYGROUND,
    ]
    return files


def on_page_content(html: str, page: Page, **_: object) -> str:
    """Link definitions, and keep source out of the search."""
    uri = page.file.src_uri
    if uri.startswith("source/"):
        page.meta["search"] = {"exclude": True}
        html = definitions.with_anchors(html)
    elif uri == "learn/reading-the-code.md":
        html = definitions.with_links(html)
    return html


def on_post_build(config: MkDocsConfig) -> None:
    """Rank the search index, which the theme's plugin has just written."""
    search.rank(Path(config.site_dir))
