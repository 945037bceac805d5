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
            entries = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
            return os.fsencode(f"{name}={value}") in entries
        return psutil.Process(pid).environ().get(name) == value
    except psutil.Error, OSError:  # it ended meanwhile, or is not ours
        return False
