"""One process of a learner's program. It can neither block the judge nor fill its memory."""

import array
import fcntl
import os
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from zraft import clock
from zraft.advice import quoted
from zraft.errors import ControlError
from zraft.lab.judge.faults import Broken, fault
from zraft.system.interrupts import exit_on_signals, interrupt_later
from zraft.system.portable import HIDDEN_ERRORS
from zraft.system.procfs import waited_for_cpu_ms
from zraft.system.reaper import reaping
from zraft.text import printable

STATE_VARIABLE = "ZRAFT_STATE_DIR"
MAX_LINE_BYTES = 1 << 20
MAX_BACKLOG_LINES = 10_000
MAX_UNREAD_BYTES = 1 << 20  # beyond that, the network loses messages
MAX_STDERR_BYTES = 8 << 20  # and the last `TAIL_BYTES`
MAX_MEMORY_BYTES = 1 << 30
READ_BYTES = 1 << 16
FULL_BYTES = 1 << 13
TAIL_BYTES = 1 << 16
SHOWN_LINES = 12
SHOWN_CHARACTERS = 200


class Command(NamedTuple):
    """How to start a node."""

    words: Sequence[str]
    environ: Mapping[str, str]


@contextmanager
def supervised(words: Sequence[str], environ: Mapping[str, str]) -> Iterator[Command]:
    """Yield a command whose processes all end with the block, however this process ends."""
    with exit_on_signals(), reaping() as reaper:
        try:
            yield Command(words, {**environ, **reaper.variables})
        finally:
            with interrupt_later():
                _kill_marked(reaper.variables)


def _kill_marked(variables: Mapping[str, str]) -> None:
    """Kill what has left its node's process group. It still has these variables."""
    for process in psutil.process_iter():
        with suppress(psutil.Error, *HIDDEN_ERRORS):
            if variables.items() <= process.environ().items():
                process.kill()


def shown(line: bytes) -> str:
    """Return the start of a line of the program, as text that cannot control a terminal."""
    text = printable(line[: 4 * SHOWN_CHARACTERS].decode(errors="replace").expandtabs(4))
    return text if len(text) <= SHOWN_CHARACTERS else f"{text[:SHOWN_CHARACTERS]}…"


class Program:
    """A running node. Its folder for state and the file of its stderr are in `directory`."""

    def __init__(self, command: Command, node: str, directory: Path) -> None:
        self.node = node
        self.state = directory / node
        self.state.mkdir(exist_ok=True)
        self._process = process = _spawn(command, self.state)
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stderr is not None
        self._pipes = process.stdin, process.stdout, process.stderr
        self.stdin, self.stdout, self.stderr = (pipe.fileno() for pipe in self._pipes)
        for descriptor in (self.stdin, self.stdout, self.stderr):
            os.set_blocking(descriptor, False)
        self._log = (directory / f"{node}.stderr").open("ab")
        self._family = {psutil.Process(process.pid)}
        self._began_ms = clock.monotonic_ms()
        self._unsent = bytearray()
        self._written_bytes = 0
        self._unfinished = b""
        self._backlog_lines = 0  # since the pipe was last nearly empty
        self._tail = b""
        self._unlogged_bytes = 0
        self._pauses = False

    def write(self, line: bytes) -> None:
        """Give the node a message, now or when it has read the earlier ones."""
        if len(self._unsent) < MAX_UNREAD_BYTES:
            self._unsent += line + b"\n"
        self.flush()

    def flush(self) -> None:
        """Write as much as the pipe takes."""
        if self._unsent:
            with suppress(BlockingIOError, BrokenPipeError):  # `check_alive` tells why
                count = os.write(self.stdin, self._unsent)
                self._written_bytes += count
                del self._unsent[:count]

    def unread_input(self) -> range:
        """Return the offsets, in all of its stdin, of the bytes that wait in the node's pipe."""
        return range(self._written_bytes - _bytes_in(self.stdin), self._written_bytes)

    def pause_at_output(self) -> None:
        """From now on, let Linux stop the node within each write to stdout, until `resume`.

        A kill can then strike between a message and the node's next statement. Elsewhere the node
        has the time that the judge needs to read the message, which is enough to save a file.
        """
        if sys.platform == "linux":
            self._pauses = True
            with suppress(OSError):  # it has ended, or a sandbox lacks these calls
                fcntl.fcntl(self.stdout, fcntl.F_SETSIG, signal.SIGSTOP)
                fcntl.fcntl(self.stdout, fcntl.F_SETOWN, -self._process.pid)
                fcntl.fcntl(self.stdout, fcntl.F_SETFL, os.O_NONBLOCK | os.O_ASYNC)

    def resume(self) -> None:
        """Let a node that pauses at its output go on, if all of that has been read."""
        if self._pauses and not _bytes_in(self.stdout):
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGCONT)

    def read_lines(self) -> list[bytes] | None:
        """Return the next complete lines of stdout; None at its end."""
        data = os.read(self.stdout, READ_BYTES)
        if not data:
            return None
        *lines, self._unfinished = (self._unfinished + data).split(b"\n")
        if len(self._unfinished) > MAX_LINE_BYTES:
            output = [shown(self._unfinished)]
            raise Broken(fault("flood.line", node=self.node, output=output))
        self._backlog_lines = self._backlog_lines + len(lines) if len(data) >= FULL_BYTES else 0
        if self._backlog_lines > MAX_BACKLOG_LINES:
            count, output = MAX_BACKLOG_LINES, [*map(shown, lines[-1:])]
            raise Broken(fault("flood.burst", node=self.node, count=count, output=output))
        return lines

    def read_stderr(self) -> bool:
        """Copy the next piece of stderr to its file; return whether there was one."""
        try:
            data = os.read(self.stderr, READ_BYTES)
        except BlockingIOError:
            return False
        self._tail = (self._tail + data)[-TAIL_BYTES:]
        if self._log.tell() < MAX_STDERR_BYTES:
            self._log.write(data)
        else:
            self._unlogged_bytes += len(data)
        return bool(data)

    def last_words(self) -> list[str]:
        """Return the last lines of stderr, and what stdout has without a line break."""
        self.read_stderr()
        lines = [*self._tail.splitlines(), self._unfinished]
        return [shown(line) for line in lines if line.strip()][-SHOWN_LINES:]

    def check_alive(self, *, is_ready: bool, is_first_life: bool) -> None:
        """Raise `Broken` if the process has ended."""
        code = self._process.poll()
        if code is not None:
            if is_ready or is_first_life:
                way = "signal" if code < 0 else "exit" if is_ready else "start"
            else:
                way = "restart"
            how = code if code >= 0 else signal.strsignal(-code)
            raise Broken(fault(f"crash.{way}", node=self.node, how=how, output=self.last_words()))

    def find_children(self) -> None:
        """Note the processes that the node has started, as a shell script or `go run` does."""
        for pid in psutil.pids():
            with suppress(psutil.Error, OSError):  # it has ended
                if os.getpgid(pid) == self._process.pid:
                    self._family.add(psutil.Process(pid))

    def check_memory(self) -> None:
        """Raise `Broken` if the node's processes take too much."""
        used_bytes = 0
        for process in [*self._family]:
            try:
                used_bytes += process.memory_info().rss
            except psutil.Error:
                self._family.remove(process)
        if used_bytes > MAX_MEMORY_BYTES:
            raise Broken(fault("memory.limit", node=self.node, limit=MAX_MEMORY_BYTES >> 20))

    def starved_share(self) -> float:
        """Return the share of its life in which the node has waited for a processor."""
        waits_ms = [waited_for_cpu_ms(process.pid) for process in self._family]
        return max(waits_ms, default=0) / max(1, clock.monotonic_ms() - self._began_ms)

    def kill(self) -> None:
        """End the node and its children at once."""
        with suppress(ProcessLookupError, PermissionError):  # macOS refuses for a zombie
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.kill()  # in case it has left its group
        self._process.wait()
        self.read_stderr()
        if self._unlogged_bytes:
            self._log.write(b"\n[zraft: too much output; its end follows]\n")
            self._log.write(self._tail[-self._unlogged_bytes :])
        for file in (self._log, *self._pipes):
            file.close()


def _bytes_in(pipe: int) -> int:
    count = array.array("i", [0])
    with suppress(OSError):
        fcntl.ioctl(pipe, termios.FIONREAD, count)
    return count[0]


def _spawn(command: Command, state: Path) -> subprocess.Popen[bytes]:
    pipe, environ = subprocess.PIPE, {**command.environ, STATE_VARIABLE: str(state)}
    try:
        # A group of its own: Ctrl-C is for the judge, which then ends all of the group.
        return subprocess.Popen(
            command.words,
            bufsize=0,
            stdin=pipe,
            stdout=pipe,
            stderr=pipe,
            env=environ,
            process_group=0,
        )
    except OSError as error:
        name = command.words[0]
        if name.endswith(".py"):
            advice = f"zraft lab judge -- python3 {quoted(name)}"
        elif "/" not in name and Path(name).is_file():
            advice = f"zraft lab judge -- {quoted(f'./{name}')}"
        else:
            advice = "give the command that starts one node, as you would type it in a shell"
        raise ControlError(
            f"{quoted(name)} cannot be started", why=str(error.strerror), try_=advice
        ) from None
