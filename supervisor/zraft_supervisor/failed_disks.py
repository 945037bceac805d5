"""Keeps a node down for as long as a fault makes its disk fail, and starts it afterwards.

A node stops when a write or a sync of its log fails. Restarts would fail too, until the supervisor
gives up permanently; then the node would stay down after the fault is healed.
"""

from __future__ import annotations

from zraft.faults.node_faults import stopping_fault
from zraft_supervisor.faults import FaultRegistry
from zraft_supervisor.fleet import Fleet, SupervisedNode

DISK_FAILS = "its disk fails"
"""How the reason of such a node begins. It is in `state.json`, so the next supervisor knows."""


def waits_for_disk(node: SupervisedNode) -> bool:
    """Return whether a node is down until a disk fault ends."""
    return node.process.state == "fatal" and node.process.fatal.startswith(DISK_FAILS)


def follow_disk_faults(fleet: Fleet, faults: FaultRegistry) -> bool:
    """Hold the nodes that a disk fault has stopped, and start those whose fault has ended.

    Returns:
        Whether the fleet has something to commit.
    """
    has_changed = False
    for node in fleet:
        if waits_for_disk(node):
            if not faults.failing_disk(node.name):
                fleet.do(node, node.process.start())
                has_changed = True
        elif (fault_id := _stopped_by(node, faults)) is not None:
            faults.count_fatal_hit(fault_id)
            reason = f"{DISK_FAILS} (fault {fault_id}); it starts again when that is healed"
            fleet.do(node, node.process.suspend_restarts(reason))
            has_changed = True
    return has_changed


def _stopped_by(node: SupervisedNode, faults: FaultRegistry) -> str | None:
    """Return the active fault on which a node has crashed."""
    last = node.process.last_exit
    if last is None or node.process.state not in {"backoff", "fatal"}:
        return None
    fault_id = stopping_fault(last)
    return fault_id if fault_id in faults.failing_disk(node.name) else None
