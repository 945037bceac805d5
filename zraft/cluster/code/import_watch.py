"""Watches an import of the user's classes for what works in a shell, but not in a node.

It changes the process until that ends, so only short-lived children use it. They run in `/`.
"""

import os
import sys
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from zraft.cluster.code.checks import ImportJob, ImportReport
from zraft.cluster.code.child import serve
from zraft.config import BUILT_IN_MACHINE, Machine
from zraft.errors import ZraftError
from zraft.inputs.text import printable
from zraft.machine.load import directory_above
from zraft.machine.object_settings import directories_of, load_with_build, split_names
from zraft.machine.own_modules import file_of

_USES_CLUSTER = (
    "importing your classes connects to the cluster, so no node may be able to start after a full"
    " stop or a restore. Make the client with lazy=True, and call it only after the import"
)


class ImportWatch:
    """Make one just before the import."""

    def __init__(self, settings: Machine) -> None:
        self._settings = settings
        self._paths: set[str] = set()  # that were opened or looked for
        self._uses_cluster = False
        sys.addaudithook(self._on_event)
        # Libraries test for an optional file before they open it, and that raises no audit event.
        self._stat, os.stat = os.stat, self._watched_stat
        for functions in (os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks):
            functions.add(os.stat)  # shutil looks there

    def _watched_stat(self, path: Any, **options: Any) -> os.stat_result:
        self._note(path)
        return self._stat(path, **options)

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open":
            self._note(arguments[0])
        elif event == "zraft.find_nodes":
            self._uses_cluster |= _is_importing()

    def _note(self, path: object) -> None:
        if isinstance(path, str | Path):
            # In /, `abspath` would drop a leading "..". `resolve` would call `stat`.
            self._paths.add(str(Path(path).absolute()))

    def directories(self) -> list[str]:
        """Return the directories from which the classes were loaded."""
        names = {self._settings.name, *split_names(self._settings.objects)} - {BUILT_IN_MACHINE}
        modules = {name.partition(":")[0] for name in names} & sys.modules.keys()
        return sorted({directory_above(sys.modules[name], name) for name in modules} - {""})

    def warnings(self, *project: str) -> list[str]:
        """Return what the user should know, also if the import has failed.

        Args:
            project: further directories in which the user may keep the application's files.
        """
        loaded = [*map(Path, self.directories())]
        homes = loaded or [*map(Path, directories_of(self._settings))]
        roots = {*homes, *(one.parent for one in homes if one.name == "src"), *map(Path, project)}
        found = [*_missed_files({*self._paths}, roots), *_hidden_modules(loaded)]
        if self._uses_cluster:
            found.append(_USES_CLUSTER)
        return [*map(printable, found)]


def _is_importing() -> bool:
    """Return False in another thread, for which a node's start does not wait."""
    import traceback

    return any(frame.f_code.co_name == "<module>" for frame, _ in traceback.walk_stack(None))


def _missed_files(paths: Collection[str], roots: Collection[Path]) -> Iterator[str]:
    tried = {*map(os.path.normpath, paths)}
    for path in sorted(paths):
        if os.path.lexists(path):
            continue
        for file in sorted({os.path.normpath(root / path.lstrip("/")) for root in roots}):
            if file not in tried and os.path.isfile(file):  # noqa: PTH113  # it never raises
                yield (
                    f"importing your classes looks for {path.lstrip('/')} in the working directory."
                    f" Nodes run in /, so they do not read {file}. Use an absolute path that"
                    " leads there, which you can build from __file__, and deploy. If it sets"
                    " environment variables, stop and start the cluster instead"
                )


def _hidden_modules(directories: Collection[Path]) -> Iterator[str]:
    for directory in directories:
        if directory.name in {"site-packages", "dist-packages"}:
            continue
        for entry in sorted([*directory.glob("[!_]*.py"), *directory.glob("*/")]):
            if (module := sys.modules.get(entry.name.removesuffix(".py"))) is None:
                continue
            own, used = entry / "__init__.py" if entry.is_dir() else entry, file_of(module)
            if os.access(own, os.R_OK) and (used is None or used.resolve() != own.resolve()):
                yield (
                    f"nodes import {entry.stem} from {used or 'Python itself'}, which hides {own}."
                    " If your classes mean that file, rename it or move it into a package"
                )


def _report(job: ImportJob) -> ImportReport:
    watch = ImportWatch(job.settings)
    with suppress(ZraftError, SystemExit):  # a node reports that, and a warning may explain it
        load_with_build(job.settings)
    return ImportReport(
        variables={**os.environb}, warnings=watch.warnings(os.fsdecode(job.project))
    )


if __name__ == "__main__":
    serve(ImportJob, _report)
