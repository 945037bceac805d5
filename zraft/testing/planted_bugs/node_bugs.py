"""Planted bugs in a node: its disk, iterations, commit point, sessions, rights and user code.

`zraft.testing.planted_bugs.catalog` names them and lists the systems that had them.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import count
from typing import Any, NoReturn, cast

from msgspec.structs import replace

from zraft.core import replication
from zraft.core.log import NOTHING
from zraft.core.messages import (
    AppendEntries,
    DigestPurpose,
    InstallSnapshot,
    StateDigest,
    TermStart,
)
from zraft.core.model import NOBODY, Entries, EntryId, Fetch, MemberId
from zraft.core.progress import Progress
from zraft.core.raft import Raft
from zraft.core.state import RaftState
from zraft.events.spec import EventReporter
from zraft.machine.holds import Hold
from zraft.machine.replica import BatchOutcome, Replica
from zraft.machine.rights.table import FORMAT, UserTable
from zraft.machine.sessions import (
    EXPIRED,
    RESULT_OVERHEAD_BYTES,
    Session,
    SessionTable,
    StoredResult,
)
from zraft.node.discovery.restore_proofs import TokenLedger
from zraft.node.server.iteration import Iteration
from zraft.node.server.members.commit_point import CommitPoint
from zraft.node.server.members.digests import CoreView, DigestChecker
from zraft.node.server.members.rollbacks import DataLossGuard
from zraft.node.server.members.watermarks import WatermarkTable
from zraft.node.server.requests.user_changes import UnappliedChanges
from zraft.node.server.server import Server
from zraft.node.server.user_code.databases.checkpoints import Checkpointer
from zraft.node.server.user_code.holds import Holds
from zraft.node.server.user_code.verification.recorder import Recorder
from zraft.node.server.user_code.verification.verifier import ResultVerifier
from zraft.node.server.writes.results import WriteResults
from zraft.protocol.client import ANONYMOUS
from zraft.protocol.entries import Entry, pack
from zraft.storage.mark import EndMarkFile
from zraft.storage.restore_proofs import TokenRecord
from zraft.storage.settled import VerifiedDigest
from zraft.storage.snapshots.store import SnapshotStore
from zraft.testing.rafttest.core_disk import Disk
from zraft.testing.sim.env.node import SimNode
from zraft.testing.sim.env.node_parts import open_disk
from zraft.testing.sim.env.storage import SimStorage, log_directory, make_disk
from zraft.topology.keys import KeyPair
from zraft.transport.base import Peers

# Lost disks

_lose = Disk.lose
_derive = TokenLedger._derive
_save = TokenLedger._save
_init, _learn, _learn_holds = CommitPoint.__init__, CommitPoint.learn, WatermarkTable._learn_holds
_on_applied = Raft.on_applied
_run = Iteration.run
_run_quickly = Iteration.run_quickly
_on_entries = Checkpointer.on_entries
_hold = Holds.hold
_settle_calls = ResultVerifier._settle_calls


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


def save_series_only(self: TokenLedger, record: TokenRecord) -> bool:
    """Keep in memory for whom tokens were made."""
    _save(self, replace(record, made_for=()))
    self._record = record
    return True


def derive_without_series(self: TokenLedger, number: int) -> KeyPair:
    """Derive the same tokens again after the record was lost."""
    record, self._record = self._record, replace(self._record, series="")
    token = _derive(self, number)
    self._record = record
    return token


def find_nothing(*_arguments: object, **_named: object) -> int:
    """Skip a step, or find no reason to object."""
    return 0


def start_unbound(
    self: CommitPoint, st: RaftState, _: EntryId, starts: Iterable[TermStart]
) -> None:
    """Forget at a restart what was committed."""
    _init(self, st, NOTHING, starts)


def advance_in_any_term(self: CommitPoint) -> bool:
    """Record a commit before the term in which it became known is durable."""
    old, st = self.entry, self._st
    self.entry = max(old, self._entry_at(min(st.commit_index, st.log.persisted_index)))
    return self.entry != old


def learn_without_leaders(self: CommitPoint, starts: Iterable[TermStart]) -> bool:
    """Tell terms apart by their numbers alone."""
    return _learn(self, [start._replace(leader=NOBODY) for start in starts])


def judge_any_leader(self: DataLossGuard, m: AppendEntries | InstallSnapshot, now_ms: int) -> None:
    """Stop also for a leader of an earlier term."""
    if entry := self.table.commit_point.check_message(m):
        self._stop_for(m, entry, now_ms)


def credit_own_commit(self: WatermarkTable, member: MemberId, index: int) -> None:
    """Credit the leader with no more than this follower has."""
    _learn_holds(self, member, min(index, self._st.commit_index))


def take_messages_at_the_old_time(self: Iteration, now_ms: int) -> int:
    """Handle the peers' messages with the time that was read before they were received."""
    messages = self._peers.receive(self._inbox_frames)
    for message in messages:
        self._server.on_message(message, now_ms=now_ms)
    self.inputs += len(messages)
    return now_ms


class _PeersWithoutIncarnations:
    """A peer port that does not tell which incarnations it has heard."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers

    def __getattr__(self, name: str) -> Any:
        return getattr(self._peers, name)

    def incarnation(self, peer: MemberId) -> int:
        return 0


def run_with_any_hint(self: Iteration) -> bool:
    """Pass every peer-down hint to the core, even if a later incarnation was heard."""
    peers = self._peers
    self._peers = cast("Peers", _PeersWithoutIncarnations(peers))
    try:
        return _run(self)
    finally:
        self._peers = peers


def apply_without_another_pass(self: Raft, index: int) -> None:
    """Forget that the next committed entries can be handed out now."""
    had_work = self.has_work
    _on_applied(self, index)
    self.has_work = had_work


def run_with_the_old_deadline(self: Iteration, now_ms: int, **inputs: bool) -> None:
    """Keep the time of the next full iteration, whatever timers this iteration has set."""
    planned = self.quick_until_ms, self._wake_ms
    _run_quickly(self, now_ms, **inputs)
    if min(self._wake_ms, *planned) > now_ms:
        self.quick_until_ms, self._wake_ms = planned


def head_without_last_id(self: UserTable) -> bytes:
    """Leave it to a restore to find the last id, among the users that still exist."""
    return pack((FORMAT, self.version, ANONYMOUS, self._secret))


def revoke_nothing(*_arguments: object) -> list[object]:
    """Check a watch only when it begins."""
    return []


def forget_released(self: UnappliedChanges, _changes: object) -> None:
    """Look for changes of users only among the entries that a start keeps in memory."""
    self._searched = self._id_of(self._log.released_index)


def record_in_memory(self: Recorder, verified: VerifiedDigest) -> None:
    """Bug: keep the record only for as long as the process lives."""
    self.verified = verified


def vote_in_memory(self: Recorder, vote: VerifiedDigest) -> None:
    """Bug: do not write the vote to its file."""
    self._file.vote = vote


def settle_by_own_vote(self: ResultVerifier, now_ms: int) -> None:
    """Bug: count a leader that has only proposed a digest, and has not recorded it."""
    _settle_calls(self, now_ms)
    index, _, digest = self._recorder.vote
    if self._history.at(index) == digest:
        self._settle(index)


def has_old_build(self: ResultVerifier) -> bool:
    """Bug: let the edited code win a tie."""
    return not self.has_new_build


def commit_at_once(self: Checkpointer, size_bytes: int) -> None:
    """Bug: store the rows of entries without waiting until they are settled."""
    self._durables.commit()
    _on_entries(self, size_bytes)


def save_nothing(*_arguments: object) -> Iterator[int]:
    """Bug: leave the commands since the last snapshot to the next start."""
    return iter(())


def knows_only_applied_holds(self: Holds) -> bool:
    """Bug: overlook a hold that a new leader has inherited, and not applied yet."""
    return self._replica.hold is not None or self._awaits_entry


def is_over_for_the_leader(self: Holds, hold: Hold, _now_ms: int) -> bool:
    """Bug: release as soon as the leader itself has a new build."""
    return self._build_of(self._raft.state.me) not in hold.old_builds


def hold_for_any_code(self: Holds, _builds: Sequence[int] = (), *, now_ms: int) -> int:
    """Bug: leave it to the leader to guess which build is wanted."""
    return _hold(self, now_ms=now_ms)


def stop_at_once(_self: object, error: Exception, *_arguments: object, **_: object) -> NoReturn:
    """Bug: stop for a result that a snapshot could bring."""
    raise error
