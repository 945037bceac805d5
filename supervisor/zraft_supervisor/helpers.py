"""Processes beside the nodes: they serve this host, not the cluster.

A helper is a child of the supervisor and ends with it; the next supervisor starts a new one. It
holds nothing that could be lost, so it is simply killed. One that crashes starts again, after a
second at first and a minute at most, unless its exit code says that this would not help. No node
waits for a helper, or ends because of one.
"""

from __future__ import annotations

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
from zraft.cluster.supervisors.launch import child_environment
from zraft.cluster.supervisors.record import supervisor_dir
from zraft.errors import EXIT_LOCKED, HOPELESS_EXITS
from zraft.events.spec import Report
from zraft.inputs.text import install_hint
from zraft.protocol.supervisor import Up
from zraft.storage.files import PRIVATE_FILE
from zraft.system.procfs import open_pidfd
from zraft.topology.paths import ClusterFile
from zraft_supervisor.children import signal_name

FIRST_DELAY_MS = 1000
LAST_DELAY_MS = 60_000
FINAL_EXITS = HOPELESS_EXITS - {EXIT_LOCKED}  # a port that is in use may become free
SAID_BYTES = 1000


class Helper(NamedTuple):
    """What should run: a name, and a command to which `--parent` is added."""

    name: str
    words: tuple[str, ...]


def helpers_of(directory: Path, cluster: ClusterFile, names: Iterable[str] = ()) -> list[Helper]:
    """Return what should run beside the nodes of a cluster; `names`: of hosts, to look up."""
    python, where = (sys.executable, "-P", "-m"), ("--dir", str(directory))
    helpers = []
    if cluster.http_address:
        listen = ("--listen", cluster.http_address)
        helpers.append(Helper("web", (*python, "zraft.web", *where, *listen)))
    if names := sorted(names):
        helpers.append(Helper("naming", (*python, "zraft_supervisor.naming", *where, *names)))
    return helpers


def web_warning(up: Up) -> str:
    """Return why what `up --http` asks for will not be there; empty if it will.

    Who did not ask for it finds the same in the supervisor's log, once.
    """
    if up.http in {None, "off"} or find_spec("uvicorn") is not None:
        return ""
    return f"this host does not answer over HTTP: {install_hint('web')}, then restart the cluster"


@dataclass(slots=True)
class _Kept:
    """A helper that is wanted: its process, or when the next one starts (None: never)."""

    start_ms: int | None
    delay_ms: int = FIRST_DELAY_MS
    started_ms: int = 0
    popen: subprocess.Popen[bytes] | None = None
    pidfd: int = -1


class Helpers:
    """See the module."""

    def __init__(self, directory: Path, poller: zmq.Poller, report: Report) -> None:
        """Start nothing yet. `directory`: the cluster's."""
        self._directory = directory
        self._poller = poller
        self._report = report
        self._kept: dict[Helper, _Kept] = {}

    def next_deadline_ms(self) -> int | None:
        """Return when the next helper starts."""
        times = [kept.start_ms for kept in self._kept.values() if kept.start_ms is not None]
        return min(times, default=None)

    def run(self, wanted: Collection[Helper]) -> None:
        """Make what runs what is wanted. Call it in every turn: it also notices who has ended."""
        now_ms = clock.now_ms()
        for helper in self._kept.keys() - {*wanted}:
            self._end(self._kept.pop(helper))
        for helper in wanted:
            kept = self._kept.setdefault(helper, _Kept(start_ms=now_ms))
            if kept.popen is not None and kept.popen.poll() is not None:
                self._on_ended(helper, kept, kept.popen, now_ms)
            if kept.start_ms is not None and kept.start_ms <= now_ms:
                self._start(helper, kept, now_ms)

    def _err_path(self, helper: Helper) -> Path:
        return supervisor_dir(self._directory) / f"{helper.name}.err"

    def _start(self, helper: Helper, kept: _Kept, now_ms: int) -> None:
        kept.start_ms, kept.started_ms = None, now_ms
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
            self._put_off(helper, kept, now_ms, None, str(error))
            return
        kept.popen, kept.pidfd = popen, open_pidfd(popen.pid)
        self._poller.register(kept.pidfd, zmq.POLLIN)
        self._report("helper.started", name=helper.name, child_pid=popen.pid)

    def _on_ended(
        self, helper: Helper, kept: _Kept, popen: subprocess.Popen[bytes], now_ms: int
    ) -> None:
        self._forget_process(kept)
        if now_ms - kept.started_ms > LAST_DELAY_MS:
            kept.delay_ms = FIRST_DELAY_MS
        try:
            said = self._err_path(helper).read_bytes()[-SAID_BYTES:].decode(errors="replace")
        except OSError:
            said = ""
        code = popen.returncode
        how = f"exit code {code}" if code >= 0 else signal_name(-code)
        self._put_off(helper, kept, now_ms, code, said.strip() or how)

    def _put_off(
        self, helper: Helper, kept: _Kept, now_ms: int, exit_code: int | None, text: str
    ) -> None:
        delay_ms = None if exit_code in FINAL_EXITS else kept.delay_ms
        kept.start_ms = None if delay_ms is None else now_ms + delay_ms
        kept.delay_ms = min(2 * kept.delay_ms, LAST_DELAY_MS)
        self._report(
            "helper.ended", name=helper.name, exit_code=exit_code, delay_ms=delay_ms, text=text
        )

    def _end(self, kept: _Kept) -> None:
        if kept.popen is not None:
            kept.popen.send_signal(signal.SIGKILL)
            kept.popen.wait()
            self._forget_process(kept)

    def _forget_process(self, kept: _Kept) -> None:
        self._poller.unregister(kept.pidfd)
        os.close(kept.pidfd)
        kept.popen = None

    def close(self) -> None:
        """End all of them."""
        self.run([])
