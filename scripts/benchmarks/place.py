"""Temporary directories and clusters for a benchmark.

Data must be on a disk, because syncs on a memory file system cost nothing. Sockets are in another
directory, because their paths must be short. Both are removed on exit; SIGTERM and SIGHUP raise an
exception, like Ctrl-C. A kill -9 leaves files behind, but no process of a cluster that
`open_cluster` started, unless it was restarted since (as `compare up` does).
"""

import contextlib
import os
import platform
import shutil
import signal
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Literal, NamedTuple

import msgspec
import psutil

from zraft import __version__
from zraft.cluster.control import Cluster, Settings, UpSpec
from zraft.cluster.lifecycle.up import Foreground
from zraft.errors import ConfigError, NotRunning
from zraft.system.interrupts import TERMINATING_SIGNALS, exit_on_signals

BUILD = Path(__file__).parents[2] / "build"  # of this checkout
MEMORY = frozenset({"tmpfs", "ramfs"})
NAME = "bench"


class Host(msgspec.Struct, frozen=True, kw_only=True):
    """The software and hardware that a result depends on."""

    zraft: str
    python: str
    kernel: str
    cpus: int
    directory: str
    file_system: str


class Place(NamedTuple):
    """The directories of one measurement."""

    sockets: Path
    data: Path
    file_system: str

    def environ(self) -> dict[str, str]:
        """Return the environment of clusters that live here."""
        kept = {key: value for key, value in os.environ.items() if not key.startswith("ZRAFT_")}
        kept["XDG_CACHE_HOME"] = str(self.data / "cache")
        return {**kept, "ZRAFT_HOME": str(self.data / "h"), "XDG_RUNTIME_DIR": str(self.sockets)}

    def make(self, name: str) -> Path:
        """Return a new, empty directory for data."""
        return Path(tempfile.mkdtemp(prefix=name, dir=self.data))


def describe_host(place: Place) -> Host:
    """Return the description of the host that is printed with every result."""
    return Host(
        zraft=__version__,
        python=platform.python_version(),
        kernel=platform.release(),
        cpus=len(os.sched_getaffinity(0)),
        directory=str(place.data.parent),
        file_system=place.file_system,
    )


def file_system(path: Path) -> str:
    """Return the type of the file system that `path` is on."""
    where = os.path.realpath(path)
    found = [
        part
        for part in psutil.disk_partitions(all=True)
        if where == part.mountpoint or where.startswith(part.mountpoint.rstrip("/") + "/")
    ]
    return max(found, key=lambda part: len(part.mountpoint)).fstype if found else "unknown"


def find_disk(wanted: str | None, environ: Mapping[str, str]) -> Path:
    """Return a directory on a disk: the wanted one, else $TMPDIR, else `build/` of the checkout.

    Raises:
        ConfigError: the wanted one, or all of them, are in memory; nothing was made there.
    """
    if wanted is not None:
        candidates = [Path(wanted)]
    else:
        candidates = [Path(environ["TMPDIR"])] if environ.get("TMPDIR") else []
        candidates.append(BUILD)
    for path in candidates:
        if file_system(path) not in MEMORY:
            path.mkdir(parents=True, exist_ok=True)
            return path.resolve()
    raise ConfigError(
        f"{candidates[-1]} is not on a disk",
        why=f"it is on {file_system(candidates[-1])}, where nothing is durable",
        try_="--dir DIR, on a disk",
    )


@contextlib.contextmanager
def open_place(wanted: str | None) -> Iterator[Place]:
    """Make the directories, and remove them afterwards."""
    disk = find_disk(wanted, os.environ)
    with exit_on_signals():
        sockets = Path(tempfile.mkdtemp(prefix="zb", dir="/tmp"))
        try:
            data = Path(tempfile.mkdtemp(prefix="zraft-bench-", dir=disk))
            try:
                (data / "h").mkdir(mode=0o700)
                yield Place(sockets, data, file_system(data))
            finally:
                shutil.rmtree(data, ignore_errors=True)
        finally:
            shutil.rmtree(sockets, ignore_errors=True)


@contextlib.contextmanager
def open_cluster(
    place: Place,
    nodes: int,
    *,
    settings: Settings | None = None,
    http: str | None = None,
    transport: Literal["ipc", "tcp"] | None = None,
    **more: Any,
) -> Iterator[Cluster]:
    """Bring a new cluster up, with a leader; afterwards it is stopped and its data deleted.

    Its processes end with this one, even if that is killed. `http`: where its page is served.
    `more` are further fields of `UpSpec`.
    """
    environ = place.environ()
    supervisor: Foreground | None = None
    try:
        spec = UpSpec(
            name=NAME,
            nodes=nodes,
            settings=settings,
            foreground=True,
            http=http,
            transport=transport,
            **more,
        )
        supervisor = _bring_up(spec, environ)
        yield Cluster.open(NAME, environ)
    finally:
        with contextlib.suppress(NotRunning):
            Cluster.open(NAME, environ).down(purge=True)
        if supervisor is not None:
            supervisor.wait()


def _bring_up(spec: UpSpec, environ: Mapping[str, str]) -> Foreground | None:
    """Start a cluster that ends with this process; leave the signal handlers unchanged."""
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, *TERMINATING_SIGNALS)}
    try:
        return Cluster.up(spec, environ).foreground
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def cpu_seconds(pids: list[int]) -> float:
    """Return the processor time that processes have used so far; those that ended count as 0."""
    total = 0.0
    for pid in pids:
        with contextlib.suppress(psutil.NoSuchProcess):
            times = psutil.Process(pid).cpu_times()
            total += times.user + times.system
    return total
