"""Several load generators, each in a process of its own, because one client fills one core."""

import contextlib
import subprocess
import sys
from collections.abc import Iterator, Mapping
from itertools import zip_longest

import msgspec
from msgspec.structs import replace

from zraft.cluster.connect.supervisors.variables import child_environment
from zraft.errors import SupervisorError
from zraft.testing.bench import generator
from zraft.testing.bench.generator import READY, Load, Tally, total


class Generators:
    """Processes that wait for loads; see `start_generators`."""

    def __init__(self, processes: list[subprocess.Popen[bytes]]) -> None:
        self._processes = processes
        self.pids = [process.pid for process in processes]

    def run(self, load: Load) -> Iterator[Tally]:
        """Run a load in every process, and yield their common tally for each interval.

        They share the rate, and each begins with other keys.

        Raises:
            SupervisorError: one of them ended.
        """
        count = len(self._processes)
        for number, process in enumerate(self._processes):
            first = load.first + number * load.keys // count
            share = replace(load, rate=load.rate / count, first=first)
            assert process.stdin is not None
            with contextlib.suppress(BrokenPipeError):  # reading its output reports the exit
                process.stdin.write(msgspec.json.encode(share) + b"\n")
                process.stdin.flush()
        yield from map(total, zip_longest(*map(_tallies, self._processes), fillvalue=Tally()))


@contextlib.contextmanager
def start_generators(cluster: str, count: int, environ: Mapping[str, str]) -> Iterator[Generators]:
    """Start clients of a cluster. They end with the block, or within an interval of a kill -9."""
    with contextlib.ExitStack() as stack:
        processes = []
        for _ in range(count):
            process = subprocess.Popen(
                [sys.executable, "-P", generator.__file__, cluster],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                env=child_environment(environ),
                start_new_session=True,  # Ctrl-C is for the parent, which ends them
            )
            stack.callback(process.communicate)
            stack.callback(process.kill)
            processes.append(process)
        for process in processes:
            total(_tallies(process))  # waits for `READY`
        yield Generators(processes)


def _tallies(process: subprocess.Popen[bytes]) -> Iterator[Tally]:
    """Yield what a generator reports, until it is ready for the next load."""
    assert process.stdout is not None
    while (line := process.stdout.readline()).endswith(b"\n"):
        if line.decode().strip() == READY:
            return
        yield msgspec.json.decode(line, type=Tally)
    raise SupervisorError("a load generator ended", why=f"its exit code is {process.wait()}")
