"""Let coverage.py count the lines of a user's code that run on the nodes of `zraft.start`.

Its own support for subprocesses saves at exit, but tests kill their nodes. So a node saves before
it replies, into a temporary directory, and the program adds that to its own data when it stops the
cluster. The nodes measure exactly the files that the program measures, except those of zraft.
"""

import json
import os
import re
import sys
import warnings
from collections.abc import Mapping
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any
lazy import tempfile

lazy from zraft.system.filesystem import replacing

_VARIABLE = "_ZRAFT_COVERAGE"  # names the temporary directory
_OPTIONS_FILE = "options.json"
_PACKAGE = Path(__file__).resolve().parents[1]
_SAVE_EVERY_MS = 250  # for code that runs without a reply, such as that of a snapshot


class ProgramCoverage:
    """The side of the program, which collects what its nodes have measured."""

    def __init__(self, coverage: Any) -> None:
        self._coverage = coverage
        self._has_branches = bool(coverage.get_option("run:branch"))
        # The program's data may have relative paths.
        names = {os.path.realpath(name): name for name in _data_of(coverage).measured_files()}
        self._names = {path: names[path] for path in names if _PACKAGE not in Path(path).parents}
        self._directory = tempfile.TemporaryDirectory(prefix="zraft-coverage-")
        self.variables = {_VARIABLE: self._directory.name}
        """What the environment of the nodes needs."""
        patterns = [re.sub(r"[][*]", "?", path) for path in self._names]
        options = {"branch": self._has_branches, "include": patterns}
        Path(self._directory.name, _OPTIONS_FILE).write_text(json.dumps(options))

    @classmethod
    def begin(cls) -> ProgramCoverage | None:
        """Return None unless coverage.py measures this program."""
        module: Any = sys.modules.get("coverage")  # a user's own module may have this name
        current = module.Coverage.current() if hasattr(module, "CoverageData") else None
        return None if current is None else cls(current)

    def collect(self) -> None:
        """Add the data of all nodes to the program's. Call this once, when they have ended."""
        own = _data_of(self._coverage)
        with self._directory as directory:
            for file in Path(directory).glob("*.data"):
                data = type(own)(no_disk=True)
                data.loads(file.read_bytes())
                paths = data.measured_files() & self._names.keys()
                if self._has_branches:
                    own.add_arcs({self._names[path]: data.arcs(path) for path in paths})
                else:
                    own.add_lines({self._names[path]: data.lines(path) for path in paths})
                data.erase()


def _data_of(coverage: Any) -> Any:
    """Return the program's data, without the warnings that are meant for the end of its run."""
    with warnings.catch_warnings(action="ignore"):
        return coverage.get_data()


class NodeCoverage:
    """The side of a node, which measures until it ends."""

    def __init__(self, directory: Path) -> None:
        options = json.loads((directory / _OPTIONS_FILE).read_text())
        kind = import_module("coverage").Coverage
        self._coverage = kind(data_file=None, config_file=False, **options)
        self._coverage.set_option("run:disable_warnings", ["no-data-collected", "already-imported"])
        self._coverage.start()
        self._file = directory / f"{os.getpid()}.data"
        self._saved = b""
        self._due_ms = 0

    @classmethod
    def begin(cls, environ: Mapping[str, str]) -> NodeCoverage | None:
        """Start to measure, if the program that owns this node is measured."""
        return cls(Path(environ[_VARIABLE])) if _VARIABLE in environ else None

    def save(self) -> None:
        """Replace this node's file in one step, because the node may be killed at any moment."""
        data = self._coverage.get_data().dumps()
        if data != self._saved:
            with suppress(OSError):  # the next call tries again
                with replacing(self._file, sync="nothing") as write:
                    write(data)
                self._saved = data

    def save_if_due(self, now_ms: int) -> None:
        """Save a few times a second."""
        if now_ms >= self._due_ms:
            self._due_ms = now_ms + _SAVE_EVERY_MS
            self.save()
