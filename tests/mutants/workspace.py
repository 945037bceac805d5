"""A temporary copy of the checkout, and the runs of pytest in it."""

import hashlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from tests.mutants.mutations import Mutant
from tests.mutants.probes import Coverage, with_probes
from zraft.errors import ConfigError
from zraft.system.reaper import reaping

ROOT = Path(__file__).parents[2]
PLAN, COVERAGE, RUNNING, OUTPUT = ".plan", ".coverage", ".running", ".output"
SLOWDOWN, SPARE_S = 5, 2  # a test may take this many times its CPU time, and this much more
BLOCKED_S = 600  # by the clock, for a test that waits for ever

_NOT_COPIED = shutil.ignore_patterns(".*", "__pycache__", "node_modules", "build", "dist", "runs")
_FAILED = {1, 2, 4}  # pytest's exit codes: in a test, a test's file, or a conftest.py


class Verdict(NamedTuple):
    """What became of a mutant."""

    killer: str  # the test that failed, or "" if the mutant survived
    tests: int  # how many were planned


class Workspace:
    """Runs tests on a changed source. Between two runs, its files are those of the checkout."""

    def __init__(self, directory: Path, variables: dict[str, str]) -> None:
        self.root = directory / "copy"
        paths = self.root, self.root / "supervisor", ROOT  # the copy hides an installed zraft
        self._environment = os.environ | variables
        self._environment |= {"PYTHONPATH": os.pathsep.join(map(str, paths))}
        self._environment |= {"TMPDIR": str(directory), "PYTHONDONTWRITEBYTECODE": ""}
        self._environment |= {"CI": "true", "PYTHONHASHSEED": "0"}  # the same examples each time

    def digest(self) -> str:
        """Return a hash of the code and the golden files."""
        files = sorted(path for kind in ("*.py", "*.txt") for path in self.root.rglob(kind))
        return hashlib.sha256(b"".join(path.read_bytes() for path in files)).hexdigest()

    def measure(self, sources: dict[str, bytes], tests: list[str]) -> Coverage:
        """Run all tests once, with probes in `sources`. ConfigError: they do not pass."""
        with self._changed({path: with_probes(path, text) for path, text in sources.items()}):
            if self._pytest(tests):
                raise self._error("the tests do not pass without a mutant")
        return Coverage(*json.loads((self.root / COVERAGE).read_text()))

    def try_mutant(self, mutant: Mutant, costs_s: dict[str, float]) -> Verdict:
        """Run these tests in their order, until one fails or takes too long."""
        if not costs_s:
            return Verdict("", 0)
        limits_s = {test: SLOWDOWN * cost_s + SPARE_S for test, cost_s in costs_s.items()}
        files = {mutant.path: mutant.mutated(), PLAN: json.dumps(limits_s).encode()}
        with self._changed(files | {RUNNING: b"an import"}):
            code = self._pytest(sorted({test.partition("::")[0] for test in costs_s}))
            last = (self.root / RUNNING).read_text()
        if code == -signal.SIGPROF:
            return Verdict(f"the time limit, in {last}", len(costs_s))
        if code and code not in _FAILED:
            raise self._error(f"pytest ended with {code} on the mutant {mutant.name}")
        return Verdict(last if code else "", len(costs_s))

    @contextmanager
    def _changed(self, files: dict[str, bytes]) -> Iterator[None]:
        paths = {self.root / name: text for name, text in files.items()}
        before = {path: path.read_bytes() if path.exists() else None for path in paths}
        _write(paths)
        try:
            yield
        finally:
            _write(before)

    def _pytest(self, tests: list[str]) -> int:
        command = [sys.executable, "-m", "pytest", "-p", "tests.mutants.plugin", "-qx", "--tb=line"]
        command += ["--assert=plain"]  # explaining a failure can take longer than the test may
        command += [f"--timeout={BLOCKED_S}", "-m", "not thorough and not cluster", *tests]
        with (self.root / OUTPUT).open("wb") as output:
            process = subprocess.Popen(
                command,
                cwd=self.root,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=0,
            )
        try:
            return process.wait()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def _error(self, what: str) -> ConfigError:
        lines = (self.root / OUTPUT).read_text(errors="replace").strip().splitlines()
        return ConfigError(what, why="\n       ".join(lines[-6:]), try_="run them with pytest")


def _write(files: dict[Path, bytes | None]) -> None:
    for path, text in files.items():
        if text is None:
            path.unlink()
        else:
            path.write_bytes(text)
        # Python would trust the old bytecode of a file of the same size and second.
        for compiled in path.parent.glob(f"__pycache__/{path.stem}.*"):
            compiled.unlink()


@contextmanager
def copy_of(root: Path) -> Iterator[Workspace]:
    """Yield a copy of a checkout. It is removed afterwards, and its processes are ended."""
    with tempfile.TemporaryDirectory(prefix="mutants-") as directory, reaping() as reaper:
        workspace = Workspace(Path(directory), reaper.variables)
        shutil.copytree(root, workspace.root, ignore=_NOT_COPIED)
        yield workspace
