"""The child process of `zraft lock` and `zraft elect`, started as a shell would start it.

It inherits zraft's descriptors, environment, ignored signals and signal mask. When the lock is
lost, the processes that it started have to end with it, so zraft must be able to find them:

- Without a controlling terminal, the command gets a process group of its own.
- With one, it stays in the group that the shell made for the job. A terminal serves one group at a
  time, so in any other group it would compete with the rest of a pipeline, and with the script that
  called it. Its processes are then zraft's descendants in that group.
"""

import errno
import os
import shutil
import signal
import subprocess
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import IO, NamedTuple

from zraft.errors import ControlError
from zraft.system import commands
from zraft.system.processes import parents_and_groups
from zraft.text import printable

EXIT_NOT_RUN = 126  # the shells' exit code for a command that cannot be executed
SHELL = "/bin/sh"


def find_program(name: str) -> str:
    """Return the file that a command's first word names.

    Raises:
        ControlError: there is none, or it cannot be executed.
    """
    if (path := shutil.which(name)) is not None:
        return path
    if shutil.which(name, os.F_OK) is not None or ("/" in name and Path(name).is_dir()):
        raise _cannot_run(name, "it is not an executable file")
    raise ControlError(
        f'there is no command "{printable(name)}"',
        why="there is no such file" if "/" in name else "it is not in $PATH",
        try_="for a shell command line, run a shell:  -- sh -c 'make && make install'",
    )


def _cannot_run(name: str, why: str) -> ControlError:
    return ControlError(f'the command "{printable(name)}" cannot be run', why=why)


def _not_started(name: str, why: str) -> ControlError:
    """Return the error for a command that passed `find_program` before the wait for the lock."""
    error = _cannot_run(name, why)
    error.exit_code = EXIT_NOT_RUN  # type: ignore[misc]
    return error


class Child:
    """A running command, and the processes that it started."""

    def __init__(
        self,
        program: Sequence[str],
        variables: Mapping[bytes, bytes],
        mask: Collection[int],
        output: IO[bytes] | None = None,
    ) -> None:
        """Start it, with more environment variables, and with these signals blocked.

        With `output`, it writes to that file, and has no standard input.

        Raises:
            ControlError: it could not be started (exit code 126).
        """
        self.shares_group = _has_terminal()
        """Whether it is in zraft's process group, and so gets the terminal's signals itself."""
        self.is_suspended = False
        self._earlier: set[int] = set()
        if self.shares_group:
            commands.adopt_orphans()
            self._earlier = set(_descendants(set()))  # such as the tee of `> >(tee log)`
        ignores_children = signal.getsignal(signal.SIGCHLD) is signal.SIG_IGN
        self._ignored_before = [signal.SIGCHLD] if ignores_children else []
        start = partial(
            subprocess.Popen,
            env={**_original_environment(), **variables},
            stdin=None if output is None else subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            close_fds=False,  # zraft's own are closed by exec
            process_group=None if self.shares_group else 0,
            preexec_fn=partial(_prepare, os.getpid(), set(mask), self._ignored_before),
        )
        try:
            path = find_program(program[0])
        except ControlError as error:  # it was removed during the wait
            raise _not_started(program[0], error.why) from None
        commands.expect_children()
        try:
            try:
                self._process = start(program, executable=path)
            except OSError as error:
                if error.errno != errno.ENOEXEC:
                    raise
                self._process = start([SHELL, path, *program[1:]])  # a script without #!
        except OSError as error:
            why = "its interpreter is missing" if error.errno == errno.ENOENT else error.strerror
            raise _not_started(program[0], why or str(error)) from None
        self._guard = ExitStack()
        try:
            self._guard.enter_context(commands.guarding(self.pid, _death_signal(mask)))
        except OSError:
            self.close()
            raise

    @property
    def pid(self) -> int:
        """The id of the command's own process."""
        return self._process.pid

    def poll(self) -> int | None:
        """Return the exit code, or minus the signal that ended it; None while it exists."""
        while self._process.returncode is None:
            pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED | os.WCONTINUED)
            if pid == 0:
                break
            if pid == self._process.pid:  # the others are adopted orphans
                self.is_suspended = os.WIFSTOPPED(status)
                if os.WIFEXITED(status) or os.WIFSIGNALED(status):
                    self._process.returncode = os.waitstatus_to_exitcode(status)
        return self._process.returncode

    def close(self) -> None:
        """Kill it unless it has ended, and leave this process as it was."""
        if self._process.returncode is None:
            self.kill()
            self._process.wait()
        self._guard.close()
        for number in self._ignored_before:
            signal.signal(number, signal.SIG_IGN)

    def processes(self) -> set[int]:
        """Return the command's process, and those of its descendants that stayed in its group."""
        own = self._process.pid
        groups = {own, os.getpgrp()} if self.shares_group else {own}
        if self.shares_group:
            found = _descendants(self._earlier)
        else:
            found = {pid: group for pid, _, group in parents_and_groups()}
        running = {own} if self._process.returncode is None else set()
        return running | {pid for pid, group in found.items() if group in groups}

    def send(self, number: int) -> None:
        """Send a signal to the command alone."""
        if self._process.returncode is None:
            _send(self._process.pid, number)

    def send_all(self, number: int) -> None:
        """Send a signal to all its processes."""
        for pid in self.processes() if self.shares_group else [-self._process.pid]:
            _send(pid, number)

    def kill(self) -> None:
        """Kill all its processes, also those that they start meanwhile."""
        if not self.shares_group:
            self.send_all(signal.SIGKILL)
        killed: set[int] = set()
        while left := self.processes() - killed:
            for pid in left:
                _send(pid, signal.SIGKILL)
            killed |= left


def _prepare(parent: int, mask: set[int], also_ignored: list[signal.Signals]) -> None:
    """Between fork and exec: restore the signals, and request a signal when zraft dies.

    If zraft is killed with SIGKILL, it cannot stop the command any more, and the lock goes to
    another client. So the kernel signals the command, though not the processes that it started.
    """
    for number in signal.valid_signals():
        if callable(signal.getsignal(number)):
            signal.signal(number, signal.SIG_DFL)
    for number in also_ignored:
        signal.signal(number, signal.SIG_IGN)
    commands.request_death_signal(_death_signal(mask))
    if os.getppid() != parent:  # the kernel does not report a parent that died before
        os._exit(EXIT_NOT_RUN)
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _death_signal(mask: Collection[int]) -> int:
    """Return the signal that ends the command if zraft dies."""
    ignores_sigterm = signal.SIGTERM in mask or signal.getsignal(signal.SIGTERM) is signal.SIG_IGN
    return signal.SIGKILL if ignores_sigterm else signal.SIGTERM


def _original_environment() -> dict[bytes, bytes]:
    """Return the environment without the LC_CTYPE that Python adds in the C locale (PEP 538)."""
    environment = dict(os.environb)
    with suppress(OSError):
        entries = Path("/proc/self/environ").read_bytes().split(b"\0")
        environment.pop(b"LC_CTYPE", None)
        for name, _, value in (entry.partition(b"=") for entry in entries):
            if name == b"LC_CTYPE":
                environment[name] = value
    return environment


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


def _send(target: int, number: int) -> None:
    with suppress(ProcessLookupError, PermissionError):  # it has ended, or runs as another user
        os.kill(target, number)


def _descendants(without: set[int]) -> dict[int, int]:
    """Return the group of each descendant of this process, except some and their descendants."""
    children: dict[int, dict[int, int]] = defaultdict(dict)
    for pid, parent, group in parents_and_groups():
        if pid not in without:
            children[parent][pid] = group
    found: dict[int, int] = {}
    parents = [os.getpid()]
    while parents:
        generation = children.pop(parents.pop(), {})
        found |= generation
        parents += generation
    return found


class ExitStatus(NamedTuple):
    """The exit status of a command. As in a shell, `code` is 128 + n for signal n."""

    code: int
    by_ctrl_c: bool = False

    def repeat(self) -> int:
        """End zraft in the same way, once it has released the lock."""
        if self.by_ctrl_c and os.getsid(0) != os.getpid():
            # A shell leaves its loop or script only if Ctrl-C has killed its child, not at 130.
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            signal.raise_signal(signal.SIGINT)
        return self.code
