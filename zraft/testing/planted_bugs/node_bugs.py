"""Planted bugs in a node's handling of disks, fetches, sessions and state digests.

`zraft.testing.planted_bugs.catalog` names them and lists the systems that had them.
"""

from collections.abc import Callable
from itertools import count

from zraft.core import replication
from zraft.core.messages import DigestPurpose, StateDigest
from zraft.core.model import NOBODY, Entries, Fetch
from zraft.core.progress import Progress
from zraft.core.raft import Raft
from zraft.events.spec import EventReporter
from zraft.machine.replica import BatchOutcome, Replica
from zraft.machine.sessions import (
    EXPIRED,
    RESULT_OVERHEAD_BYTES,
    Session,
    SessionTable,
    StoredResult,
)
from zraft.node.server.members.digests import CoreView, DigestChecker
from zraft.node.server.server import Server
from zraft.node.server.writes.results import WriteResults
from zraft.protocol.entries import Entry
from zraft.storage.mark import EndMarkFile
from zraft.storage.snapshots.store import SnapshotStore
from zraft.testing.rafttest.core_disk import Disk
from zraft.testing.sim.env.node import SimNode
from zraft.testing.sim.env.node_parts import open_disk
from zraft.testing.sim.env.storage import SimStorage, log_directory, make_disk

# Lost disks

_lose = Disk.lose


def lose_and_forget(self: Disk) -> None:
    """Leave an empty disk that a member starts from."""
    _lose(self)
    self.lost = False


def open_or_make(
    node: SimNode, report: EventReporter, mark: EndMarkFile | None
) -> tuple[SimStorage, SnapshotStore]:
    """Create a new log if there is none, instead of refusing to start."""
    directory = log_directory(node.member_id)
    if directory.name not in node.disk.listdir(directory.parent):
        node.mount(make_disk(node.member_id, node.base))
    return open_disk(node, report, mark)


# Sessions

_begin = SessionTable.begin
_keep = SessionTable.keep


def begin_without_dedup(self: SessionTable, entry: Entry) -> Session | StoredResult:
    """Execute a command without checking whether it was executed before."""
    found = _begin(self, entry)
    session = self._table.get(entry.session)
    return session if session is not None and entry.sequence in session.results else found


def keep_the_last(self: SessionTable, session: Session, sequence: int, kept: StoredResult) -> None:
    """Keep one result, as if a client had one write under way at a time."""
    for older, result in session.results.items():
        self.kept_bytes -= len(result.result) + RESULT_OVERHEAD_BYTES
        self._mix(session, -older)
    session.results.clear()
    _keep(self, session, sequence, kept)


_flush = Server.flush
_used_here_ms: dict[Session, int] = {}  # when each was used last, by the clock of its node
_here = {"now_ms": 0}  # the clock of the node that applies


def flush_by_the_clock(self: Server, *, now_ms: int) -> bool:
    """Flush, and expose the node's local clock to `begin_by_the_clock`."""
    _here["now_ms"] = now_ms
    return _flush(self, now_ms=now_ms)


def begin_by_the_clock(self: SessionTable, entry: Entry) -> Session | StoredResult:
    """Expire a session by the node's local clock instead of log time."""
    session, now_ms = self._table.get(entry.session), _here["now_ms"]
    if session is not None:
        used_ms = _used_here_ms.get(session, now_ms)
        _used_here_ms[session] = now_ms
        if now_ms - used_ms >= session.ttl_ms:
            self._drop(session)
            return EXPIRED
    return _begin(self, entry)


# Batches of writes

_on_batch = WriteResults.on_batch


def trust_the_rest_of_a_batch(self: WriteResults, batch: BatchOutcome) -> None:
    """Compare the term of a batch of writes only with that of its first entries."""
    for ticket in self._proposals:
        if ticket.index == batch.first_index and not ticket.term:
            ticket.term = batch.last.term
    begun = {ticket: ticket.index for ticket in self._proposals if ticket.term == batch.last.term}
    _on_batch(self, batch)
    for ticket, key in begun.items():
        if ticket.index > key:
            ticket.term = 0  # stands for any


# States

_apply = Replica.start
_ticks = count(1)


def apply_by_the_clock(
    self: Replica, index: int, entries: list[Entry], clock_ns: Callable[[], int], ends_ns: int
) -> BatchOutcome | None:
    """Let the state depend on when it is computed, as by `time.time()` in a machine."""
    self._running ^= next(_ticks)
    return _apply(self, index, entries, clock_ns, ends_ns)


def report_newest_digest(self: DigestChecker, view: CoreView) -> None:
    """Report the newest digest under the index of the last checkpoint."""
    digest = self._history.at(self._history.last_index)
    if digest is not None:
        report = DigestPurpose.REPORT
        self._outgoing.append(
            StateDigest(self._me, view.leader, view.term, report, self._latest, digest, 0, ())
        )


# Entries from disk

_on_fetched = Raft.on_fetched


def send_without_leading(self: Raft, fetch: Fetch, entries: Entries, *, now_ms: int) -> None:
    """Send fetched entries to their peer, even if this node has stepped down since it asked."""
    st = self._enter(now_ms)
    if st.leadership is None and fetch.peer != NOBODY and fetch.first_index >= st.log.first_index:
        replication._send_append(st, Progress(fetch.peer, fetch.first_index, now_ms), entries, 0)
    else:
        _on_fetched(self, fetch, entries, now_ms=now_ms)
