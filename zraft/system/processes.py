"""The state of other processes, and watching and signalling them, on any system.

`procfs` describes each function. `portable` has the same ones, with weaker guarantees.
"""

import sys
from contextlib import suppress

lazy import psutil

if sys.platform == "linux":
    from zraft.system import procfs as _system
else:
    from zraft.system import portable as _system

all_pids = _system.all_pids
boot_id = _system.boot_id
cpu_ticks = _system.cpu_ticks
has_open = _system.has_open
has_sockets = _system.has_sockets
open_pidfd = _system.open_pidfd
own_age_ms = _system.own_age_ms
parents_and_groups = _system.parents_and_groups
read_command = _system.read_command
read_stat = _system.read_stat
signal_pidfd = _system.signal_pidfd


def total_cpu_ticks(pid: int) -> int:
    """Return the CPU time of all threads of a process and of its descendants, in 1/100 s."""
    seconds = 0.0
    with suppress(psutil.Error, OSError):
        process = psutil.Process(pid)
        for one in (process, *process.children(recursive=True)):
            times = one.cpu_times()
            seconds += times.user + times.system + times.children_user + times.children_system
    return round(100 * seconds)
