"""Links from tables to single functions and classes. In a clone, a link can only name a file."""

import re

DEFINED = re.compile(r'<span class="n[cf]">(\w+)</span>')  # as Pygments marks such a name
CELLS_AFTER_FILE = re.compile(r'href="([\w./]+\.py\.html)">[^<]*</a></td>.*?</tr>', re.DOTALL)


def with_anchors(html: str) -> str:
    """Return highlighted code with an anchor at the first definition of each name."""
    seen = set()

    def anchor(found: re.Match[str]) -> str:
        if found[1] in seen:
            return found[0]
        seen.add(found[1])
        return f'<span id="{found[1]}">{found[0]}</span>'

    return DEFINED.sub(anchor, html)


def with_links(html: str) -> str:
    """Return a page in whose tables the names after a file lead to their definitions in it."""

    def link(cells: re.Match[str]) -> str:
        return re.sub(r"<code>(\w+)</code>", rf'<a href="{cells[1]}#\1">\g<0></a>', cells[0])

    return CELLS_AFTER_FILE.sub(link, html)
