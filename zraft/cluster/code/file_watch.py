"""Notices the files that an import looks for in the working directory, which for a node is `/`.

There, a path that was built from the working directory looks like any absolute one. So an absolute
path counts only if the code that uses it has asked for the working directory.
"""

import glob
import itertools
import os
import sys
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from zraft.machine.own_modules import is_own_module

_USERS_CODE = ""  # in place of a package's name
_OWN_LISTERS = frozenset({"glob", "importlib", "pkgutil"})  # a glob has an event of its own
_LIBRARY_DEPTH = 3  # no library lies closer to /


class FileWatch:
    """Watches this process until it ends. No call that it watches gets another result."""

    def __init__(self, users_packages: Collection[str]) -> None:
        self._users_packages = users_packages
        self._system = {one.name for one in Path("/").iterdir()}
        self._askers: set[str] = set()  # the packages that have asked for the working directory
        self._is_paused = False
        self._looks = itertools.count()
        self._tried: dict[str, int] = {}  # all paths and patterns, with the number of the last look
        self._opened: set[str] = set()  # those that were read, and not only tested
        self._paths: set[str] = set()  # those from the working directory, relative to it
        self._patterns: set[str] = set()
        self._getcwd = os.getcwd
        sys.addaudithook(self._on_event)
        # Tests for a file raise no audit event, and that of `os.open` lacks `dir_fd`.
        for name in ("stat", "lstat", "access", "open"):
            self._watch(name)
        os.getcwd = staticmethod(self._watched_getcwd)

    def missed(self, roots: Collection[Path]) -> list[tuple[str, str]]:
        """Return what was looked for, with a file that it would have found in one of `roots`."""
        self._is_paused = True  # these looks are not the import's
        try:
            return [*self._missed(roots)]
        finally:
            self._is_paused = False

    def _missed(self, roots: Collection[Path]) -> Iterator[tuple[str, str]]:
        tried = {**self._tried}
        for path in sorted(self._paths):
            if os.path.lexists(f"/{path}") or _ends_search_upwards(path, tried):
                continue
            for file in sorted({os.path.normpath(root / path) for root in roots} - self._opened):
                # A test of the absolute path is no use of the file if the relative one follows it.
                is_fallback = tried.get(file, -1) > tried.get(os.path.normpath(f"/{path}"), -1)
                is_used = is_fallback or (file in tried and Path(file).is_dir())
                if os.path.lexists(file) and not is_used:
                    yield path, file
        for pattern in sorted(self._patterns):
            for root in sorted(roots):
                if os.path.normpath(Path(glob.escape(str(root)), pattern)) in tried:
                    continue
                with suppress(ValueError):  # if nothing matches
                    yield pattern, str(min(root.glob(pattern), key=lambda one: (one.is_dir(), one)))

    def _watch(self, name: str) -> None:
        @staticmethod  # type: ignore[misc]  # like the original, it stays unbound in a class
        def watched(path: Any, *arguments: Any, **options: Any) -> Any:
            if isinstance(path, str | Path) and options.get("dir_fd") is None:
                self._note(str(path), self._paths, is_opened=name == "open")
            return function(path, *arguments, **options)

        function = getattr(os, name)
        setattr(os, name, watched)
        for functions in (os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks):
            if function in functions:
                functions.add(watched)  # shutil looks there

    def _watched_getcwd(self) -> str:
        if (directory := self._getcwd()) == "/":
            self._askers.add(self._caller())
        return directory

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        match event, arguments:
            case "open", (str() | Path() as path, str(), _):
                self._note(str(path), self._paths, is_opened=True)
            case "os.listdir" | "os.scandir", (str() | Path() | None as path,):
                if next(_callers(), ("",))[0].partition(".")[0] not in _OWN_LISTERS:
                    self._note_pattern(path, "*")
            case ("pathlib.Path.glob", (path, str() | Path() as pattern)) | (
                "glob.glob/2",
                (str() as pattern, _, str() | Path() | None as path, None),
            ):
                self._note_pattern(path, pattern)
            case _:
                pass

    def _note_pattern(self, directory: str | Path | None, pattern: str | Path) -> None:
        self._note(str(Path(glob.escape(str(directory or ".")), pattern)), self._patterns)

    def _note(self, path: str, wanted: set[str], *, is_opened: bool = False) -> None:
        if self._is_paused:
            return
        is_absolute = path.startswith("/")
        directory = "" if is_absolute else self._getcwd()
        file = os.path.normpath(Path(directory, path))
        self._tried[file] = next(self._looks)
        if is_opened:
            self._opened.add(file)
        if directory == "/" or (is_absolute and self._may_be_built(path)):
            wanted.add(path.lstrip("/"))

    def _may_be_built(self, path: str) -> bool:
        """Return whether an absolute path may begin with the working directory."""
        # The user's code may pass a path to a library, but /etc is the library's own idea.
        is_passed = _USERS_CODE in self._askers and path.split("/")[1] not in self._system
        return is_passed or (bool(self._askers) and self._caller() in self._askers)

    def _caller(self) -> str:
        """Return the package for which Python's own functions are working."""
        for module, file, function in _callers():
            package = module.partition(".")[0]
            if is_own_module(module, file, self._users_packages):
                return _USERS_CODE
            if function == "<module>" or package not in sys.stdlib_module_names:
                return package
        return "threading"


def _callers() -> Iterator[tuple[str, str, str]]:
    """Yield the module, file and function of the frames outside this file, the innermost first."""
    frame: Any = sys._getframe()
    while frame := frame.f_back:
        if frame.f_globals is not globals():
            code = frame.f_code
            yield str(frame.f_globals.get("__name__")), code.co_filename, code.co_name


def _ends_search_upwards(path: str, tried: Collection[str]) -> bool:
    """Return whether a path was looked for in a library's directory, and in each one above it."""
    starts = (Path(one.removesuffix(path)) for one in tried if one.endswith(f"/{path}"))
    return any(
        len(start.parents) >= _LIBRARY_DEPTH
        and all(str(parent / path) in tried for parent in start.parents)
        for start in starts
    )
