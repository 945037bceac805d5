"""Runs a job that imports the user's classes in a child process.

Only a new process sees what is installed now, and the user's code may crash or hang. The child runs
in `/`, as a node does. It gets its job as JSON in its argument, and writes its reply into a file.
"""

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from typing import Any

import msgspec

from zraft.cluster.connect.supervisors.variables import child_environment
from zraft.errors import ZraftError
from zraft.protocol.node import ControlFailure
from zraft.system.signals import end_with_parent

OUTPUT_TAIL_BYTES = 1000


class Job(msgspec.Struct, kw_only=True):
    """The base of a child's arguments. `Child` fills in these two."""

    parent: int = 0
    reply_fd: int = 0


class Child:
    """A running job. Close it when done."""

    def __init__(self, module: str, job: Job, environ: Mapping[str, str]) -> None:
        """Start a module that calls `serve`, with this process's Python. Raises OSError."""
        with ExitStack() as files:
            self._reply = files.enter_context(tempfile.TemporaryFile())
            self._output = files.enter_context(tempfile.TemporaryFile())
            job = msgspec.structs.replace(job, parent=os.getpid(), reply_fd=self._reply.fileno())
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-m", module, msgspec.json.encode(job).decode()],
                stdin=subprocess.DEVNULL,
                stdout=self._output,
                stderr=self._output,
                pass_fds=[job.reply_fd],
                cwd="/",
                env=child_environment(environ),
                start_new_session=True,
            )
            self._files = files.pop_all()

    def wait(self, timeout_ms: int | None) -> None:
        """Return when the child has ended, or the time is up."""
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(None if timeout_ms is None else timeout_ms / 1000)

    def reply(self, kind: Any) -> Any:
        """Return a `kind` or a `ControlFailure`; None if the child still runs, or has crashed."""
        if self.process.poll() != 0:
            return None
        self._reply.seek(0)
        data = self._reply.read()
        return msgspec.json.decode(data, type=kind | ControlFailure) if data else None

    def output_tail(self) -> str:
        """Return the end of what the child has printed."""
        size_bytes = self._output.seek(0, os.SEEK_END)
        self._output.seek(max(0, size_bytes - OUTPUT_TAIL_BYTES))
        return self._output.read().decode(errors="replace").strip()

    def close(self) -> None:
        """End the child if it still runs. This is idempotent."""
        if not self._reply.closed:
            with suppress(OSError):  # also what the import has started, such as a pool
                os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        self._files.close()


def serve[J: Job](kind: type[J], work: Callable[[J], object]) -> None:
    """In the child: do the job, write the reply, and exit."""
    job = msgspec.json.decode(sys.argv[1], type=kind)
    if not end_with_parent(job.parent):
        return
    try:
        reply = work(job)
    except ZraftError as error:
        reply = ControlFailure.of(error)
    with open(job.reply_fd, "wb") as file:
        file.write(msgspec.json.encode(reply))
    os._exit(0)  # A thread that an import has started must not keep this process alive.
