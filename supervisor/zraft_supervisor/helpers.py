"""Auxiliary processes of a host: the web server and the hostname resolver.

A helper is a child of the supervisor and exits with it; the next supervisor starts a new one. It
has no state to lose, so it is simply killed. After a crash it is restarted with a back-off of one
second to one minute, unless its exit code shows that a restart would not help. No node depends on a
helper.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

import zmq

from zraft import clock
from zraft.cluster.connect.supervisors.record import supervisor_dir
from zraft.cluster.connect.supervisors.variables import child_environment
from zraft.errors import EXIT_LOCKED, HOPELESS_EXITS
from zraft.events.spec import EventReporter
from zraft.protocol.supervisor import Up
from zraft.storage.files import PRIVATE_FILE
from zraft.system.processes import open_pidfd
from zraft.text import install_hint
from zraft.topology.paths import ClusterFile
from zraft_supervisor.children import signal_name
from zraft_supervisor.layout import ClusterDirs

FIRST_DELAY_MS = 1000
LAST_DELAY_MS = 60_000
FINAL_EXITS = HOPELESS_EXITS - {EXIT_LOCKED}  # a port that is in use may become free
STDERR_TAIL_BYTES = 1000


class Helper(NamedTuple):
    """The specification of a helper: its name, and a command to which `--parent` is added."""

    name: str
    words: tuple[str, ...]


def helpers_of(dirs: ClusterDirs, cluster: ClusterFile, names: Iterable[str] = ()) -> list[Helper]:
    """Return the helpers that a cluster needs. `names` are the hostnames to resolve."""
    python, where = (sys.executable, "-P", "-m"), ("--dir", str(dirs.directory))
    helpers = []
    if cluster.http_address:
        flags = ("--link", str(dirs.link), "--listen", cluster.http_address)
        helpers.append(Helper("web", (*python, "zraft.web", *where, *flags)))
    if names := sorted(names):
        helpers.append(Helper("naming", (*python, "zraft_supervisor.naming", *where, *names)))
    return helpers


def web_warning(up: Up) -> str:
    """Return why `up --http` cannot be honoured; empty if it can.

    Without an explicit `--http`, the same problem appears once in the supervisor's log.
    """
    if up.http in {None, "off"} or find_spec("uvicorn") is not None:
        return ""
    return f"this host does not serve HTTP: {install_hint('web')}, then restart the cluster"


@dataclass(slots=True)
class _HelperState:
    """The state of one helper: its process, or the time of its next start (None: never)."""

    start_ms: int | None
    delay_ms: int = FIRST_DELAY_MS
    started_ms: int = 0
    popen: subprocess.Popen[bytes] | None = None
    pidfd: int = -1


class Helpers:
    """Starts, restarts and stops the helper processes."""

    def __init__(self, directory: Path, poller: zmq.Poller, report: EventReporter) -> None:
        """`directory` is the cluster's directory."""
        self._directory = directory
        self._poller = poller
        self._report = report
        self._states: dict[Helper, _HelperState] = {}

    def next_deadline_ms(self) -> int | None:
        """Return when the next helper starts."""
        times = [state.start_ms for state in self._states.values() if state.start_ms is not None]
        return min(times, default=None)

    def is_running(self, helper: Helper) -> bool:
        """Return whether a helper has a process."""
        return helper in self._states and self._states[helper].popen is not None

    def run(self, wanted: Collection[Helper]) -> None:
        """Start and stop helpers to match `wanted`, and reap exited ones. Call it every turn."""
        now_ms = clock.now_ms()
        for helper in self._states.keys() - {*wanted}:
            self._stop(self._states.pop(helper))
        for helper in wanted:
            state = self._states.setdefault(helper, _HelperState(start_ms=now_ms))
            if state.popen is not None and state.popen.poll() is not None:
                self._on_exit(helper, state, state.popen, now_ms)
            if state.start_ms is not None and state.start_ms <= now_ms:
                self._start(helper, state, now_ms)

    def _err_path(self, helper: Helper) -> Path:
        return supervisor_dir(self._directory) / f"{helper.name}.err"

    def _start(self, helper: Helper, state: _HelperState, now_ms: int) -> None:
        state.start_ms, state.started_ms = None, now_ms
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        try:
            with open(os.open(self._err_path(helper), flags, PRIVATE_FILE), "wb") as err:
                popen = subprocess.Popen(
                    [*helper.words, "--parent", str(os.getpid())],
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=err,
                    cwd="/",
                    env=child_environment(os.environ),
                    start_new_session=True,
                )
        except OSError as error:  # a full disk, too many processes: as if it had crashed
            self._schedule_restart(helper, state, now_ms, None, str(error))
            return
        state.popen, state.pidfd = popen, open_pidfd(popen.pid)
        self._poller.register(state.pidfd, zmq.POLLIN)
        self._report("helper.started", name=helper.name, child_pid=popen.pid)

    def _on_exit(
        self, helper: Helper, state: _HelperState, popen: subprocess.Popen[bytes], now_ms: int
    ) -> None:
        self._unwatch(state)
        if now_ms - state.started_ms > LAST_DELAY_MS:
            state.delay_ms = FIRST_DELAY_MS
        try:
            stderr = (
                self._err_path(helper).read_bytes()[-STDERR_TAIL_BYTES:].decode(errors="replace")
            )
        except OSError:
            stderr = ""
        code = popen.returncode
        how = f"exit code {code}" if code >= 0 else signal_name(-code)
        self._schedule_restart(helper, state, now_ms, code, stderr.strip() or how)

    def _schedule_restart(
        self, helper: Helper, state: _HelperState, now_ms: int, exit_code: int | None, text: str
    ) -> None:
        delay_ms = None if exit_code in FINAL_EXITS else state.delay_ms
        state.start_ms = None if delay_ms is None else now_ms + delay_ms
        state.delay_ms = min(2 * state.delay_ms, LAST_DELAY_MS)
        self._report(
            "helper.ended", name=helper.name, exit_code=exit_code, delay_ms=delay_ms, text=text
        )

    def _stop(self, state: _HelperState) -> None:
        if state.popen is not None:
            state.popen.send_signal(signal.SIGKILL)
            state.popen.wait()
            self._unwatch(state)

    def _unwatch(self, state: _HelperState) -> None:
        self._poller.unregister(state.pidfd)
        os.close(state.pidfd)
        state.popen = None

    def close(self) -> None:
        """Stop all helpers."""
        self.run([])
