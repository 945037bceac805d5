r"""Splits a line of a transaction into words, which are quoted as in a shell.

A shell would read `{"a":1}` as `{a:1}` and `C:\temp` as `C:temp`, and the writer rarely means that.
A word that may be of this kind is refused here, so every word that is accepted means what it means
in a shell. (`shlex` cannot tell how a word was written, and its time is quadratic in the length of
a word.)
"""

import re
from typing import NamedTuple

from zraft.advice import quoted
from zraft.cli.kv_text.txn_parts import MAX_WORDS, BadLine
from zraft.cli.kv_text.values import MAX_EXCERPT, excerpt

_QUOTED_PIECE = r"""'(?P<single>[^']*)'|"(?P<double>(?:[^"\\]++|\\.)*+)"|\\(?P<escaped>.)"""
_SHELL_SYNTAX = frozenset(" \t!\"#$&'()*,;<>?[\\]^`{|}~")  # what `printf %q` escapes

_BLANKS = re.compile(r"[ \t]*")
_PIECE = re.compile(rf"""(?P<bare>[^ \t'"\\]+)|{_QUOTED_PIECE}""")
_ESCAPED_IN_QUOTES = re.compile(r'\\(["\\])')
_PATH = re.compile(r"[\w/.+@%#-]+")
_TYPOGRAPHIC_QUOTES = "\u2018\u2019\u201a\u201c\u201d\u201e"
_ZERO_WIDTH = "\u200b\u2060\ufeff"
_QUOTE_IT = "put the whole word in single quotes"


class Word(NamedTuple):
    """A word, and whether it was written without quotes and backslashes."""

    text: str
    is_bare: bool


def split_words(line: str) -> list[Word]:
    """Return the words of a line, up to a `#` that begins a word."""
    words: list[Word] = []
    position = _after_blanks(line, 0)
    while position < len(line) and line[position] != "#":
        if len(words) == MAX_WORDS:
            raise BadLine("the line has too many words", "quote a value that contains spaces")
        word, end = _word(line, position)
        words.append(word)
        position = _after_blanks(line, end)
    return words


def _after_blanks(line: str, position: int) -> int:
    """Return where the blanks at a position end."""
    blanks = _BLANKS.match(line, position)
    assert blanks is not None, "it also matches no blank"
    return blanks.end()


def _text_of(piece: re.Match[str]) -> str:
    """Return a piece of a word without its quoting."""
    text = piece[piece.lastgroup or ""]
    return _ESCAPED_IN_QUOTES.sub(r"\1", text) if piece.lastgroup == "double" else text


def _word(line: str, start: int) -> tuple[Word, int]:
    """Return the word that begins at `start`, and where it ends."""
    texts: list[str] = []
    has_quotes = has_punctuation = stray_quote = stray_backslash = False
    end, before = start, None
    while piece := _PIECE.match(line, end):
        kind = piece.lastgroup or ""
        text = piece[kind]
        if kind == "bare":
            has_punctuation |= not _PATH.fullmatch(text)
        elif kind == "escaped":
            stray_backslash |= text not in _SHELL_SYNTAX
        else:
            has_quotes = True
            # As in it's or 5"x7": after a letter, only double quotes around a space are quoting.
            follows_letter = before == "bare" and texts[-1][-1].isalnum()
            stray_quote |= follows_letter and (kind == "single" or " " not in text)
        texts.append(_text_of(piece))
        end, before = piece.end(), kind
    if line[end : end + 1] == "\\":
        raise BadLine("the line ends with a backslash", _QUOTE_IT)
    if line[end : end + 1] in {"'", '"'}:
        raise BadLine(
            f"the quote {line[end]} in column {end + 1} is not closed in its line",
            'write an apostrophe as "it\'s"; for a value with line breaks, use --encoding base64',
        )
    written = line[start:end]
    if stray_backslash:
        raise _ambiguous(written, "its backslashes may be escapes or part of the text")
    if stray_quote or (has_quotes and has_punctuation):
        raise _ambiguous(written, "its quotes may be quoting or part of the text")
    if written[0] in _TYPOGRAPHIC_QUOTES:
        raise _ambiguous(written, "it begins with a typographic quote, which does not quote")
    if _is_invisible(written[0]) or (before == "bare" and _is_invisible(written[-1])):
        raise _ambiguous(written, "it begins or ends with an invisible character")
    return Word("".join(texts), is_bare=len(texts) == 1 and before == "bare"), end


def _is_invisible(character: str) -> bool:
    return character.isspace() or character in _ZERO_WIDTH


def _ambiguous(written: str, why: str) -> BadLine:
    can_show = len(written) <= MAX_EXCERPT and written.isprintable()
    advice = f"to keep it as it is, write {quoted(written)}" if can_show else _QUOTE_IT
    return BadLine(f"{excerpt(written)} is ambiguous: {why}", advice)
