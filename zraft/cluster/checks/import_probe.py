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

from zraft.config import Machine
from zraft.errors import ZraftError
from zraft.system.signals import end_with_parent

TIMEOUT_S = 30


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


def _run_child(encoded_settings: str, project: str, reply_fd: str, parent: str) -> None:
    from zraft.cluster.checks.import_watch import ImportWatch  # only the child needs these
    from zraft.cluster.checks.variable_watch import VariableWatch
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
