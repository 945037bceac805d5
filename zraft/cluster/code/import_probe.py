"""Imports the user's classes in a child, in a node's working directory, and says what happened.

Unlike the check before a restart, it needs no cluster and refuses nothing. Its report has the
values of variables, which may be secrets, so that stays on this host.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from zraft.cluster.connect.supervisors.variables import child_environment, is_of_installation
from zraft.config import Machine
from zraft.errors import ZraftError
from zraft.system.import_guard import guard
from zraft.system.signals import end_with_parent

TIMEOUT_S = 30
_READ_AT_START = ("TZ", "LANG", "HOME", "TMPDIR", "SQLITE_TMPDIR")


class ImportReport(msgspec.Struct, frozen=True, kw_only=True):
    """What an import has done. It is empty if the child has crashed or hung."""

    variables: dict[bytes, bytes] = {}  # after the import, without those that it has read too early
    warnings: list[str] = []

    def has_set(self, name: str, value: str) -> bool:
        """Return whether the import has left a variable with this value."""
        return self.variables.get(os.fsencode(name)) == os.fsencode(value)


def probe_import(settings: Machine, environ: Mapping[str, str]) -> ImportReport:
    """Run the child with these variables, and wait for it."""
    failures = OSError, UnicodeError, subprocess.SubprocessError, msgspec.DecodeError
    with suppress(*failures), tempfile.TemporaryFile() as reply:
        arguments = msgspec.json.encode(settings).decode(), Path.cwd(), reply.fileno(), os.getpid()
        with subprocess.Popen(
            [sys.executable, "-P", "-m", __name__, *map(str, arguments)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            pass_fds=[reply.fileno()],
            cwd="/",
            env=environ,
            start_new_session=True,
        ) as child:
            try:
                child.wait(TIMEOUT_S)
            finally:
                with suppress(OSError):  # also what the import has started, such as a pool
                    os.killpg(child.pid, signal.SIGKILL)
        reply.seek(0)
        return msgspec.json.decode(reply.read(), type=ImportReport)
    return ImportReport()


def review_import(section: Mapping[str, object], environ: Mapping[str, str]) -> list[str]:
    """Take back the variables that this command's import has set, if nodes set them too.

    Call this with the settings' section `machine`, before a supervisor starts. Returns warnings of
    all that differs in a node's import.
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
    report = probe_import(settings, child_environment(given))
    kept = [name for name in names if not report.has_set(name, environ[name])]
    for name in {*names} - {*kept}:
        if name in given:
            os.environ[name] = given[name]
        else:
            os.environ.pop(name, None)
    if not kept:
        return report.warnings
    warning = (
        f"importing your classes sets {', '.join(kept)} here, but a trial in /, where nodes run,"
        " did not set the same before its first use. Nodes get these values only if this command"
        " starts their supervisor, and no deploy changes them. If they come from a file, load it"
        " first and by an absolute path; then stop and start the cluster"
    )
    return [*report.warnings, warning]


def _is_read_at_start(name: str) -> bool:
    """Return whether a node's own import would set a variable too late."""
    return name in _READ_AT_START or name.startswith("LC_") or is_of_installation(name)


def _run_child(encoded_settings: str, project: str, reply_fd: str, parent: str) -> None:
    from zraft.cluster.code.import_watch import ImportWatch  # only the child needs these
    from zraft.cluster.code.variable_watch import VariableWatch
    from zraft.machine.object_settings import load_with_build

    if not end_with_parent(int(parent)):
        return
    settings = msgspec.json.decode(encoded_settings, type=Machine)
    watch, variables = ImportWatch(settings), VariableWatch()
    with suppress(ZraftError, SystemExit):  # a node reports that, and a warning may explain it
        load_with_build(settings)
    report = ImportReport(variables=variables.set_in_time(), warnings=watch.warnings(project))
    with open(int(reply_fd), "wb") as file:
        file.write(msgspec.json.encode(report))
    os._exit(0)  # A thread that an import has started must not keep this process alive.


if __name__ == "__main__":
    _run_child(*sys.argv[1:])
