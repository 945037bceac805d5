"""What the first argument of `sqlite3.connect` names; see https://www.sqlite.org/uri.html."""

import os
import re
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, unquote

_URI = re.compile(r"file:(?://(?:localhost)?(?=/)|(?!//))(?P<path>[^?#]*)\??(?P<query>[^#]*)")
_MODES = {"ro", "rw", "rwc", "memory"}
_FALSE = {"", "0", "no", "false", "off"}


class Named(NamedTuple):
    """A file, and what a connection may do with it."""

    file: str | None
    """None if the database is in memory, or if SQLite refuses the URI's mode."""
    is_read_only: bool = False


def parse_uri(database: Any) -> Named:
    """Return what a path or a URI names. In doubt, it may only be read."""
    file, pairs = os.fsdecode(database), []
    if uri := _URI.match(file):  # many builds of SQLite take a URI even without `uri=True`
        file = unquote(uri["path"], errors="surrogateescape")
        pairs = parse_qsl(uri["query"], keep_blank_values=True)
    query, modes = dict(pairs), {value for key, value in pairs if key == "mode"}
    is_in_memory = query.get("mode") == "memory" or query.get("vfs") == "memdb"
    if is_in_memory or file in {"", ":memory:"} or modes - _MODES:
        return Named(None)
    is_immutable = any(key == "immutable" and value.lower() not in _FALSE for key, value in pairs)
    return Named(file, "ro" in modes or is_immutable)
