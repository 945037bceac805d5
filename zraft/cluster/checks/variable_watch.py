"""Watches an import for environment variables that it reads before it sets them.

It changes the process until that ends, so only a short-lived child uses it.
"""

from __future__ import annotations

import os
import sys
from collections import Counter
from collections.abc import Iterator
from typing import Any

from zraft.machine.own_modules import is_given


class VariableWatch:
    """Make one just before the import."""

    def __init__(self) -> None:
        self._first_values: dict[str, str | None] = {}
        self._misses: Counter[str] = Counter()
        self._first_listing: dict[str, str] | None = None
        self._get, self._iter = os.environ.get, os.environ.__iter__
        self._getitem = os.environ.__getitem__
        methods = {
            "get": self._watched_get,  # which `os.getenv` calls too
            "__getitem__": self._watched_getitem,  # and `in` this one
            "__iter__": self._watched_iter,  # any copy or search, as by pydantic-settings
        }
        os.environ.__class__ = type("WatchedEnviron", (type(os.environ),), methods)

    def _watched_get(self, key: str, default: Any = None) -> Any:
        self._first_values.setdefault(key, self._get(key))
        return self._get(key, default)

    def _watched_getitem(self, key: str) -> str:
        try:
            return self._getitem(key)
        except KeyError:
            self._misses[key] += 1
            raise

    def _watched_iter(self) -> Iterator[str]:
        caller = _calling_package()
        # wsgiref only keeps a copy, and dotenv makes one to expand its own values.
        if self._first_listing is None and not is_given(caller) and caller != "dotenv":
            self._first_listing = {name: self._getitem(name) for name in self._iter()}
        return self._iter()

    def set_in_time(self) -> dict[bytes, bytes]:
        """Return the environment, without the variables that may have been read too early."""
        return {
            os.fsencode(name): os.fsencode(value)
            for name, value in os.environ.items()
            if self._first_values.get(name, value) == value
            and self._misses[name] <= 1  # `load_dotenv` and `setdefault` look once themselves
            and (self._first_listing is None or self._first_listing.get(name) == value)
        }


def _calling_package() -> str:
    """Return the package that uses `os.environ`, behind methods such as `copy` and `items`."""
    frame = sys._getframe(2)
    while frame.f_back and frame.f_globals.get("__name__") in {"os", "collections.abc"}:
        frame = frame.f_back
    return str(frame.f_globals.get("__name__")).partition(".")[0]
