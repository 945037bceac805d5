"""The limits on a process's memory on Linux: its cgroups', its rlimits, and the machine's size."""

import contextlib
import functools
import os
import re
import resource
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

MACHINE = "machine"
CGROUP = "cgroup"
FAKE_PROC_VARIABLE = "TEST_ZRAFT_PROC"
"""For tests: a directory whose files `cgroup` and `mountinfo` stand for those of every process."""

# Above memory.high, a process is throttled so much that its peers take it for dead.
_LIMIT_FILES = ("memory.max", "memory.high", "memory.limit_in_bytes")


class MemoryLimit(NamedTuple):
    """One limit, and how much of it a process uses."""

    source: str  # MACHINE, CGROUP, or the name of an rlimit
    limit_bytes: int
    used_bytes: int  # by its data
    mapped_bytes: int = 0  # by code and reserved addresses, if those count

    @property
    def is_shared(self) -> bool:
        """Whether other processes count against it too."""
        return self.source in {MACHINE, CGROUP}


def memory_limits(pid: int) -> list[MemoryLimit]:
    """Return the limits of a process; none if it has ended, or without /proc."""
    status, rlimits = _read(f"/proc/{pid}/status"), _read(f"/proc/{pid}/limits")
    sizes = {name: int(kib) << 10 for name, kib in re.findall(r"(?m)^(\w+):\s+(\d+) kB", status)}
    if "VmData" not in sizes:
        return []
    resident, data = sizes.get("RssAnon", sizes["VmRSS"]), sizes["VmData"]
    machine = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    limits = [MemoryLimit(MACHINE, machine, resident)]
    caps = [cap for group in _cgroups(pid) for cap in _limits_of(group)]
    if (cap := min(caps, default=machine)) < machine:
        limits.append(MemoryLimit(CGROUP, cap, resident))
    if soft := re.search(r"Max data size +(\d+)", rlimits):
        limits.append(MemoryLimit("RLIMIT_DATA", int(soft[1]), data))
    if soft := re.search(r"Max address space +(\d+)", rlimits):
        limits.append(MemoryLimit("RLIMIT_AS", int(soft[1]), data, sizes["VmSize"] - data))
    return limits


def available_bytes(pid: int) -> int:
    """Return how much more a process could take beside all others, at the cost of cached files."""
    found = re.search(r"(?m)^MemAvailable:\s+(\d+) kB", _read("/proc/meminfo"))
    rooms = [int(found[1]) << 10 if found else 0]
    for group in _cgroups(pid):
        statistics = _read(f"{group}/memory.stat")
        # Version 1 has `shmem` too, without the descendants.
        names = "total_rss|total_shmem" if "total_rss" in statistics else "anon|shmem"
        used_bytes = sum(map(int, re.findall(rf"(?m)^(?:{names}) (\d+)", statistics)))
        rooms += [limit_bytes - used_bytes for limit_bytes in _limits_of(group)]
    return min(rooms)


def resident_bytes() -> int:
    """Return how much of this process is in memory; 0 without /proc."""
    pages = _read("/proc/self/statm").split()
    return int(pages[1]) * resource.getpagesize() if pages else 0


@contextlib.contextmanager
def limited_growth(room_bytes: int | None) -> Iterator[None]:
    """Raise MemoryError in this block if the process's data grows by more than `room_bytes`."""
    found = re.search(r"(?m)^VmData:\s+(\d+) kB", _read("/proc/self/status"))
    before = soft, hard = resource.getrlimit(resource.RLIMIT_DATA)
    if found and room_bytes is not None:
        limit_bytes = (int(found[1]) << 10) + room_bytes
        if soft == resource.RLIM_INFINITY or limit_bytes < soft:
            resource.setrlimit(resource.RLIMIT_DATA, (limit_bytes, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_DATA, before)


def volunteer_for_oom() -> None:
    """Let the kernel kill this process first if memory runs out."""
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_bytes(b"1000")


def oom_kills() -> int:
    """Return how many processes of this one's cgroup the kernel has killed for lack of memory."""
    for group in _cgroups(os.getpid()):
        text = _read(f"{group}/memory.events") or _read(f"{group}/memory.oom_control")
        if found := re.search(r"(?m)^oom_kill (\d+)", text):
            return int(found[1])
    return 0


def _limits_of(group: Path) -> list[int]:
    """Return the limits of a cgroup, in bytes."""
    texts = [_read(f"{group}/{name}").strip() for name in _LIMIT_FILES]
    # Version 1 also tells the limit of ancestors that a container cannot see.
    texts += re.findall(r"(?m)^hierarchical_memory_limit (\d+)", _read(f"{group}/memory.stat"))
    # "No limit" is "max" in version 2, and a huge number in version 1.
    return [int(text) for text in texts if text.isdigit()]


def _cgroups(pid: int) -> Iterator[Path]:
    """Yield the directory of a process's memory cgroup, then those of its visible ancestors."""
    fake = os.environ.get(FAKE_PROC_VARIABLE)
    lines = _read(f"{fake or f'/proc/{pid}'}/cgroup")
    paths = {
        controller: Path(path)
        for controllers, path in re.findall(r"(?m)^\d+:([^:]*):(.*)", lines)
        for controller in controllers.split(",")
    }
    wanted = "memory" if "memory" in paths else ""  # version 2 names no controller
    for controller, root, point in _mounts(fake or "/proc/self"):
        # A container may have only its own part of the tree mounted.
        if controller == wanted and wanted in paths and paths[wanted].is_relative_to(root):
            inside = paths[wanted].relative_to(root)
            if ".." not in inside.parts:  # or it is outside our cgroup namespace
                yield from (point / group for group in (inside, *inside.parents))


@functools.cache
def _mounts(proc: str) -> list[tuple[str, Path, Path]]:
    """Return controller, root and mount point of each tree of cgroups that may limit memory."""
    mounts = []
    for line in _read(f"{proc}/mountinfo").splitlines():
        # 40 36 0:36 /docker/ab /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory
        before, _, after = line.partition(" - ")
        is_v1 = after.startswith("cgroup ") and "memory" in after.split()[-1].split(",")
        if is_v1 or after.startswith("cgroup2 "):
            root, point = (Path(_unescaped(word)) for word in before.split()[3:5])
            mounts.append(("memory" if is_v1 else "", root, point))
    return mounts


def _unescaped(word: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda octal: chr(int(octal[1], 8)), word)


def _read(path: str) -> str:
    with contextlib.suppress(OSError), open(path, "rb", buffering=0) as file:
        return os.fsdecode(file.read())
    return ""
