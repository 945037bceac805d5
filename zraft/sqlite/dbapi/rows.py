"""A result's columns, and its values on their way out, through `sqlite3`'s converters."""

import functools
import re
import sqlite3
from collections.abc import Callable
from contextlib import closing
from typing import Any

Values = tuple[Any, ...]
Declarations = tuple[tuple[str, str | None], ...]
"""Each column's name and declared type, as APSW gives them."""

Description = tuple[tuple[str, None, None, None, None, None, None], ...]
Converters = dict[int, Callable[[bytes], Any]]
"""The converter of each column that has one, by the column's index."""

_TYPE_IN_NAME = re.compile(r"\[([^\[\]]*)\]")


class Columns:
    """The columns of a result."""

    def __init__(self, declarations: Declarations, detect_types: int) -> None:
        self._names: list[str] = []
        self._types: list[tuple[int, str]] = []  # a column's later entry wins
        for index, (name, declared) in enumerate(declarations):
            if detect_types & sqlite3.PARSE_DECLTYPES and declared:
                self._types.append((index, declared.partition(" ")[0].partition("(")[0].upper()))
            if detect_types & sqlite3.PARSE_COLNAMES and "[" in name:
                if found := _TYPE_IN_NAME.search(name):
                    self._types.append((index, found[1].upper()))
                name = name.partition("[")[0].removesuffix(" ")
            self._names.append(name)
        self.description: Description = tuple(
            (name, None, None, None, None, None, None) for name in self._names
        )

    def converters(self) -> Converters:
        """Return the converters that are registered now."""
        known = sqlite3.converters
        return {index: known[name] for index, name in self._types if name in known}

    @functools.cached_property
    def cursor_for_rows(self) -> sqlite3.Cursor:
        """A cursor of `sqlite3` with these names, because `sqlite3.Row` accepts no other."""
        quoted = (name.replace('"', '""') for name in self._names)
        columns = ", ".join(f'0 AS "{name}"' for name in quoted)
        with closing(sqlite3.connect(":memory:")) as scratch:
            return scratch.execute(f"SELECT {columns} WHERE 0")


columns_of = functools.lru_cache(512)(Columns)


def convert(row: Values, converters: Converters, text_factory: Callable[[bytes], Any]) -> Values:
    """Pass each value through its column's converter or, if it is text, the text factory."""
    values = list(row)
    for index, value in enumerate(row):
        if value is not None and index in converters:
            stored = value if isinstance(value, bytes) else str(value).encode()
            values[index] = converters[index](stored) if stored else None
        elif text_factory is not str and isinstance(value, str):
            values[index] = text_factory(value.encode())
    return tuple(values)
