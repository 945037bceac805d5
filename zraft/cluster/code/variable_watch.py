"""Watches an import for environment variables that it reads before it sets them.

It changes the process until that ends, so only a short-lived child uses it.
"""

from __future__ import annotations

import os
import sys
from collections import defaultdict
from collections.abc import Iterator
from types import CodeType, FrameType
from typing import Any

from zraft.machine.build import TAG_VARIABLE
from zraft.machine.own_modules import is_given


class VariableWatch:
    """Make one just before the import."""

    def __init__(self) -> None:
        self._reads: defaultdict[str, list[str | None]] = defaultdict(list)
        self._last_look: tuple[str, int, CodeType] | None = None
        self._first_listing: dict[str, str] | None = None
        self._get, self._iter = os.environ.get, os.environ.__iter__
        self._getitem, self._setitem = os.environ.__getitem__, os.environ.__setitem__
        methods = {
            "get": self._watched_get,  # which `os.getenv` calls too
            "__getitem__": self._watched_getitem,  # and `in` and `setdefault` this one
            "__setitem__": self._watched_setitem,
            "__iter__": self._watched_iter,  # any copy or search, as by pydantic-settings
        }
        os.environ.__class__ = type("WatchedEnviron", (type(os.environ),), methods)

    def _watched_get(self, key: str, default: Any = None) -> Any:
        self._reads[key].append(self._get(key))
        return self._get(key, default)

    def _watched_getitem(self, key: str) -> str:
        caller = _caller()
        try:
            value = self._getitem(key)
        except KeyError:
            self._note_look(key, None, caller)
            raise
        # django-environ loads a file with `setdefault`, and ignores what that returns.
        is_ignored = _method() == "setdefault" and _package_of(caller) == "environ"
        if not (is_ignored or _only_copies(caller)):
            self._note_look(key, value, caller)
        return value

    def _note_look(self, key: str, value: str | None, caller: FrameType) -> None:
        self._reads[key].append(value)
        self._last_look = _look(key, caller)

    def _watched_setitem(self, key: str, value: str) -> None:
        if self._last_look == _look(key, _caller()) and _method() != "update":
            self._reads[key].pop()  # it only looked in order to set, as loaders do
        self._last_look = None
        self._setitem(key, value)

    def _watched_iter(self) -> Iterator[str]:
        if self._first_listing is None and not _only_copies(_caller()):
            self._first_listing = {name: self._getitem(name) for name in self._iter()}
        return self._iter()

    def set_in_time(self) -> dict[bytes, bytes]:
        """Return the environment, without the variables that may have been read too early."""
        return {
            os.fsencode(name): os.fsencode(value)
            for name, value in os.environ.items()
            if all(read == value for read in self._reads[name])
            and not self._was_listed_too_early(name, value)
        }

    def _was_listed_too_early(self, name: str, value: str) -> bool:
        if self._first_listing is None or name == TAG_VARIABLE:  # zraft reads it after the import
            return False
        return self._first_listing.get(name) != value


def _caller() -> FrameType:
    """Return the frame that uses `os.environ`, behind methods such as `copy` and `items`."""
    frame = sys._getframe(2)
    while frame.f_back and frame.f_globals.get("__name__") in {"os", "collections.abc"}:
        frame = frame.f_back
    return frame


def _look(key: str, caller: FrameType) -> tuple[str, int, CodeType]:
    return key, id(caller), caller.f_code  # the frame itself would keep its files open


def _method() -> str:
    """Return the name of the function that has called one of the watch's methods."""
    return sys._getframe(2).f_code.co_name


def _package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _only_copies(caller: FrameType) -> bool:
    """Return whether to take a caller's reads for a mere copy of the environment.

    Modules of Python such as wsgiref keep one, and dotenv makes one to expand its values.
    """
    package = _package_of(caller)
    return is_given(package) or package == "dotenv"
