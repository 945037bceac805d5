"""Finding the processes that a test started, however far they have detached themselves."""

import os
from pathlib import Path

import psutil


def with_variable(name: str, value: object) -> list[int]:
    """Return the living processes that were started with this environment variable."""
    return [pid for pid in psutil.pids() if _has(pid, name, str(value))]


def _has(pid: int, name: str, value: str) -> bool:
    try:
        if psutil.LINUX:  # this runs around most tests, and psutil takes longer
            return os.fsencode(f"{name}={value}") in _environment(pid).split(b"\0")
        return psutil.Process(pid).environ().get(name) == value
    except psutil.Error, OSError:  # it ended meanwhile, or is not ours
        return False


def _environment(pid: int) -> bytes:
    while True:  # Linux shows none during an exec, such as that of `zraft host run`
        environment = Path(f"/proc/{pid}/environ").read_bytes()
        if environment or _has_no_environment(pid):
            return environment


def _has_no_environment(pid: int) -> bool:
    after_name = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    fields = dict(enumerate(map(int, after_name[1:]), 4))  # numbered as in proc_pid_stat(5)
    memory, start_of_code, start, end = fields[23], fields[26], fields[50], fields[51]
    # An exec sets the start of the code only after it has copied the environment.
    return not memory or (start_of_code != 0 and start == end)
