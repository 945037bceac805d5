"""`python -m zraft.node.worker FD NODE_PID`: runs the jobs that a node sends over a socket.

Only a node starts it. It ends when that socket closes, or with the node. It runs no query itself,
but forks for each. So a query sees what it would after a restart, and no cache of it can be stale.

Every node with a `Database` pays for its start, so it imports nothing of the node or of ZeroMQ.
"""

import gc

if __name__ == "__main__":
    gc.disable()  # the imports create no garbage worth collecting

import io
import os
import socket
import sys
from contextlib import suppress
from functools import cache, partial

from msgspec.msgpack import decode

from zraft._version import __version__
from zraft.config import Machine
from zraft.errors import ConfigError
from zraft.machine.build import Build
from zraft.machine.database.file_pins import Answer, Job
from zraft.machine.database.pinned_reader import PinnedReader
from zraft.machine.object_settings import load_with_build
from zraft.machine.objects.machine import ObjectMachine
from zraft.machine.sections import MACHINE
from zraft.node.worker.channel import Channel, Hello, Outcome, Setup
from zraft.node.worker.forks import Forks, can_fork
from zraft.node.worker.runs import run_job
from zraft.protocol.client import Code
from zraft.system.memory import volunteer_for_oom
from zraft.system.signals import end_with_parent, reset_inherited


def main() -> None:
    """Serve until the node has gone; EOFError then."""
    reset_inherited()
    descriptor, node_pid = map(int, sys.argv[1:])
    os.set_inheritable(descriptor, False)
    volunteer_for_oom()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    channel = Channel(socket.socket(fileno=descriptor), is_blocking=True)
    setup = decode(channel.receive() or b"", type=Setup)
    sys.path[:] = map(os.fsdecode, setup.search_path)
    gc.freeze()
    gc.enable()
    classes = _Classes(setup)
    if setup.imports_for_each_run:
        channel.send(Hello(__version__, {}))
    elif end_with_parent(node_pid):  # the import may hang
        channel.send(classes.greet())
    forks = Forks(channel)
    while message := channel.receive():
        if job := decode(message, type=Job | None):
            if not setup.imports_for_each_run:
                classes.reader(job.name)  # once, and not in each fork
            forks.run(partial(classes.run, job, node_pid))


class _Classes:
    """The user's classes, which are imported at their first use."""

    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        self._kinds: dict[str, type] = {}
        self.reader = cache(lambda name: PinnedReader(self._kinds[name]))

    def _import(self) -> Build:
        """Import what the node has imported; ConfigError."""
        paths, directory = self._setup.classes, self._setup.directory
        settings = (
            Machine(paths[MACHINE], directory)
            if MACHINE in paths
            else Machine(directory=directory, objects=" ".join(paths.values()))
        )
        machine, objects, build = load_with_build(settings)
        self._kinds = {kind.__name__: kind for kind in objects}
        if isinstance(machine, ObjectMachine):
            self._kinds[MACHINE] = machine.kind
        gc.freeze()  # or a collection in a fork would copy all these pages
        reset_inherited()  # a handler of the user's for SIGTERM would let a query outlive the node
        return build

    def greet(self) -> Hello:
        try:
            build = self._import()
        except ConfigError as error:
            return Hello(__version__, {}, f"{error.what}: {error.why}")
        return Hello(__version__, {**build.parts}, can_fork=can_fork())

    def run(self, job: Job, node_pid: int) -> Outcome:
        if not self._kinds:
            try:
                self._import()
            except ConfigError as error:  # another node may well be able to answer
                why = f"this node's worker cannot import the class: {error.why}"
                return Outcome(
                    Answer(Code.UNAVAILABLE, why.encode(errors="replace"), errors=(why,))
                )
        return run_job(self.reader(job.name), job, node_pid)


if __name__ == "__main__":
    with suppress(EOFError):
        main()
    os._exit(0)  # neither the threads of the user's code nor its exit handlers are the worker's
