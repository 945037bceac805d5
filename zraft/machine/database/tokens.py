"""Reads SQL as far as zraft must: names, keywords and their places. SQLite does the parsing."""

import re
from collections.abc import Iterator

_TOKEN = re.compile(
    r"""
    --[^\n]* | /\*.*?(?:\*/|\Z) | \ufeff
    | (?P<code>
        (?:'[^']*')+ | (?:"[^"]*")+ | (?:`[^`]*`)+ | \[[^]]*]
        | [\w$\x80-\U0010ffff]+
        | \S
    )
    """,
    re.DOTALL | re.VERBOSE | re.ASCII,
)


def find_tokens(sql: str) -> Iterator[re.Match[str]]:
    """Yield each word, quoted text or name, and sign. Comments and byte order marks are none."""
    return (found for found in _TOKEN.finditer(sql) if found["code"])


def tokens_of(sql: str) -> list[str]:
    """Return the tokens as they are written, without a semicolon at the end."""
    tokens = [*filter(None, _TOKEN.findall(sql))]
    return tokens[:-1] if tokens[-1:] == [";"] else tokens


def name_in(token: str) -> str:
    """Return a name or a text without its quotes. SQLite takes either for the other."""
    quote = token[0]
    if quote == "[":
        return token[1:-1]
    return token[1:-1].replace(2 * quote, quote) if quote in "'\"`" else token


def quoted(name: str, quote: str = '"') -> str:
    """Return a name, or with "'" a text, as SQL."""
    return quote + name.replace(quote, 2 * quote) + quote
