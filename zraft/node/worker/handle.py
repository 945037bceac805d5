"""A node's handle on its worker process. It implements `WorkerPort`, and never waits for an answer.

The worker starts with the node, so that both import the same code. It is no fork: the node has
libzmq's threads and SQLite's connections, and the user's modules may have threads too.

A worker that has ended is replaced only if none of the node's imported files has changed since.
Otherwise the new one would run code that is installed but not deployed. A worker is used only once
it has reported the node's own build. Without a worker, long queries run in the node.

If the import starts threads, the worker is started again, and then imports the classes for each
run. Such a worker is also used only for as long as those files have not changed.

The worker is *retired*, until the node's next start, if the user's code does what works only in one
process: it changes a variable of its modules, or uses the signal that interrupts a query.
"""

import os
import socket
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial

import zmq
from msgspec import MsgspecError
from msgspec.msgpack import decode
from msgspec.structs import replace

from zraft import clock
from zraft._version import __version__
from zraft.config import BUILT_IN_MACHINE, Machine
from zraft.events.spec import EventReporter
from zraft.machine.apply import DEFECT
from zraft.machine.build import Build, imported_files
from zraft.machine.database.file_pins import Answer, Attempt, Job
from zraft.machine.interruptions import interrupter
from zraft.machine.object_settings import split_names
from zraft.machine.sections import MACHINE
from zraft.node.worker.channel import Channel, Hello, Outcome, Setup
from zraft.node.worker.trial import Trial
from zraft.node.worker.variables import ModuleVariables
from zraft.protocol.client import Code
from zraft.system import search_path
from zraft.transport.poller import Poller

RETRY_MS = 10_000  # after a worker could not be started
MIN_BACKOFF_MS, MAX_BACKOFF_MS = 1000, 60_000  # for a worker that keeps ending
STABLE_MS = 60_000  # a worker that has run this long is replaced at once
START_MS = 30_000  # then queries no longer wait for it: its import may wait for the node's own lock


@dataclass(slots=True)
class _Child:
    process: subprocess.Popen[bytes]
    channel: Channel
    started_ms: int
    has_greeted: bool = False
    job: Job | None = None
    is_cancelled: bool = False


class WorkerHandle:
    """Starts a worker, and keeps one running for as long as that is safe."""

    def __init__(
        self,
        classes: Mapping[str, str],
        build: Build,
        poller: Poller,
        report: EventReporter,
        start_directory: str | None = None,
        directory: str = "",
    ) -> None:
        """Start the worker. `classes` and `directory` are for `Setup`; `build` is the node's.

        The worker imports them in `start_directory`, as the node did: they may leave it.
        """
        self._trial = Trial(partial(self._retire, "your code uses SIGALRM"), self._find_change)
        self.attempt: Attempt = self._trial.run
        self.problem = ""
        """Why there is no worker, as it was last reported; empty if there is one."""
        # The worker adds the classes' directories itself, with the check of their files' owners.
        entries = [os.fsencode(entry) for entry in sys.path if entry not in search_path.added]
        self._setup = Setup(entries, {**classes}, directory=directory)
        self._build = build
        self._poller = poller
        self._report = report
        self._start_directory = start_directory
        self._child: _Child | None = None
        self._retry_ms = 0
        self._backoff_ms = 0  # after the next end
        self._is_retired = False
        self._spawn()
        self._variables = ModuleVariables(self._setup.modules)
        interrupter.load_sources(self._setup.modules)
        self._stamps = {file: _stamp(file) for file in imported_files()}

    @property
    def is_missing(self) -> bool:
        """Whether there is no worker, not even one that is about to be ready."""
        child = self._child
        if child is None:
            return True
        return not child.has_greeted and clock.now_ms() >= child.started_ms + START_MS

    @property
    def is_idle(self) -> bool:
        """Whether `begin` may be called."""
        return self._child is not None and self._child.has_greeted and self._child.job is None

    def check_variables(self) -> None:
        """Retire the worker if the node's copy of the user's variables has changed."""
        self._find_change()
        if self.is_idle:
            self._check_code()

    def begin(self, job: Job) -> None:
        """Send a job."""
        child = self._child
        assert child is not None, "ask `is_idle` first"
        child.job = job
        child.channel.send(job)
        self._watch(child.channel)

    def cancel(self) -> None:
        """End the job's process, and drop its answer."""
        if (child := self._child) is not None and child.job is not None:
            child.is_cancelled = True
            child.channel.send(None)
            self._watch(child.channel)

    def receive(self) -> Answer | None:
        """Look after the worker; return the answer to the job once it has come."""
        child = self._child
        if child is None:
            if not self._is_retired and clock.now_ms() >= self._retry_ms:
                self._replace()
            return None
        if self.is_idle and child.channel.socket not in self._poller.ready:
            return None  # an idle worker sends nothing, and its end wakes the poller
        if child.channel.unsent:
            child.channel.flush()
            self._watch(child.channel)
        try:
            message = child.channel.receive()
        except EOFError:
            return self._on_end(child)
        if message is not None and child.job is not None:
            return self._on_outcome(child, child.job, decode(message, type=Outcome))
        if message is not None:
            self._greet(child, message)
        elif child.job is not None and child.process.poll() is not None:  # a fork has the socket
            return self._on_end(child)
        elif self.is_missing:
            self._do_without(f"it has not imported the classes within {START_MS // 1000} s")
        return None

    def close(self) -> None:
        """End the worker. It has nothing to save."""
        child, self._child = self._child, None
        if child is not None:
            child.process.kill()
            child.process.wait()
            self._poller.close(child.channel.socket)

    # Jobs

    def _watch(self, channel: Channel) -> None:
        events = zmq.POLLOUT if channel.unsent else zmq.POLLIN
        self._poller.register(channel.socket, events)

    def _on_outcome(self, child: _Child, job: Job, outcome: Outcome) -> Answer | None:
        is_cancelled = child.is_cancelled
        child.job = None
        child.is_cancelled = False
        has_deployed_code = self._check_code()
        if self._is_retired:
            self.close()
        if is_cancelled:
            return None
        if not has_deployed_code:
            return Answer(Code.UNAVAILABLE, b"other code was installed while this query ran")
        if outcome.answer is None:
            return self._report_end(outcome.pid, outcome.exit_code)
        self._trial.record_run(job.call, outcome.elapsed_ns)
        return outcome.answer

    def _check_code(self) -> bool:
        """End a worker whose runs would import other code than the node's; then return False."""
        if self._setup.imports_for_each_run and (problem := self._changed_file()):
            self.close()
            self._do_without(problem)
            return False
        return True

    # The life of a worker

    def _spawn(self) -> None:
        try:
            ours, theirs = socket.socketpair()
            with ours, theirs:
                arguments = str(theirs.fileno()), str(os.getpid())
                channel = Channel(ours.dup(), is_blocking=False)
                process = subprocess.Popen(
                    [sys.executable, "-P", "-m", "zraft.node.worker", *arguments],
                    stdin=subprocess.DEVNULL,
                    cwd=self._start_directory,
                    pass_fds=[theirs.fileno()],
                )
        except OSError as error:
            self._do_without(f"it cannot be started: {error}")
            return
        self._child = _Child(process, channel, clock.now_ms())
        channel.send(self._setup)
        self._watch(channel)

    def _greet(self, child: _Child, message: bytes) -> None:
        if problem := self._problem_with(message):
            self.close()
            self._do_without(problem)
            return
        if not decode(message, type=Hello).can_fork:
            self.close()
            self._setup = replace(self._setup, imports_for_each_run=True)
            self._replace()
            return
        child.has_greeted = True
        self.problem = ""
        self._report("worker.started", child_pid=child.process.pid)

    def _problem_with(self, message: bytes) -> str:
        """Return why the worker that sent this `Hello` must not be used, or ""."""
        try:
            hello = decode(message, type=Hello)
        except MsgspecError:
            return "another version of zraft is installed"
        if hello.version != __version__:
            return f"zraft {hello.version} is installed"
        # A build omits the libraries that were imported before the user's classes, and those differ
        # between the two processes. Equal source has the same imports, so the rest decides.
        shared = hello.build.keys() & self._build.parts.keys()
        theirs = Build({name: hello.build[name] for name in sorted(shared)})
        ours = Build({name: self._build.parts[name] for name in sorted(shared)})
        return hello.error or theirs.changes_since(ours)

    def _on_end(self, child: _Child) -> Answer | None:
        self.close()
        code = child.process.returncode
        if not child.has_greeted:
            self._do_without(f"it ended with {_ending(code)} while it started")
            return None
        answer = self._report_end(child.process.pid, code)
        if not self._is_retired:
            self._replace_with_backoff(child)
        return None if child.job is None or child.is_cancelled else answer

    def _replace_with_backoff(self, ended: _Child) -> None:
        wait_ms = self._backoff_ms if clock.now_ms() < ended.started_ms + STABLE_MS else 0
        self._backoff_ms = min(max(2 * wait_ms, MIN_BACKOFF_MS), MAX_BACKOFF_MS)
        if wait_ms:
            ending = _ending(ended.process.returncode)
            problem = f"it keeps ending ({ending}); the next starts after {wait_ms // 1000} s"
            self._do_without(problem, wait_ms)
        else:
            self._replace()

    def _report_end(self, pid: int, code: int) -> Answer:
        """Return a refusal. No client repeats one, so a query that kills its process fails once."""
        self._report("worker.ended", child_pid=pid, reason=_ending(code))
        why = f"{DEFECT} lost the process that ran this query, which ended with {_ending(code)}"
        return Answer(Code.INVALID, why.encode())

    def _replace(self) -> None:
        if problem := self._changed_file():
            self._do_without(problem)
        else:
            self._spawn()

    def _changed_file(self) -> str:
        changed = next((file for file, old in self._stamps.items() if _stamp(file) != old), None)
        return "" if changed is None else f"{changed} has changed since the node started"

    def _find_change(self) -> bool:
        if variable := self._variables.find_change():
            self._retire(f"your code changes {variable}, which a worker would not share")
        return bool(variable)

    def _retire(self, problem: str) -> None:
        """End the worker once it has answered its job, and start no other."""
        if self._is_retired:
            return
        self._is_retired = True
        self._do_without(problem)
        if self._child is not None and self._child.job is None:
            self.close()

    def _do_without(self, problem: str, wait_ms: int = RETRY_MS) -> None:
        self._retry_ms = clock.now_ms() + wait_ms
        if problem != self.problem:
            self.problem = problem
            self._report("worker.missing", reason=problem)


def classes_of(settings: Machine) -> dict[str, str]:
    """Return a node's classes for `Setup`. All count, because one import may affect another."""
    if settings.name != BUILT_IN_MACHINE:
        return {MACHINE: settings.name}
    return {path.rpartition(":")[2]: path for path in split_names(settings.objects)}


def _ending(code: int) -> str:
    return f"signal {-code}" if code < 0 else f"exit code {code}"


def _stamp(file: os.PathLike[str]) -> tuple[int, int, int] | None:
    try:
        found = os.stat(file)
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns
