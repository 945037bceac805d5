"""Read parts of the manual so that a test fails when the part that it checks is gone."""

import re
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"
# A fenced block is matched too, so that a comment in it is not taken for a heading.
_BLOCK_OR_HEADING = re.compile(r"(?m)^```(?s:.*?)^```|^(#+) (.*)\n")


def read(page):
    """Return a page, which is named by its path below docs/."""
    return (DOCS / page).read_text("utf-8")


def section(page, heading, *, subsections=False):
    """Return the text from a heading, which must occur once, to the next heading.

    With `subsections`, it ends at the next heading of the same or a higher level.
    """
    text = read(page)
    headings = [found for found in _BLOCK_OR_HEADING.finditer(text) if found[1]]
    matches = [found for found in headings if found[2] == heading]
    assert len(matches) == 1, f"{len(matches)} headings {heading!r} in {page}"
    [start] = matches
    later = headings[headings.index(start) + 1 :]
    ends = (found.start() for found in later if not subsections or len(found[1]) <= len(start[1]))
    return text[start.end() : next(ends, None)]


def python_blocks(text, count):
    """Return the Python samples of a text, which must have `count` of them."""
    blocks = re.findall(r"(?s)```python\n(.*?)```", text)
    assert len(blocks) == count, f"{len(blocks)} Python samples, where the test expects {count}"
    return blocks
