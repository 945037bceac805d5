"""Helper processes of a benchmark, controlled by lines on their standard input and output.

A helper exits when its standard input is closed, so it never outlives its parent. It runs in a
session of its own: Ctrl-C reaches only the parent, which then cleans up in order.
"""

import contextlib
import os
import select
import subprocess
import sys
from collections.abc import Mapping, Sequence
from types import TracebackType

from zraft import clock
from zraft.errors import SupervisorError

START_MS = 15_000
END_MS = 3_000
_CHUNK_BYTES = 65_536


class Helper:
    """A running `python -m <module> <words…>`; use it as a context manager."""

    def __init__(
        self,
        module: str,
        words: Sequence[str] = (),
        environ: Mapping[str, str] | None = None,
        *,
        end_ms: int = END_MS,
        prefix: Sequence[str] = (),
    ) -> None:
        """Start it; it prints "ready" once it is. `end_ms` is the timeout for its exit.

        `module` may be a file's path. `prefix` is a command that runs it.
        """
        self._end_ms = end_ms
        self._module = module
        self._buffer = b""
        program = [module] if module.endswith(".py") else ["-m", module]
        self._process = subprocess.Popen(
            [*prefix, sys.executable, "-P", *program, *words],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
            env=environ,
        )

    @property
    def pid(self) -> int:
        """The process."""
        return self._process.pid

    def __enter__(self) -> Helper:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.end()

    def wait_ready(self) -> None:
        """Wait until it reports that it is ready."""
        line = self.read_line(START_MS)
        assert line == "ready", (self._module, line)

    def ask(self, line: str, *, timeout_ms: int = 5_000) -> str:
        """Write a line and return the answer."""
        self.tell(line)
        return self.read_line(timeout_ms)

    def tell(self, line: str) -> None:
        """Write a line."""
        assert self._process.stdin is not None
        self._process.stdin.write(line.encode() + b"\n")
        self._process.stdin.flush()

    def read_line(self, timeout_ms: int) -> str:
        """Return its next line.

        Raises:
            SupervisorError: it printed nothing in time, or exited.
        """
        assert self._process.stdout is not None
        out = self._process.stdout.fileno()
        poll = select.poll()
        poll.register(out, select.POLLIN)
        deadline_ms = clock.now_ms() + timeout_ms
        while b"\n" not in self._buffer:
            if not poll.poll(max(0, deadline_ms - clock.now_ms())):
                raise SupervisorError(f"{self._module} said nothing for {timeout_ms} ms")
            data = os.read(out, _CHUNK_BYTES)
            if not data:
                raise SupervisorError(f"{self._module} ended", why=f"code {self._process.wait()}")
            self._buffer += data
        line, _, self._buffer = self._buffer.partition(b"\n")
        return line.decode()

    def end(self) -> None:
        """Close its input and wait for its exit; kill it after the timeout."""
        with contextlib.suppress(OSError):
            if self._process.stdin is not None:
                self._process.stdin.close()
        try:
            self._process.wait(self._end_ms / 1000)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        if self._process.stdout is not None:
            self._process.stdout.close()


def say_ready() -> None:
    """In a helper: report that everything is bound and opened."""
    say("ready")


def say(line: str) -> None:
    """In a helper: write a line."""
    sys.stdout.write(line + "\n")
    sys.stdout.flush()
