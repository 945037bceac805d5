"""Adds directories to `sys.path`, without letting another user's files in them run.

Such a directory serves every later import too, even a library's attempt at an optional module.
"""

import os
import shlex
import sys
from importlib import machinery
from pathlib import Path
from types import ModuleType

from zraft.errors import ConfigError
from zraft.system.owners import is_shared, other_owner

added: set[str] = set()
"""The entries of `sys.path` that are zraft's doing."""
_skipped: dict[str, tuple[str, Path, int]] = {}  # by module: the directory, the file, its owner


def search_in(directory: str, *, is_named: bool = True, is_first: bool = False) -> None:
    """Let imports look in a directory, unless they do already.

    Another user's modules count only if the user has named it, and not everyone can write there.
    """
    if directory not in sys.path:
        added.add(directory)
        if not is_named or is_shared(Path(directory)):
            sys.path_importer_cache[directory] = _OwnModules(directory)
    elif not is_first:
        return
    sys.path.insert(0 if is_first else len(sys.path), directory)


def refuse_if_skipped(module_name: str) -> None:
    """Raise ConfigError if a module was not found because it is another user's."""
    if module_name in _skipped:
        directory, file, uid = _skipped[module_name]
        raise ConfigError(
            f"{file} belongs to another user, so it was not imported",
            why=f"its owner has uid {uid}, and its code would run with your rights",
            try_=f"if you trust that directory: export PYTHONPATH={shlex.quote(directory)}",
        )


class _OwnModules(machinery.FileFinder):
    """Finds only the modules of this user and of root."""

    def __init__(self, directory: str) -> None:
        super().__init__(
            directory,
            (machinery.ExtensionFileLoader, machinery.EXTENSION_SUFFIXES),
            (machinery.SourceFileLoader, machinery.SOURCE_SUFFIXES),
            (machinery.SourcelessFileLoader, machinery.BYTECODE_SUFFIXES),
        )

    def find_spec(
        self, fullname: str, target: ModuleType | None = None
    ) -> machinery.ModuleSpec | None:
        if (spec := super().find_spec(fullname, target)) is None:
            return None
        bytecode = [spec.cached] if spec.cached and os.path.lexists(spec.cached) else []
        for file in filter(
            None, [*(spec.submodule_search_locations or ()), spec.origin, *bytecode]
        ):
            if (uid := other_owner(Path(file))) is not None:
                _skipped[fullname] = self.path, Path(file), uid
                return None
        return spec
