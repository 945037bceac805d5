"""Whether a store fits its nodes' memory. Pure functions; docs/reference/limits.md states the rule.

All nodes hold the same data, so under equal limits they run out of memory together. Then none is
left to take the deletes that would help, which is why the warnings come early.
"""

from collections.abc import Iterable, Mapping

from zraft.advice import Text, suggest
from zraft.cluster.health.quorum import Statuses
from zraft.config import BUILT_IN_MACHINE, Config
from zraft.protocol.node import NodeStatus
from zraft.protocol.supervisor import NodeMemory, NodeRow
from zraft.system.memory import MACHINE, MemoryLimit

MIB = 1 << 20
HOST_BYTES = 96 * MIB  # the supervisor, its helpers, and one command
PROCESS_BYTES = 64 * MIB  # a node without data, or a gateway without large calls
STORE_FACTOR = 2.5
"""Memory per byte of the quota: a follower that loads a snapshot holds two states, and buffers."""
NEARLY = 0.8
OUT_OF_MEMORY = "out of memory"


def node_memory(
    limits: Iterable[MemoryLimit], nodes: int, *, has_gateway: bool
) -> NodeMemory | None:
    """Return a node's share of its tightest limit, on a host with that many nodes."""

    def share(limit: MemoryLimit) -> NodeMemory:
        room = limit.limit_bytes - limit.mapped_bytes
        if limit.is_shared:
            room = (room - HOST_BYTES) // nodes - has_gateway * PROCESS_BYTES
        return NodeMemory(
            source=limit.source,
            limit_bytes=limit.limit_bytes,
            room_bytes=max(0, room),
            used_bytes=limit.used_bytes,
            fitting_quota_bytes=max(0, int((room - PROCESS_BYTES) / STORE_FACTOR)) // MIB * MIB,
        )

    return min(map(share, limits), key=lambda one: one.room_bytes, default=None)


def memory_warnings(statuses: Statuses, rows: Mapping[str, NodeRow]) -> list[str]:
    """Return warnings about nodes that answer. Those that are short share that of the worst."""
    quota = largest_quota_bytes(statuses)
    short = {
        name: (row.memory.room_bytes, text)
        for name, row in rows.items()
        if row.memory is not None
        and (status := statuses.get(name)) is not None
        and (text := shortage(row.memory, quota, status.store_bytes))
    }
    warnings = [f"{' '.join(sorted(short))}: {min(short.values())[1]}"] if short else []
    for name, row in rows.items():
        if statuses.get(name) and row.restarts and row.last_exit and row.last_exit.out_of_memory:
            warnings.append(f"{name} ran out of memory, and was restarted; add memory")
    return warnings


def is_nearly_full(memory: NodeMemory, quota_bytes: int, store_bytes: int) -> bool:
    """Return whether a `shortage` is close, and not just possible."""
    is_used_up = memory.used_bytes > NEARLY * memory.room_bytes
    return is_used_up or _is_outgrown(memory, quota_bytes, store_bytes)


def _is_outgrown(memory: NodeMemory, quota_bytes: int, store_bytes: int) -> bool:
    fitting = memory.fitting_quota_bytes
    return quota_bytes > fitting and store_bytes > NEARLY * fitting


def shortage(memory: NodeMemory, quota_bytes: int, store_bytes: int = 0) -> str:
    """Return why a node may run out of memory, and what helps; empty if it has enough."""
    return "; ".join(find_shortage(memory, quota_bytes, store_bytes) or ())


def find_shortage(memory: NodeMemory, quota_bytes: int, store_bytes: int) -> tuple[str, str] | None:
    """Return the same in two parts."""
    fitting = memory.fitting_quota_bytes
    limit = f"the memory limit of {_mib(memory.limit_bytes)} ({memory.source})"
    if not fitting:
        return (f"{limit} leaves no room for data", "add memory")
    room = f"{limit} has room for {_mib(fitting)}"
    lower = f'set store.max_bytes to "{_mib(fitting)}"'
    if _is_outgrown(memory, quota_bytes, store_bytes):
        return (
            f"the store holds {_mib(store_bytes)}, and {room}",
            f"add memory, or delete keys now, compact the history, and {lower}",
        )
    if memory.used_bytes > NEARLY * memory.room_bytes:  # the quota does not count classes
        used, left = _mib(memory.used_bytes), _mib(memory.room_bytes)
        text = f"{used} are in use, and {limit} leaves a node {left}"
        return text, "add memory, or delete data now"
    # Five nodes with the default quota exceed most laptops, and never come near it.
    if quota_bytes > fitting and memory.source != MACHINE:
        return (f"the store may grow to {_mib(quota_bytes)}, but {room}", f"add memory, or {lower}")
    return None


def more_memory_advice(cluster: str | None = None) -> Text:
    """Return the way out for a node that has died. It inherits its supervisor's limits."""
    return (
        "raise the memory limit, and restart the container or service; without one: "
        + suggest("cluster down --here", cluster=cluster)
        + ", then "
        + suggest("cluster up", cluster=cluster)
    )


def configured_quota_bytes(config: Config) -> int:
    """Return the quota of the built-in store; 0 for another state machine."""
    return config.store.max_bytes if config.machine.name == BUILT_IN_MACHINE else 0


def largest_quota_bytes(statuses: Statuses) -> int:
    """Return the largest quota in the nodes' settings, because any node may lead."""
    return max(map(_quota_bytes, filter(None, statuses.values())), default=0)


def _quota_bytes(status: NodeStatus) -> int:
    """Return a node's setting; the log gets a new one only a moment after a start."""
    if not status.store_max_bytes:
        return status.store_max_bytes
    return int(status.settings.get("store", {}).get("max_bytes", status.store_max_bytes))


def _mib(size_bytes: int) -> str:
    return f"{round(size_bytes / MIB)} MiB"
