"""Finding a cluster's local supervisor, and starting one when an operation needs it.

The process that holds `supervisor/lock` is the supervisor. If two start concurrently, the loser
exits and its caller uses the winner. A supervisor that holds the lock and does not answer is left
alone; the operation reports its pid and fails with exit code 75. An older supervisor is asked to
retire: it exits without touching its nodes, and the new one adopts them.
"""

import contextlib
import os
import select
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, NamedTuple, NoReturn

import msgspec

from zraft import clock
from zraft._version import LAST_RELEASE, __version__
from zraft.advice import suggest
from zraft.cluster.connect.supervisors.record import find_supervisor
from zraft.cluster.connect.supervisors.variables import child_environment, variables_to_keep
from zraft.errors import EXIT_LOCKED, SupervisorError
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import SUPERVISOR_CONTROL_VERSION, Hello, HelloReply, Retire
from zraft.system.processes import open_pidfd
from zraft.transport.control import ControlSockets, RunningSupervisor, SupervisorGone, error_of

PROGRAM = "zraft_supervisor"
START_TIMEOUT_MS = 10_000
FIRST_START_TIMEOUT_MS = 7 * 86_400_000  # in effect none: a node that hangs has its own timeout
TAKE_OVER_TIMEOUT_MS = 60_000  # the old supervisor has to retire first
HELLO_TIMEOUT_MS = 1_000
_POLL_MS = 20
_started: list[subprocess.Popen[bytes]] = []  # supervisors to reap when they have ended


class LaunchOptions(NamedTuple):
    """The options for starting a supervisor if none is running."""

    link: Path  # STATE/<name>
    data: Path | None = None
    ephemeral: bool = False
    owned: bool = False  # it ends with this process, and its nodes with it


class SupervisorHandle(NamedTuple):
    """A responsive supervisor. `popen` is set if this call started it."""

    running: RunningSupervisor
    hello: HelloReply | None
    popen: subprocess.Popen[bytes] | None = None


class _ReadyLine(msgspec.Struct, frozen=True):
    pid: int = 0
    endpoint: str = ""
    busy: int | None = None
    error: ControlFailure | None = None


def greet(sockets: ControlSockets, directory: Path) -> SupervisorHandle | None:
    """Return the supervisor of a cluster's directory if it answers. Starts nothing.

    One that has answered on these sockets, and still holds the lock, is not asked again.
    """
    holder = find_supervisor(directory)
    if holder is None or not holder.endpoint:
        return None
    running = RunningSupervisor(holder.pid, holder.endpoint)
    if running not in sockets.greeted:
        with contextlib.suppress(SupervisorGone):
            hello = Hello(__version__)
            reply = sockets.ask_supervisor(running, hello, timeout_ms=HELLO_TIMEOUT_MS)
            if isinstance(reply, HelloReply) and reply.pid == holder.pid:
                sockets.greeted[running] = reply
    hello_reply = sockets.greeted.get(running)
    return None if hello_reply is None else SupervisorHandle(running, hello_reply)


def ensure_supervisor(
    sockets: ControlSockets, options: LaunchOptions, environ: Mapping[str, str]
) -> SupervisorHandle:
    """Return a responsive supervisor, starting or replacing one if necessary.

    Raises:
        SupervisorError: the lock's holder does not answer, or none starts in time (exit 75).
        ZraftError: the supervisor failed to start, with this error.
    """
    deadline_ms = clock.now_ms() + START_TIMEOUT_MS
    while True:
        reap()
        directory = Path(os.path.realpath(options.link))
        holder = find_supervisor(directory)
        if holder is None:
            found = _start(options, environ, deadline_ms)
        else:
            found = greet(sockets, directory)
            if found is not None and _is_older(found):
                environ = {**environ, **kept_in_upgrade(directory, found, environ)}
                retire(sockets, found, deadline_ms)
                continue
        if found is not None:
            _check_version(found)
            return found
        if clock.now_ms() >= deadline_ms:
            raise _does_not_answer(options, holder.pid if holder is not None else 0)
        clock.pause(_POLL_MS)


def kept_in_upgrade(
    directory: Path, found: SupervisorHandle | None, environ: Mapping[str, str]
) -> dict[str, str]:
    """Return the variables that an older supervisor leaves to its successor.

    Its nodes may have settings only from there, and an upgrade must change no result.
    """
    if found is None or found.hello is None or found.hello.is_service or not _is_older(found):
        return {}
    return variables_to_keep(directory, found.running.pid, environ)


def service_host(link: Path) -> str:
    """Return the address that `host run --host` gave the running supervisor; else an empty text.

    Raises:
        SupervisorError: it does not answer (exit 75).
    """
    directory, deadline_ms = Path(os.path.realpath(link)), clock.now_ms() + START_TIMEOUT_MS
    with ControlSockets(directory) as sockets:
        found = _greet_patiently(sockets, link, deadline_ms)
    return "" if found is None or found.hello is None else found.hello.host


def _greet_patiently(
    sockets: ControlSockets, link: Path, deadline_ms: int
) -> SupervisorHandle | None:
    """As `greet`, but wait for a supervisor that is still starting."""
    directory = Path(os.path.realpath(link))
    while (holder := find_supervisor(directory)) is not None:
        if (found := greet(sockets, directory)) is not None:
            return found
        if clock.now_ms() >= deadline_ms:
            raise _does_not_answer(LaunchOptions(link), holder.pid)
        clock.pause(_POLL_MS)
    return None


def become_supervisor(
    link: Path,
    environ: Mapping[str, str],
    *,
    host: str = "",
    http: str | None = None,
    quiet: bool = False,
    is_first_start: bool = False,
) -> NoReturn:
    """Exec the cluster's supervisor in this process, replacing any that is running.

    It starts this host's nodes and does not exit when idle. The nodes outlive it, unless it is PID
    1 of a container, in which case it stops them.

    Args:
        link: the cluster's directory.
        environ: the environment of the supervisor.
        host: this host's current address; empty: as recorded.
        http: the HTTP listen address; None: as recorded.
        quiet: write only errors to stderr.
        is_first_start: the other supervisor may be busy creating, restoring or joining the cluster.

    Raises:
        SupervisorError: the other supervisor does not retire (exit 75).
    """
    timeout_ms = FIRST_START_TIMEOUT_MS if is_first_start else START_TIMEOUT_MS
    retire_supervisor(link, clock.now_ms() + timeout_ms)
    argv = [sys.executable, "-P", "-m", PROGRAM, "--dir", str(link.absolute()), "--stay"]
    argv += ["--host", host] if host else []
    argv += ["--http", http] if http else []
    argv += ["--quiet"] if quiet else []
    argv += ["--foreground"] if os.getpid() == 1 else []
    os.chdir("/")
    os.execve(argv[0], argv, child_environment(environ))


def start_successor(arguments: Sequence[str], environ: Mapping[str, str]) -> None:
    """Start a service's next supervisor with these arguments, and wait until it has taken over.

    Raises:
        ZraftError: it did not start. It has said why on our stderr.
    """
    ready_read, ready_write = os.pipe()
    argv = [sys.executable, "-P", "-m", PROGRAM, *arguments, "--ready-fd", str(ready_write)]
    with open(ready_read, "rb", buffering=0) as ready:
        try:
            # The shell ends at once, so that the service manager becomes the supervisor's parent.
            subprocess.run(
                ["/bin/sh", "-c", '"$@" &', "sh", *argv],
                pass_fds=(ready_write,),
                cwd="/",
                env=child_environment(environ),
                start_new_session=True,
                check=True,
            )
        finally:
            os.close(ready_write)
        message = _decode(_read_line(ready, clock.now_ms() + TAKE_OVER_TIMEOUT_MS) or b"")
    if message is not None and message.error is not None:
        raise error_of(message.error)
    if message is None or not message.endpoint:
        raise SupervisorError("the new supervisor did not start", try_="read the service's log")


def retire_supervisor(link: Path, deadline_ms: int) -> None:
    """Make the cluster's supervisor retire, if there is one. Its nodes keep running.

    Raises:
        SupervisorError: it does not answer, or does not retire (exit 75).
    """
    directory = Path(os.path.realpath(link))
    with ControlSockets(directory) as sockets:
        while (found := _greet_patiently(sockets, link, deadline_ms)) is not None:
            retire(sockets, found, deadline_ms)


def wait_for_end(pid: int, timeout_ms: int) -> bool:
    """Wait until a process has ended; return whether it has."""
    try:
        pidfd = open_pidfd(pid)
    except ProcessLookupError:
        return True
    try:
        poll = select.poll()
        poll.register(pidfd, select.POLLIN)
        return bool(poll.poll(timeout_ms))
    finally:
        os.close(pidfd)
        reap()


def reap() -> None:
    """Reap the supervisors that this process started and that have exited."""
    _started[:] = [popen for popen in _started if popen.poll() is None]


def _start(
    options: LaunchOptions, environ: Mapping[str, str], deadline_ms: int
) -> SupervisorHandle | None:
    """Start a supervisor; None when another one was faster."""
    ready_read, ready_write = os.pipe()
    with _error_file() as err, open(ready_read, "rb", buffering=0) as ready:
        try:
            popen = _spawn(options, environ, ready_write, err.fileno())
        finally:
            os.close(ready_write)
        _started.append(popen)
        line = _read_line(ready, deadline_ms)
        if line is None:
            popen.kill()
            popen.wait()
            raise SupervisorError(
                "the supervisor did not start in time",
                why=f"it did not report readiness within {START_TIMEOUT_MS} ms",
                try_="the same command again",
                exit_code=EXIT_LOCKED,
            )
        message = _decode(line)
        if message is not None and message.endpoint:
            return SupervisorHandle(RunningSupervisor(message.pid, message.endpoint), None, popen)
        status = popen.wait()
        if message is not None and message.busy is not None:
            return None
        if message is not None and message.error is not None:
            raise error_of(message.error)
        err.seek(0)
        raise SupervisorError(
            f"the supervisor ended at its start (exit code {status})",
            why=err.read()[-2000:].decode(errors="replace").strip(),
            try_=suggest("version"),
        )


def _error_file() -> IO[bytes]:
    """Return a file for what a supervisor prints before it has a directory to write to."""
    try:
        return tempfile.TemporaryFile()
    except OSError:  # every temporary directory is read-only or full: do without
        return open(os.devnull, "r+b")


def _spawn(
    options: LaunchOptions, environ: Mapping[str, str], ready_write: int, err: int
) -> subprocess.Popen[bytes]:
    argv = [sys.executable, "-P", "-m", PROGRAM, "--dir", str(options.link.absolute())]
    if options.data is not None:
        argv += ["--data", str(options.data.absolute())]
    if options.ephemeral:
        argv.append("--ephemeral")
    if options.owned:
        argv += ["--foreground", "--parent", str(os.getpid())]
    argv += ["--ready-fd", str(ready_write)]
    return subprocess.Popen(
        argv,
        stdin=subprocess.DEVNULL,
        stdout=err,
        stderr=err,
        pass_fds=(ready_write,),
        close_fds=True,
        cwd="/",
        env=child_environment(environ),
        start_new_session=True,
    )


def _read_line(ready: object, deadline_ms: int) -> bytes | None:
    """Read from the pipe until a newline or EOF; return None on timeout."""
    assert hasattr(ready, "fileno")
    fd: int = ready.fileno()
    poll = select.poll()
    poll.register(fd, select.POLLIN)
    data = b""
    while b"\n" not in data:
        left_ms = deadline_ms - clock.now_ms()
        if left_ms <= 0 or not poll.poll(left_ms):
            return None
        more = os.read(fd, 65536)
        if not more:
            break
        data += more
    return data


def _decode(line: bytes) -> _ReadyLine | None:
    try:
        return msgspec.json.decode(line, type=_ReadyLine)
    except msgspec.MsgspecError, UnicodeDecodeError:
        return None


def _is_older(found: SupervisorHandle) -> bool:
    hello = found.hello
    return (
        hello is not None
        and not hello.foreground
        and _version_tuple(hello.version) < _version_tuple()
    )


def is_newer(hello: HelloReply) -> bool:
    """Return whether a supervisor runs a later version of zraft than this process."""
    return _version_tuple(hello.version) > _version_tuple()


def is_too_old(version: str) -> bool:
    """Return whether nodes of that version cannot run beside this one's; False if it is empty."""
    return bool(version) and _version_tuple(version) < _version_tuple(LAST_RELEASE)


def _version_tuple(version: str = __version__) -> tuple[int, ...]:
    return tuple(int(part) for part in version.split(".") if part.isdigit())


def retire(sockets: ControlSockets, found: SupervisorHandle, deadline_ms: int) -> None:
    """Ask a supervisor to retire, retrying while it is busy, and wait for it to exit."""
    with contextlib.suppress(SupervisorGone):
        while True:
            try:
                sockets.ask_supervisor(found.running, Retire(), timeout_ms=HELLO_TIMEOUT_MS)
                break
            except SupervisorError as refusal:
                if isinstance(refusal, SupervisorGone) or clock.now_ms() >= deadline_ms:
                    raise
                clock.pause(_POLL_MS)
    wait_for_end(found.running.pid, max(1, deadline_ms - clock.now_ms()))
    if clock.now_ms() >= deadline_ms:
        raise SupervisorError(
            f"the supervisor (pid {found.running.pid}) does not retire",
            try_="the same command again",
            exit_code=EXIT_LOCKED,
        )


def _check_version(found: SupervisorHandle) -> None:
    hello = found.hello
    if hello is not None and hello.control_version != SUPERVISOR_CONTROL_VERSION:
        raise SupervisorError(
            f"the supervisor (pid {hello.pid}) is zraft {hello.version}",
            why=f"this is zraft {__version__}, and their control protocols are incompatible",
            try_="use the zraft that started the cluster",
            exit_code=EXIT_LOCKED,
        )


def _does_not_answer(options: LaunchOptions, pid: int) -> SupervisorError:
    return SupervisorError(
        f'the supervisor of cluster "{options.link.name}" (pid {pid}) does not answer',
        why=f"it holds its lock and has not answered for {START_TIMEOUT_MS // 1000} s",
        try_=(f"look at process {pid}; ending it does not stop the nodes: kill -9 {pid}",),
        exit_code=EXIT_LOCKED,
    )
