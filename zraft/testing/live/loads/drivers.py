"""Starts, monitors and stops the load processes of a check run."""

import contextlib
import os
import select
import subprocess
import sys
from collections.abc import Mapping, Sequence

import msgspec

from zraft import clock
from zraft.errors import SupervisorError
from zraft.testing.live.loads.load import Counts, LoadSpec

START_MS = 20_000
STOP_MS = 20_000

_counts = msgspec.json.Decoder(Counts)


class Driver:
    """One load process. Reading its standard output never blocks."""

    def __init__(self, module: str, spec: LoadSpec, environ: Mapping[str, str]) -> None:
        """Start the process."""
        self.counts = Counts()
        self._buffer = b""
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", module, msgspec.json.encode(spec).decode()],
            env=dict(environ),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,  # Ctrl-C goes to the run, which stops this gracefully
        )
        assert self._process.stdout is not None
        self.descriptor = self._process.stdout.fileno()
        os.set_blocking(self.descriptor, False)

    def read(self) -> bool:
        """Read the process's latest counts; return False once it has closed its output."""
        while True:
            try:
                data = os.read(self.descriptor, 65536)
            except BlockingIOError:
                return True
            if not data:
                return False
            *lines, self._buffer = (self._buffer + data).split(b"\n")
            if lines:
                self.counts = _counts.decode(lines[-1])

    def ask_to_stop(self) -> None:
        """Close the process's stdin, so that it starts no new operations."""
        assert self._process.stdin is not None
        self._process.stdin.close()

    def finish(self, timeout_ms: int) -> None:
        """Wait for the process to exit; SupervisorError on a timeout or a failure."""
        try:
            code = self._process.wait(timeout_ms / 1000)
        except subprocess.TimeoutExpired:
            raise SupervisorError(f"a load process did not end in {timeout_ms} ms") from None
        if code != 0:
            raise SupervisorError(
                f"a load process ended with exit code {code}", why="its traceback is above"
            )

    def close(self) -> None:
        """Kill the process and close its pipes."""
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None and not pipe.closed:
                pipe.close()


class Drivers:
    """All load processes of a run."""

    def __init__(self, module: str, specs: Sequence[LoadSpec], environ: Mapping[str, str]) -> None:
        """Start one for each spec; `module` is their program."""
        self._all: list[Driver] = []
        self._poll = select.poll()
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self.close)
            for spec in specs:
                driver = Driver(module, spec, environ)
                self._all.append(driver)
                self._poll.register(driver.descriptor, select.POLLIN)
            on_failure.pop_all()

    def wait_for_traffic(self) -> None:
        """Return when every process had a success; SupervisorError if that takes too long."""
        end_ms = clock.now_ms() + START_MS
        while not all(driver.counts.ok for driver in self._all):
            if clock.now_ms() >= end_ms:
                raise SupervisorError(
                    f"no operation succeeded in {START_MS // 1000} s", why="before any fault"
                )
            self.watch(100)

    def watch(self, duration_ms: int) -> None:
        """Collect counts for `duration_ms`; SupervisorError if a process exits meanwhile."""
        end_ms = clock.now_ms() + duration_ms
        by_descriptor = {driver.descriptor: driver for driver in self._all}
        while (left_ms := end_ms - clock.now_ms()) > 0:
            for descriptor, _ in self._poll.poll(left_ms):
                driver = by_descriptor[descriptor]
                if not driver.read():
                    driver.finish(START_MS)
                    raise SupervisorError("a load process ended too early")

    @property
    def counts(self) -> Counts:
        """Return how many operations ended so far, in all processes."""
        return Counts(
            ok=sum(driver.counts.ok for driver in self._all),
            fail=sum(driver.counts.fail for driver in self._all),
            unknown=sum(driver.counts.unknown for driver in self._all),
        )

    def stop(self) -> None:
        """Stop the load and wait for all operations to finish, which completes the history."""
        for driver in self._all:
            driver.ask_to_stop()
        for driver in self._all:
            driver.finish(STOP_MS)
            driver.read()

    def close(self) -> None:
        """Kill all processes."""
        for driver in self._all:
            driver.close()
