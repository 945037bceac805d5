"""Parsing text that zraft printed and a user pasted back through a terminal, mail or chat.

Such text may be indented, wrapped and quoted, and include the prompt and the command. No value that
zraft prints contains white space, so all of that can be undone without guessing. Damage inside the
text is never ignored: it could hide a host or change a key.
"""

import re
from typing import Any

from zraft.inputs.files import parse_toml

LIMIT_BYTES = 64 * 1024
"""The size limit of a join code, access file or hosts file; enough for more than 300 hosts."""

QUOTES = "'\"`‘’“”"

_INVISIBLE = re.compile("[\u00ad\u200b-\u200f\u2060\ufeff]")  # where a chat allows a line break
_MAIL_QUOTE = re.compile(r"^[^\S\n]*(?:>[^\S\n]*)+", re.MULTILINE)
_FIRST_STATEMENT = re.compile(r"\bformat\s*=")
_ANY_STATEMENT = re.compile(r"\[\[|\s=\s")
_STATEMENT = re.compile(
    r"""(?:\s|\#[^\n]*)*+
    (\[\[\w+\]\] | \w+\s*=\s*(?: [0-9]+(?![\w.]) | ["“”](?:\\.|[^"“”\\])*+["“”] ))""",
    re.VERBOSE,
)


def unquoted(text: str) -> str:
    """Return a text without invisible characters, and without the `>` of a mail's quotation."""
    return _MAIL_QUOTE.sub("", _INVISIBLE.sub("", text))


def load_toml(text: str) -> dict[str, Any]:
    """Return the fields of a hosts file or an access file, as it was printed or as it was pasted.

    Raises:
        ValueError: it is neither; the message names the line.
    """
    text = _INVISIBLE.sub("", text)
    try:
        fields = parse_toml(text)
    except ValueError as error:
        try:
            fields = parse_toml(_statements(text))
        except ValueError:
            fields = {}
        if not fields:
            raise error from None
    return fields or parse_toml(_statements(text))  # pasted as one line, it is all one comment


def _statements(pasted: str) -> str:
    """Return the statements of a pasted file, one on each line; empty if any of them is damaged."""
    text = unquoted(pasted)
    first = _FIRST_STATEMENT.search(text)
    if first is None:
        return ""
    lines, position = [], first.start()
    while found := _STATEMENT.match(text, position):
        lines.append(re.sub("[“”]", '"', "".join(found[1].split())))
        position = found.end()
    around = text[: first.start()] + text[position:]
    return "" if _ANY_STATEMENT.search(around) else "\n".join(lines)
