"""Runs one job in a process of its own, within the memory that the node can spare."""

import os

from zraft import clock
from zraft.machine.apply import INTERRUPTED
from zraft.machine.database.file_pins import Answer, Job
from zraft.machine.database.pinned_reader import PinnedReader
from zraft.machine.explanations import explanations
from zraft.machine.limits import query_timer
from zraft.node.worker.channel import Outcome
from zraft.protocol.client import Code
from zraft.system.line_coverage import NodeCoverage
from zraft.system.memory import CGROUP, MACHINE, available_bytes, limited_growth, memory_limits

AVAILABLE_SHARE = 0.75
"""Under a limit that other processes share, a query gets this much of what they leave."""

LEAST_SHARES = {MACHINE: 0.25, CGROUP: 0.5}
"""Or this much of what the node leaves, if that is more. Some caches, as of ZFS, count as used."""


def run_job(reader: PinnedReader, job: Job, node_pid: int) -> Outcome:
    """Return the answer to a job, and how long its query took."""
    query_timer.enable()
    explanations.is_enabled = True
    coverage = NodeCoverage.begin(os.environ)
    room_bytes = _room_bytes(node_pid)
    began_ns = clock.monotonic_ns()
    with limited_growth(room_bytes):
        answer = reader.run(job)
    elapsed_ns = clock.monotonic_ns() - began_ns
    if reader.lacked_memory and room_bytes is not None:
        why = f"{INTERRUPTED}a query may use {room_bytes >> 20} MiB of memory on this node"
        answer = Answer(Code.INVALID, why.encode(), errors=answer.errors)
    if coverage is not None:
        coverage.save()
    return Outcome(answer, elapsed_ns)


def _room_bytes(node_pid: int) -> int | None:
    """Return how much memory a query may take, or None if the system does not tell."""
    rooms = []
    for limit in memory_limits(node_pid):
        room_bytes = limit.limit_bytes - limit.used_bytes - limit.mapped_bytes
        if limit.is_shared:
            least_bytes = room_bytes * LEAST_SHARES[limit.source]
            room_bytes = int(max(least_bytes, available_bytes(node_pid) * AVAILABLE_SHARE))
        rooms.append(room_bytes)
    return max(0, min(rooms)) if rooms else None
