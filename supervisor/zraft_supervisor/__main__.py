"""`python -m zraft_supervisor --dir STATE/<cluster>`: start the supervisor of one cluster.

`zraft.cluster.connect.supervisors.launch` starts it and waits for one JSON line on `--ready-fd`:
{pid, endpoint} when it is ready, {busy: pid} when another supervisor holds the lock, {error} when
it cannot start. Once it holds the lock, it writes stdout and stderr to `supervisor/err`. With
`--stay`, the original stderr gets the host's main events.
"""

import gc

from zraft.protocol.node import ControlFailure
from zraft.topology.paths import advisor_for

if __name__ == "__main__":
    gc.disable()  # the imports create no garbage worth collecting

import argparse
import contextlib
import os
import sys
import traceback
from collections.abc import Callable, Sequence
from pathlib import Path
lazy import socket

import msgspec

from zraft import clock
from zraft._version import __version__
from zraft.cluster.checks.refusals import check_platform
from zraft.cluster.connect.supervisors.launch import START_TIMEOUT_MS, retire_supervisor
from zraft.cluster.connect.supervisors.leftovers import check_vacant
from zraft.cluster.connect.supervisors.record import supervisor_dir
from zraft.cluster.provision import container
from zraft.errors import (
    EXIT_LOCKED,
    EXIT_SOFTWARE,
    StorageError,
    SupervisorError,
    ZraftError,
    say_last_words,
)
from zraft.events.preload import preload_structlog
from zraft.storage.files import PRIVATE_FILE
from zraft.storage.private import disk_errors
from zraft.system.locks import LOCK_FILE, lock_holder
from zraft.system.processes import open_pidfd
from zraft.system.signals import reset_inherited
from zraft_supervisor.children import DEFAULT_PROGRAM, ERR_ROTATE_BYTES, NodeProgram
from zraft_supervisor.layout import ClusterDirs, make_cluster_dirs, remove_data
from zraft_supervisor.lock import take_lock
from zraft_supervisor.supervisor import Supervisor, no_step
lazy from zraft.cluster.logs.service import ServiceLog


def parse_arguments(argv: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line; exit with 2 on a usage error."""
    parser = argparse.ArgumentParser(prog="zraft_supervisor", description=__doc__)
    parser.add_argument("--dir", type=Path, required=True, help="STATE/<cluster>")
    parser.add_argument("--data", type=Path, help="data directory of a new cluster")
    parser.add_argument("--ephemeral", action="store_true", help="use a temporary data directory")
    parser.add_argument("--foreground", action="store_true", help="nodes exit with this process")
    parser.add_argument("--stay", action="store_true", help="start all nodes; never exit when idle")
    parser.add_argument("--quiet", action="store_true", help="with --stay: report only errors")
    parser.add_argument("--host", default="", help="this host's current address")
    parser.add_argument("--http", help="HTTP listen address: HOST:PORT or off")
    parser.add_argument("--parent", type=int, help="exit when this parent process exits")
    parser.add_argument("--ready-fd", type=int, help="file descriptor for the readiness line")
    return parser.parse_args(argv)


def main(
    argv: Sequence[str] | None = None,
    *,
    program: NodeProgram = DEFAULT_PROGRAM,
    version: str = __version__,
    on_step: Callable[[str], None] = no_step,
) -> int:
    """Run a supervisor and return its exit code. Keyword arguments go to `Supervisor`."""
    arguments = parse_arguments(argv)
    if container.is_pid_1():
        container.exit_on_stop_signals()
    else:
        reset_inherited()
    ready_fd: int | None = arguments.ready_fd
    log = _service_log(arguments) if arguments.stay else None
    takes_text = log is None  # whether stderr does; that of a service takes only JSON
    try:
        check_platform()
        parent_fd = None
        if arguments.parent is not None and (parent_fd := open_parent(arguments.parent)) is None:
            return EXIT_LOCKED
        check_vacant(arguments.dir, arguments.data)
        if arguments.stay:
            become_main_process()
        dirs, lock_fd = lock_cluster_dirs(arguments)
        if lock_fd is None:
            holder = lock_holder(supervisor_dir(dirs.directory) / LOCK_FILE)
            if log is not None:
                what = f"another supervisor (pid {holder}) runs this cluster"
                log.fail(SupervisorError(what, exit_code=EXIT_LOCKED))
            _write_ready_line(ready_fd, {"busy": holder or 0})
            return EXIT_LOCKED
        _redirect_output(dirs)
        takes_text = True
        try:
            supervisor = Supervisor(
                dirs,
                lock_fd,
                os.environ,
                foreground=arguments.foreground,
                parent_fd=parent_fd,
                stay=arguments.stay,
                host=arguments.host,
                http=arguments.http,
                log=log,
                program=program,
                version=version,
                on_step=on_step,
            )
        except ZraftError:
            if not arguments.stay:
                with contextlib.suppress(StorageError):  # the first error is the one to report
                    remove_data(dirs, None)  # keeps a cluster that exists
            raise
        _write_ready_line(ready_fd, {"pid": os.getpid(), "endpoint": supervisor.endpoint})
        ready_fd = None
        return supervisor.run()
    except ZraftError as error:
        error.render_advice(advisor_for(arguments.dir))
        if takes_text:
            say_last_words(f"{error}\n")
        if log is not None:
            log.fail(error)
        _write_ready_line(ready_fd, {"error": msgspec.to_builtins(ControlFailure.of(error))})
        return error.exit_code
    except Exception as error:  # noqa: BLE001  # the top of the loop: a bug ends the process
        trace = traceback.format_exc()
        if takes_text:
            say_last_words(trace)
        if log is not None:
            log.fail(SupervisorError(f"bug: {error!r}", why=trace, exit_code=EXIT_SOFTWARE))
        _write_ready_line(
            ready_fd, {"error": {"code": "error", "message": f"bug: {error!r}", "exit_code": 70}}
        )
        return EXIT_SOFTWARE
    finally:
        if log is not None:
            log.close()


def _service_log(arguments: argparse.Namespace) -> ServiceLog:
    return ServiceLog(arguments.dir, quiet=arguments.quiet)


def become_main_process() -> None:
    """Tell systemd to follow this process, and not the supervisor that it replaces (sd_notify)."""
    address = os.environ.pop("NOTIFY_SOCKET", "")  # a library in a node must not speak for us
    if address:
        # Without it, systemd starts a supervisor of its own, which replaces this one in turn.
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as one:
            target = f"\0{address[1:]}" if address.startswith("@") else address
            one.sendto(b"MAINPID=%d" % os.getpid(), target)


def open_parent(pid: int) -> int | None:
    """Return a pidfd that becomes readable when the parent exits; None if it already has.

    Nodes use the kernel's parent-death signal instead. That signal also fires when only the
    spawning thread exits, and the program that starts a supervisor may have several threads.
    """
    with contextlib.suppress(ProcessLookupError):
        fd = open_pidfd(pid)
        if os.getppid() == pid:  # otherwise the pid was reused
            return fd
        os.close(fd)
    return None


def lock_cluster_dirs(arguments: argparse.Namespace) -> tuple[ClusterDirs, int | None]:
    """Create the cluster's directories if needed; return them and the lock's descriptor.

    The descriptor is None when another supervisor holds the lock. If the cluster is deleted
    concurrently (`down --purge`), the directories are created again.

    With `--stay`, the other supervisor must retire: a command may have just started it.
    """
    deadline_ms = clock.now_ms() + START_TIMEOUT_MS
    while True:
        dirs = make_cluster_dirs(arguments.dir, data=arguments.data, ephemeral=arguments.ephemeral)
        try:
            lock_fd = take_lock(supervisor_dir(dirs.directory) / LOCK_FILE)
        except FileNotFoundError:
            continue
        if lock_fd is not None or not arguments.stay or clock.now_ms() >= deadline_ms:
            return dirs, lock_fd
        retire_supervisor(arguments.dir, deadline_ms)


def _redirect_output(dirs: ClusterDirs) -> None:
    """Redirect stdout and stderr to `supervisor/err`."""
    path = supervisor_dir(dirs.directory) / "err"
    with disk_errors(path):
        with contextlib.suppress(FileNotFoundError):
            if path.stat().st_size > ERR_ROTATE_BYTES:
                path.replace(path.with_name("err.1"))
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
        fd = os.open(path, flags, PRIVATE_FILE)
    for stream in filter(None, (sys.stdout, sys.stderr)):  # None: it was closed at the start
        stream.flush()
    os.dup2(fd, 1)
    os.dup2(fd, 2)
    os.close(fd)


def _write_ready_line(ready_fd: int | None, line: dict[str, object]) -> None:
    if ready_fd is None:
        return
    with contextlib.suppress(BrokenPipeError):  # the launcher has exited
        os.write(ready_fd, msgspec.json.encode(line) + b"\n")
    os.close(ready_fd)


if __name__ == "__main__":
    preload_structlog()
    gc.freeze()  # imports live forever: exclude them from all collections, including the last
    gc.enable()
    sys.exit(main())
