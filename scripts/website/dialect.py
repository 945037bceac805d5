"""Turns GitHub's Markdown, in which the pages are written, into the older dialect of MkDocs."""

import re

from markdown_it import MarkdownIt

BLOCKS = MarkdownIt().enable("table").disable("inline")


def from_github(text: str) -> str:
    """Return the text with its lists and tables as MkDocs needs them.

    A list needs an empty line before it, and four spaces before whatever continues an item. In a
    table, a `|` within code needs no backslash.
    """
    lines = text.split("\n")
    for token in BLOCKS.parse(text):
        first, end = token.map or (0, 0)
        if token.type == "list_item_open":
            padding = " " * (4 - len(f"{token.info}{token.markup} "))
            lines[first + 1 : end] = [padding + line for line in lines[first + 1 : end]]
            lines[first] = "\n" + lines[first]
        elif token.type == "tr_open":
            lines[first] = re.sub("`.*?`", lambda code: code[0].replace(r"\|", "|"), lines[first])
    return "\n".join(lines)
