"""Line breaks for English and Chinese prose."""

import re
import unicodedata

WIDTH = 78
_WIDE = "\u3000-\u303f\u4e00-\u9fff\uff00-\uffef“”"
_PIECE = re.compile(rf"[（“]*(?:[^\s{_WIDE}]+|[{_WIDE}])[，。：；！？）”、]*\s*")
"""What stays on one line: a word or a Chinese character, with its punctuation."""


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
