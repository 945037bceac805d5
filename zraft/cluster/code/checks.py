"""Two ways to load the user's classes on this host as a node would, each in a `Child`.

A `ClassCheck` precedes a restart or a deploy, and may refuse it. `review_import` precedes a start.
It needs no cluster. Both refuse new code whose import works only in a shell. Code that a cluster
or a backup already has must still start, so that only gets warnings.
"""

import os
from collections.abc import Mapping
from contextlib import closing, suppress
from pathlib import Path

import msgspec

from zraft.cluster.code.child import Child, Job
from zraft.cluster.connect.supervisors.variables import is_of_installation
from zraft.config import Machine
from zraft.errors import ConfigError
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import CheckClasses, ClassesReply
from zraft.storage.private import disk_errors
from zraft.system.import_guard import guard

CHECK_PROGRAM = "zraft.cluster.lifecycle.class_check"
IMPORT_PROGRAM = "zraft.cluster.code.import_watch"
IMPORT_TIMEOUT_MS = 30_000
_READ_AT_START = ("TZ", "LANG", "HOME", "TMPDIR", "SQLITE_TMPDIR")


class CheckJob(Job, kw_only=True):
    """The arguments of a check. A running supervisor of the last release sends these too."""

    directory: bytes
    request: CheckClasses
    settings: Machine | None = None  # name the classes, for a machine that has no node


class ClassCheck(Child):
    """A running check. Close it when done."""

    def __init__(
        self,
        directory: Path,
        request: CheckClasses,
        environ: Mapping[str, str],
        settings: Machine | None = None,
    ) -> None:
        """Raises StorageError if the system refuses to start the child."""
        self._timeout_ms = request.timeout_ms
        job = CheckJob(directory=os.fsencode(directory), request=request, settings=settings)
        with disk_errors(directory):
            super().__init__(CHECK_PROGRAM, job, environ)

    def result(self) -> ClassesReply | ControlFailure:
        """Return the child's answer. Call this once the child has ended, or its time is up."""
        found: ClassesReply | ControlFailure | None = self.reply(ClassesReply)
        if found is not None:
            return found
        if (code := self.process.returncode) is None:
            what = f"importing the classes takes more than {self._timeout_ms} ms"
        else:
            how = f"signal {-code}" if code < 0 else f"exit code {code}"
            what = f"importing the classes ends the process with {how}"
        advice = 'put what a module does when it runs below: if __name__ == "__main__":'
        return ControlFailure.of(ConfigError(what, why=self.output_tail(), try_=advice))


def run_check(
    directory: Path,
    request: CheckClasses,
    environ: Mapping[str, str],
    settings: Machine | None = None,
) -> ClassesReply | ControlFailure:
    """Start a `ClassCheck`, and wait for its result."""
    with closing(ClassCheck(directory, request, environ, settings)) as check:
        check.wait(request.timeout_ms)
        return check.result()


class ImportJob(Job, kw_only=True):
    """The arguments of a trial import."""

    settings: Machine
    project: bytes  # the command's working directory


class ImportReport(msgspec.Struct, tag=True, kw_only=True):
    """What an import has done. Its variables may be secrets, so it stays on this host."""

    variables: dict[bytes, bytes] = {}
    faults: list[str] = []  # see `ImportWatch.faults`

    def has_set(self, name: str, value: str) -> bool:
        """Return whether the import has left a variable with this value."""
        return self.variables.get(os.fsencode(name)) == os.fsencode(value)


def probe_import(settings: Machine, environ: Mapping[str, str]) -> ImportReport:
    """Import the classes with these variables. The report is empty if that crashes or hangs."""
    with suppress(OSError, UnicodeError, msgspec.DecodeError):
        job = ImportJob(settings=settings, project=os.fsencode(Path.cwd()))
        with closing(Child(IMPORT_PROGRAM, job, environ)) as child:
            child.wait(IMPORT_TIMEOUT_MS)
            if isinstance(report := child.reply(ImportReport), ImportReport):
                return report
    return ImportReport()


def refuse_import_faults(faults: list[str]) -> None:
    """Raise ConfigError if new code has any."""
    if faults:
        raise ConfigError("your classes would work differently on a node", why="\n".join(faults))


def review_import(
    section: Mapping[str, object], environ: Mapping[str, str], *, is_new: bool = False
) -> list[str]:
    """Take back the variables that this command's import has set, if nodes set them too.

    Passed on to a supervisor, variables from `load_dotenv()` would hide every later edit of `.env`.

    Call this with the settings' section `machine`, before a supervisor starts. Returns warnings of
    all that differs in a node's import, or raises ConfigError for that if the code `is_new`.
    """
    try:
        settings = msgspec.convert(section, Machine)
    except msgspec.ValidationError:  # the supervisor refuses these, and says why
        return []
    if settings == Machine():
        return []
    earlier = guard.earlier_values
    names = sorted(name for name in earlier if name in environ and not _is_read_at_start(name))
    original = {**environ} | {name: earlier[name] for name in names}
    given = {name: value for name, value in original.items() if value is not None}
    report = probe_import(settings, given)
    if is_new:
        refuse_import_faults(report.faults)
    kept = [name for name in names if not report.has_set(name, environ[name])]
    for name in {*names} - {*kept}:
        if name in given:
            os.environ[name] = given[name]
        else:
            os.environ.pop(name, None)
    if not kept:
        return report.faults
    warning = (
        f"importing your classes sets {', '.join(kept)} here, but a trial in /, where nodes run,"
        " did not set the same. Nodes get these values only if this command starts their"
        " supervisor, and no deploy changes them. If they come from a file, load it by an"
        " absolute path; then stop and start the cluster"
    )
    return [*report.faults, warning]


def _is_read_at_start(name: str) -> bool:
    """Return whether a node's own import would set a variable too late."""
    return name in _READ_AT_START or name.startswith("LC_") or is_of_installation(name)
