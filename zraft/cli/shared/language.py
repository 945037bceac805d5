"""English and Chinese in the commands that teach Raft: the option `--lang`, and line breaks."""

import re
import unicodedata
from collections.abc import Mapping
from typing import Annotated

from zraft.cli.parameters import option
from zraft.errors import ControlError

LANGUAGES = ("en", "zh")

Language = Annotated[
    str | None, option("LANG", "en or zh (default: the language of your terminal).")
]
WIDTH = 78
_WIDE = "\u3000-\u303f\u4e00-\u9fff\uff00-\uffef“”"
_PIECE = re.compile(rf"[（“]*(?:[^\s{_WIDE}]+|[{_WIDE}])[，。：；！？）”、]*\s*")
"""What stays on one line: a word or a Chinese character, with its punctuation."""


def chosen_language(given: str | None, environ: Mapping[str, str]) -> str:
    """Return the language that was asked for, or that of the terminal."""
    if given is None:
        spoken = environ.get("LC_ALL") or environ.get("LC_MESSAGES") or environ.get("LANG") or ""
        return "zh" if spoken.startswith("zh") else "en"
    if given not in LANGUAGES:
        raise ControlError(f'--lang: no language "{given}"', why="possible values: en, zh")
    return given


def wrap(text: str, width: int) -> list[str]:
    """Break a text into lines. Chinese may break at any character, but not before a comma."""
    lines, line, used = [], "", 0
    for piece in _PIECE.findall(text):
        size = sum(1 + (unicodedata.east_asian_width(char) in "WF") for char in piece.rstrip())
        if line and used + size > width:
            lines.append(line.rstrip())
            line, used = "", 0
        line += piece
        used += size + len(piece) - len(piece.rstrip())
    return [*lines, line.rstrip()]
