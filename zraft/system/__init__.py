"""What differs between operating systems. Linux has its own ways; all others share one (ADR 32).

processes   the state of other processes, and watching and signalling them, on any system
procfs      that on Linux: /proc and pidfds; also mount types
portable    that elsewhere: psutil, and a thread in place of a pidfd
memory      the limits on a process's memory
disk_space  the free space on a disk that is kept for the log and the tables
files       durable syncs, and second descriptors of open files
directories telling a directory from another one that has taken its path
filesystem  the interface of real and simulated disks; replacing a file atomically
locks       locks on files that name their holder
wakeups     descriptors by which one thread ends the wait of another
peers       the process at the other end of a TCP connection, and its user
owners      whether a file is another user's
search_path adding a directory for imports, without other users' modules in it
signals     signal delivery to an event loop, through a pipe
interrupts  deferring terminating signals, and recognizing what a handler has raised
commands    tying a user's command to this process, and receiving signals on its behalf
child       the process of a user's command, and its descendants
reaper      ending what a command started, after `zraft run` was killed
import_guard   keeping the import of a user's module from taking over a process
line_coverage  letting coverage.py count the lines that run in node processes
"""

import shlex
import sys

from zraft.errors import ConfigError

IS_LINUX = sys.platform == "linux"
OLDEST_LINUX = (5, 4)


def check_system(platform: str, release: str) -> None:
    """Refuse a system on which no cluster can run: ConfigError (exit 78)."""
    if platform == "win32":
        raise needs_wsl("it needs Unix sockets, signals and file locks, which win32 lacks")
    if platform == "linux":
        numbers = [part for part in release.partition("-")[0].split(".") if part.isdigit()]
        if tuple(map(int, numbers[:2])) < OLDEST_LINUX:
            raise ConfigError(
                f"zraft needs Linux 5.4 or newer (WSL2 included), and this is linux {release}",
                why="it watches processes through pidfds",
            )
        return
    try:
        import psutil  # noqa: F401
    except ImportError as error:
        raise ConfigError(
            f"zraft needs psutil to watch processes on {platform}, and cannot import it",
            why=str(error),
            try_=f"{shlex.quote(sys.executable)} -m pip install --force-reinstall psutil",
        ) from error


def needs_wsl(why: str) -> ConfigError:
    """Return the error for whatever does not work on Windows."""
    return ConfigError(
        "on Windows, this part of zraft runs only in WSL",
        why=why,
        try_="wsl --install    then install zraft in that Linux",
    )
