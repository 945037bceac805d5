"""Container support: volumes prepared by the platform, and signal handling as PID 1.

zraft keeps its files private. Kubernetes does not: for a pod with `fsGroup`, the kubelet gives the
volume to that group, sets the setgid bit on its directories, and lets the group read and write
everything. Other provisioners create a root-owned directory with mode 0777. Only the pod can reach
such a volume, so neither gives another user access.
"""

import contextlib
import os
import signal
import stat
from pathlib import Path

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)


def is_pid_1() -> bool:
    """Return whether this is PID 1: when it ends, the kernel kills all other processes."""
    return os.getpid() == 1


def is_own_volume(path: Path) -> bool:
    """Return whether a directory is a volume that was prepared for this process's user."""
    try:
        seen = path.stat()
    except OSError:
        return False
    if seen.st_uid not in {0, os.geteuid()}:
        return False
    if _is_zraft_container():
        return True
    is_fs_group = bool(seen.st_mode & stat.S_ISGID) and seen.st_gid == os.getegid()
    return is_fs_group and not seen.st_mode & stat.S_IWOTH


def _is_zraft_container() -> bool:
    """Return whether PID 1 is `zraft host run`; a command of `kubectl exec` is not PID 1 itself."""
    try:
        words = Path("/proc/1/cmdline").read_bytes().split(b"\0")
    except OSError:
        return False
    return any(word.rpartition(b"/")[2] in {b"zraft", b"zraft_supervisor"} for word in words)


def remove_group_access(directory: Path) -> None:
    """Remove the group permissions that the kubelet added to a directory directly in a volume.

    The kubelet repeats its change whenever it mounts a volume whose root does not match. Files that
    cannot be changed stay as they are: the code that needs them private reports them.
    """
    if directory.is_symlink() or not is_own_volume(directory.parent):
        return
    for parent, _, files in os.walk(directory):
        for path in (Path(parent), *(Path(parent, name) for name in files)):
            with contextlib.suppress(OSError):
                mode = path.lstat().st_mode
                if mode & stat.S_IRWXG and not stat.S_ISLNK(mode):
                    path.chmod(stat.S_IMODE(mode) & ~stat.S_IRWXG)


def exit_on_stop_signals() -> None:
    """Let SIGTERM and SIGINT end PID 1 immediately, including one that was held over an exec.

    The kernel discards a signal for PID 1 that has no handler. This is for the time before the
    supervisor installs its own; everything that is written until then survives a crash.
    """
    for number in STOP_SIGNALS:
        signal.signal(number, lambda _number, _frame: os._exit(0))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)


def hold_stop_signals() -> None:
    """Keep SIGTERM and SIGINT pending over an exec, which resets their handlers."""
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
