"""Programs in the foreground and in the background."""

import contextlib
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import psutil

from zraft import clock

Command = Sequence[str | Path]
TIMEOUT_S = 90
POLL_MS = 100
LOG_TAIL = 3000  # characters


def output_of(command: Command, *, stdin: str = "", **options: Any) -> str:
    """Run a program that must succeed, and return its standard output."""
    done = attempt(command, stdin=stdin, **options)
    said = (done.stdout + done.stderr)[-LOG_TAIL:]
    assert done.returncode == 0, f"{Path(command[0]).name} exited with {done.returncode}: {said}"
    return done.stdout


def attempt(
    command: Command, *, stdin: str = "", timeout: float = TIMEOUT_S, **options: Any
) -> subprocess.CompletedProcess[str]:
    """Run a program that may fail."""
    return subprocess.run(
        command,
        input=stdin,
        capture_output=True,
        text=True,
        timeout=timeout,
        check=False,
        **options,
    )


def eventually[T](what: str, look: Callable[[], T], *, timeout_s: float = TIMEOUT_S) -> T:
    """Call `look` until it returns something true, and return that."""
    deadline_ms = clock.now_ms() + 1000 * timeout_s
    while not (seen := look()):
        assert clock.now_ms() < deadline_ms, f"not within {timeout_s} s: {what}"
        clock.pause(POLL_MS)
    return seen


class Background:
    """A running program that writes to a file."""

    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self.process = process
        self.log = log

    @property
    def is_running(self) -> bool:
        return self.process.poll() is None

    def output(self) -> str:
        """Return what it wrote so far."""
        return self.log.read_text(errors="replace")

    def wait_for[T](self, what: str, look: Callable[[], T], *, timeout_s: float = TIMEOUT_S) -> T:
        """Like `eventually`, but fail at once if the program has ended."""

        def checked() -> T:
            was_running = self.is_running
            seen = look()
            assert seen or was_running, f"ended before {what}: {self.output()[-LOG_TAIL:]}"
            return seen

        return eventually(f"{what} (see {self.log})", checked, timeout_s=timeout_s)

    def wait_for_text(self, text: str) -> None:
        """Wait until it has written `text`."""
        self.wait_for(f"it wrote {text!r}", lambda: text in self.output())

    def kill(self) -> None:
        """SIGKILL it and all its descendants, also those in sessions of their own."""
        if not self.is_running:
            return
        descendants = psutil.Process(self.process.pid).children(recursive=True)
        self.process.kill()
        for one in descendants:
            with contextlib.suppress(psutil.NoSuchProcess):
                one.kill()
        self.process.wait()
        eventually("its children have ended", lambda: all(map(has_ended, descendants)))


def has_ended(process: psutil.Process) -> bool:
    """Return whether a process is gone or a zombie."""
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@contextlib.contextmanager
def background(command: Command, log: Path, **options: Any) -> Iterator[Background]:
    """Run a program until the block ends. If this process is killed, the program gets SIGTERM."""
    options = {"stdin": subprocess.DEVNULL, **options}
    with log.open("ab") as file:
        process = subprocess.Popen(
            ["setpriv", "--pdeathsig", "TERM", *command],
            stdout=file,
            stderr=file,
            start_new_session=True,  # or Ctrl-C would end it before we have listed its children
            **options,
        )
    with process:
        program = Background(process, log)
        try:
            yield program
        finally:
            program.kill()
