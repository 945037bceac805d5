"""Loads a cluster's classes as a node would, in a process of its own.

A supervisor runs this before a restart or a deploy, while the nodes still run the code that they
loaded earlier. It takes a new process to see what is installed now, and the user's code may crash
or hang.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import msgspec

from zraft.cluster.connect.supervisors.variables import child_environment
from zraft.config import Machine
from zraft.errors import ConfigError
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import CheckClasses, ClassesReply
from zraft.storage.private import disk_errors

PROGRAM = "zraft.cluster.lifecycle.class_check"
OUTPUT_TAIL_BYTES = 1000


class CheckJob(msgspec.Struct):
    """The arguments of the child process."""

    directory: bytes
    request: CheckClasses
    parent: int
    reply_fd: int
    settings: Machine | None = None


class ClassCheck:
    """A running check. Close it when done."""

    def __init__(
        self,
        directory: Path,
        request: CheckClasses,
        environ: Mapping[str, str],
        settings: Machine | None = None,
    ) -> None:
        """Start the child with this process's Python. Raises StorageError if the system refuses.

        `settings` name the classes, for a machine that has no node.
        """
        self._timeout_ms = request.timeout_ms
        with ExitStack() as files, disk_errors(directory):
            self._reply = files.enter_context(tempfile.TemporaryFile())
            self._output = files.enter_context(tempfile.TemporaryFile())
            job = CheckJob(
                os.fsencode(directory), request, os.getpid(), self._reply.fileno(), settings
            )
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-m", PROGRAM, msgspec.json.encode(job).decode()],
                stdin=subprocess.DEVNULL,
                stdout=self._output,
                stderr=self._output,
                pass_fds=[job.reply_fd],
                cwd="/",
                env=child_environment(environ),
                start_new_session=True,
            )
            self._files = files.pop_all()

    def result(self) -> ClassesReply | ControlFailure:
        """Return the child's answer. Call this once the child has ended, or its time is up."""
        code = self.process.poll()
        self._reply.seek(0)
        if code == 0 and (reply := self._reply.read()):
            found: ClassesReply | ControlFailure
            found = msgspec.json.decode(reply, type=ClassesReply | ControlFailure)
            return found
        if code is None:
            what = f"importing the classes takes more than {self._timeout_ms} ms"
        else:
            how = f"signal {-code}" if code < 0 else f"exit code {code}"
            what = f"importing the classes ends the process with {how}"
        size_bytes = self._output.seek(0, os.SEEK_END)
        self._output.seek(max(0, size_bytes - OUTPUT_TAIL_BYTES))
        why = self._output.read().decode(errors="replace").strip()
        advice = 'put what a module does when it runs below: if __name__ == "__main__":'
        return ControlFailure.of(ConfigError(what, why=why, try_=advice))

    def close(self) -> None:
        """End the child if it still runs. This is idempotent."""
        if not self._reply.closed:
            with suppress(OSError):  # also what the import has started, such as a pool
                os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        self._files.close()


def run_check(
    directory: Path,
    request: CheckClasses,
    environ: Mapping[str, str],
    settings: Machine | None = None,
) -> ClassesReply | ControlFailure:
    """Start a `ClassCheck`, and wait for its result."""
    with closing(ClassCheck(directory, request, environ, settings)) as check:
        with suppress(subprocess.TimeoutExpired):  # the result says so
            check.process.wait(request.timeout_ms / 1000)
        return check.result()
