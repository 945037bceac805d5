"""All that a server gets from outside: real in a node, and simulated in the simulator."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from zraft.core.notices import Notice
from zraft.core.raft import Raft
from zraft.events.spec import EventReporter
from zraft.faults.links import LinkFaultSet
from zraft.node.server.members.rollbacks import DataLossGuard
from zraft.node.server.ports import ForwardPort, Limits, ReplyPort, Usage
from zraft.node.server.requests.tracing import RequestTrace
from zraft.storage.base import EntryReader, Storage
from zraft.storage.snapshots.store import SnapshotStore
from zraft.transport.base import Bulk, Peers


class Environment(NamedTuple):
    """A node's recovered core, and its disk, network, clocks and settings."""

    raft: Raft
    storage: Storage
    store: SnapshotStore
    peers: Peers
    bulk: Bulk
    replies: ReplyPort
    forwards: ForwardPort
    report: EventReporter
    on_notice: Callable[[Notice], None]
    clock_ns: Callable[[], int]
    """Only measures durations, such as syncs and time slices."""
    wall_time_ns: Callable[[], int]
    """Gives the user's code its dates, and the store its first revision after a restore."""
    limits: Limits
    guard: DataLossGuard | None = None
    """Without it, this node trusts every disk."""
    usage: Usage | None = None
    """Without it, all time on `clock_ns` counts as processor time."""
    reader: EntryReader | None = None
    """A core that keeps only a window of its log in memory needs it."""
    user_changes: Sequence[tuple[int, bytes]] = ()
    """The changes of users among the entries that recovery has left on the disk."""
    process_id: int = 0
    """This process, as it names itself to a client that confirms a read."""
    links: LinkFaultSet | None = None
    trace: RequestTrace | None = None
    cluster_time_ms: Callable[[], tuple[int, int]] | None = None
    """Bounds of the cluster's time. Without it, this node refuses that query."""
