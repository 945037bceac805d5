"""Watches an import of the user's classes for what works in a shell, but not in a node.

It changes the process until that ends, so only short-lived children use it. They run in `/`.
"""

import ast
import os
import signal
import sys
from collections.abc import Collection, Iterator
from contextlib import suppress
from importlib.machinery import BuiltinImporter, FrozenImporter
from pathlib import Path
from typing import Any

from zraft.cluster.code.cached_calls import cached_calls, wake_up
from zraft.cluster.code.checks import ImportJob, ImportReport
from zraft.cluster.code.child import serve
from zraft.cluster.code.file_watch import FileWatch
from zraft.config import BUILT_IN_MACHINE, Machine
from zraft.errors import ZraftError
from zraft.machine.load import directory_above
from zraft.machine.object_settings import directories_of, load_with_build, split_names
from zraft.machine.objects.machine import ObjectMachine
from zraft.machine.own_modules import file_of, imported_modules
from zraft.text import printable

CALLS_S = 5  # for all cached functions together, so that a slow one does not fail the check
_LATE_IMPORT = "code that a method uses"
_USES_CLUSTER = (
    "importing your classes connects to the cluster, so no node may be able to start after a full"
    " stop or a restore. Make the client with lazy=True, and call it only after the import"
)


class ImportWatch:
    """Make one just before the import."""

    def __init__(self, settings: Machine) -> None:
        self._settings = settings
        names = {settings.name, *split_names(settings.objects)} - {BUILT_IN_MACHINE}
        self._modules = {name.partition(":")[0] for name in names}
        self._files = FileWatch({name.partition(".")[0] for name in self._modules})
        self._uses_cluster = False
        sys.addaudithook(self._on_event)

    def _on_event(self, event: str, _arguments: tuple[Any, ...]) -> None:
        if event == "zraft.find_nodes":
            self._uses_cluster |= _is_importing()

    def directories(self) -> list[str]:
        """Return the directories from which the classes were loaded."""
        modules = self._modules & sys.modules.keys()
        return sorted({directory_above(sys.modules[name], name) for name in modules} - {""})

    def faults(self, kinds: Collection[type], *project: str) -> list[str]:
        """Return what would work differently on a node, also if the import has failed.

        Args:
            kinds: the classes. This calls the cached functions that their methods use.
            project: further directories in which the user may keep the application's files.
        """
        loaded = [*map(Path, self.directories())]
        homes = loaded or [*map(Path, directories_of(self._settings))]
        roots = {*homes, *(one.parent for one in homes if one.name == "src"), *map(Path, project)}
        seekers = dict.fromkeys(self._files.missed(roots), "importing your classes")
        # Only now: the watch would count this search as one of the import's own.
        found = [*_hidden_modules(loaded), *[_USES_CLUSTER] * self._uses_cluster]
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        with suppress(KeyboardInterrupt):
            signal.alarm(CALLS_S)
            for name, call in cached_calls(kinds):
                seekers = dict.fromkeys(self._files.missed(roots), _LATE_IMPORT) | seekers
                with suppress(Exception, SystemExit):  # it needs arguments, or a command will fail
                    wake_up(call())
                seekers = dict.fromkeys(self._files.missed(roots), f"{name}()") | seekers
            signal.alarm(0)
        seekers = dict.fromkeys(self._files.missed(roots), _LATE_IMPORT) | seekers
        missed_files = (_missed_file(seeker, *missed) for missed, seeker in seekers.items())
        return [*map(printable, [*missed_files, *found])]


def _is_importing() -> bool:
    """Return False in another thread, for which a node's start does not wait."""
    import traceback

    return any(frame.f_code.co_name == "<module>" for frame, _ in traceback.walk_stack(None))


def _missed_file(seeker: str, wanted: str, file: str) -> str:
    return (
        f"{seeker} looks for {wanted} in the working directory."
        f" Nodes run in /, so they do not read {file}. Use an absolute path that"
        " leads there, which you can build from __file__. If a library looks for it,"
        " import that library inside `with contextlib.chdir(...)`"
    )


def _hidden_modules(directories: Collection[Path]) -> Iterator[str]:
    for directory in directories:
        if directory.name in {"site-packages", "dist-packages"}:
            continue
        for entry in sorted([*directory.glob("[!_]*.py"), *directory.glob("*/")]):
            if (module := sys.modules.get(entry.name.removesuffix(".py"))) is None:
                continue
            own, used = entry / "__init__.py" if entry.is_dir() else entry, file_of(module)
            if not os.access(own, os.R_OK) or (used and used.resolve() == own.resolve()):
                continue
            if _is_meant(entry.stem, directory) and not _is_installed_copy(entry.stem, directory):
                yield (
                    f"nodes import {entry.stem} from {used or 'Python itself'}, which hides {own}."
                    " Rename that file, or move it into a package. If it is that library's source,"
                    " install it again"
                )


def _is_installed_copy(package: str, directory: Path) -> bool:
    """Return whether all that is imported of a package has the same source in a directory."""
    same = []
    for name, module in imported_modules().items():
        if name.partition(".")[0] == package and (used := file_of(module)):
            path = directory.joinpath(*name.split("."))
            own = path / "__init__.py" if path.is_dir() else path.with_suffix(".py")
            with suppress(OSError):  # a build adds modules, such as _version.py
                same.append(own.read_bytes() == used.read_bytes())
    return bool(same) and all(same)


def _is_meant(name: str, directory: Path) -> bool:
    """Return whether the project imports a name that a program there would find beside itself."""
    if BuiltinImporter.find_spec(name) or FrozenImporter.find_spec(name):
        return False
    return any(
        name in _imported_names(file)
        for module_name, module in imported_modules().items()
        if (file := file_of(module)) and directory_above(module, module_name) == str(directory)
    )


def _imported_names(file: Path) -> Iterator[str]:
    with suppress(OSError, SyntaxError, ValueError):  # it may be compiled
        for node in ast.walk(ast.parse(file.read_bytes())):
            if isinstance(node, ast.Import):
                yield from (alias.name.partition(".")[0] for alias in node.names)
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                yield node.module.partition(".")[0]


def _report(job: ImportJob) -> ImportReport:
    watch = ImportWatch(job.settings)
    kinds: list[type] = []
    with suppress(ZraftError, SystemExit):  # a node reports that, and a fault may explain it
        machine, kinds, _ = load_with_build(job.settings)
        kinds += [machine.kind] if isinstance(machine, ObjectMachine) else []
    variables = {**os.environb}  # those of the import alone
    return ImportReport(variables=variables, faults=watch.faults(kinds, os.fsdecode(job.project)))


if __name__ == "__main__":
    serve(ImportJob, _report)
