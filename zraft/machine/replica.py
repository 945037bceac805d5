"""The replica: runs the log's entries, and queries, on the replicated state (`ReplicaState`).

`Replica` applies each committed entry exactly once, in order. It dispatches the entry by its type,
and returns an `Outcome` that is the same on every node, including the machine's errors. A command
with a request id (session, sequence) runs once; a retry gets the first outcome (`SessionTable`).

    batches    consecutive commands of one term are applied in one loop; a single command is a batch
               of one. Where a log is split into batches differs from node to node, and changes no
               result, digest or snapshot
    objects    the replica, not the store, runs the calls to classes beside the store
               (`ObjectTable`), in separate batches. It looks for them only where puts do not go
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import count, groupby
from operator import attrgetter
from typing import TYPE_CHECKING, Any, NamedTuple, cast
from zlib import crc32

from zraft.core.model import Entries, EntryType
from zraft.core.records import new_record
from zraft.machine.apply import (
    INTERRUPTED,
    OnError,
    apply_safely,
    apply_steps_safely,
    hide_addresses,
    query_safely,
    query_store_safely,
)
from zraft.machine.base import Ctx, StateMachine, Steps, stamp_of
from zraft.machine.batches import AppliesBatches, Plan
from zraft.machine.hashing import MASK, MULTIPLIER
from zraft.machine.holds import Rollout
from zraft.machine.kv.commands import CALL_HEAD, encode_time_query
from zraft.machine.kv.results import encode_result
from zraft.machine.kv.store import KV
from zraft.machine.levels import WITH_CLOCK, WITH_HIDDEN_ADDRESSES, WITH_OWN_STACK_LIMIT
from zraft.machine.limits import BatchStack
from zraft.machine.objects.addressed import is_addressed
from zraft.machine.sections import Section
from zraft.machine.sessions import SessionGate, StoredResult
from zraft.machine.state import ReplicaState, RightsObserver
from zraft.protocol.client import Code
from zraft.protocol.entries import Entry, decode_entry

if TYPE_CHECKING:
    from zraft.machine.durable.directories import Directories

INTERRUPTED_NS = 60 * 10**9  # for which an interrupted query is not run again
FIRST_LOOKAHEAD = 256  # entries that a plan of long commands may cover, until one ends early
MIN_PUTS = 8  # in a row, to be worth a batch of their own among other commands

_COMMAND = int(EntryType.COMMAND)  # plain numbers: comparing with an enum's member is slower
_USER = attrgetter("user")
_TYPE_AND_TERM = attrgetter("type", "term")
_LOG_TIME, _SESSION_OF, _BODY = attrgetter("log_time_ms"), attrgetter("session"), attrgetter("body")
_OK, _INVALID = Code.OK, Code.INVALID
_TIME_QUERY = encode_time_query()


class Outcome(NamedTuple):
    """The result of an applied entry. `result` is empty if the entry has none.

    `index` is the entry at which the command ran: an earlier one for a retry, and 0 if it never
    ran.
    """

    type: int
    term: int
    code: Code
    result: bytes
    index: int  # type: ignore[assignment]  # a field, not tuple.index


class BatchOutcome(NamedTuple):
    """The results of consecutive entries of one term, from `first_index` on.

    A refusal or a retry ends a batch. So all entries but the `last` ran at their index, and are OK.
    """

    first_index: int
    results: list[bytes]
    last: Outcome


@dataclass(slots=True)
class CommittedEntries:
    """The committed entries of one `Ready`, and the position of the next one to apply."""

    entries: Entries
    position: int = 0


def _batcher_of(machine: StateMachine) -> AppliesBatches[Any] | None:
    """Return the machine if it applies batches. A subclass does not: plans would skip `apply`."""
    return machine if type(machine) is KV else None


class Replica(ReplicaState):
    """Applies entries to a machine. It is never reset: a node that lost its state makes another."""

    def __init__(
        self,
        machine: StateMachine,
        on_error: OnError | None = None,
        objects: Sequence[type] = (),
        directories: Directories | None = None,
        *,
        wall_time_ns: Callable[[], int] = lambda: 0,
        cluster_time_ms: Callable[[], tuple[int, int]] | None = None,
        observer: RightsObserver | None = None,
        on_release: Callable[[Rollout | None], None] = lambda _: None,
    ) -> None:
        """Start before the first entry.

        Args:
            on_error: called with each exception that is a bug in the machine.
            objects: the classes that the log may put beside the built-in store.
            directories: for the files of durable machines; temporary ones by default.
            cluster_time_ms: returns the bounds that answer a `TimeQuery`. No entry sees them.
            on_release: called before a release or a restore, with `missed_rollout`. It may raise.
        """
        super().__init__(machine, on_error, objects, directories, observer, on_release=on_release)
        self.wall_time_ns = wall_time_ns
        """This node's wall clock. No entry's result depends on it."""
        self.is_mid_call = False
        """Whether the user's code is on the stack, and waits for an inner iteration to end."""
        self._batcher = _batcher_of(self._machine)
        self._cluster_time_ms = cluster_time_ms
        self._on_error = on_error
        self._lookahead = FIRST_LOOKAHEAD
        self._batch_results: list[bytes] = []  # of the last batch of commands, as far as it has got
        self._unfinished: Steps[BatchOutcome] | None = None
        self._digest_before = 0  # of the state before the unfinished entry
        self._query_ctx = Ctx(0, 0, 0)
        self._interrupted: dict[bytes, tuple[int, bytes]] = {}  # query: since when, and its answer

    @property
    def machine(self) -> StateMachine:
        """The state machine. A replay swaps it for an entry that is to be skipped."""
        return self._machine

    @machine.setter
    def machine(self, machine: StateMachine) -> None:
        self._machine, self._batcher = machine, _batcher_of(machine)

    # Entries

    def apply(self, index: int, payload: bytes) -> Outcome:
        """Apply the entry `index`, which follows the last one, and return its outcome.

        Raises:
            LevelError: it raises the level beyond what this version knows; nothing was applied.
        """
        outcome = self.start(index, [decode_entry(payload)], lambda: 0, 0)
        while outcome is None:
            outcome = self.resume()
        if self.durables is not None:
            self.durables.commit_full_groups()
        return outcome.last

    def start(
        self,
        index: int,
        entries: list[Entry],
        clock_ns: Callable[[], int],
        ends_ns: int,
    ) -> BatchOutcome | None:
        """Apply the first batch of `entries`: one entry at least, and no more after `ends_ns`.

        Returns:
            None if the first entry needs more steps; call `resume` for those.
        """
        first = entries[0]
        is_command, batcher = first.type == _COMMAND, self._batcher
        if is_command and batcher is not None and batcher.may_take_long(first.body):
            if is_addressed(first.body) and self._takes_objects:
                return self._apply_calls(index, entries, clock_ns, ends_ns)
            return self._start_long(index, entries, batcher)
        if first.log_time_ms >= self._next_sweep_ms:
            self._sweep(first.log_time_ms)
        if not is_command:
            ctx = new_record(Ctx, (index, first.term, first.log_time_ms))
            return self._finish(ctx, first.type, *self._change_tables(ctx, first))
        if len(entries) == 1:
            return self._apply_commands(index, entries, clock_ns, ends_ns)
        batch = self._first_batch(entries)
        if batcher is not None:
            bodies = [*map(_BODY, batch)]
            writes, results = batcher.plan_batch(bodies, batch[-1].log_time_ms)
            is_planned = len(writes) >= min(len(batch), MIN_PUTS)
            if is_planned and (
                not any(map(_USER, batch)) or self.guard.permits_puts(batch, writes)
            ):
                return self._apply_planned(index, batch, batcher, (writes, results))
            del batch[batcher.count_bounded(bodies) :]
        return self._apply_commands(index, batch, clock_ns, ends_ns)

    def _start_long[Write](
        self, index: int, entries: list[Entry], batcher: AppliesBatches[Write]
    ) -> BatchOutcome | None:
        """Do what `start` does, if the first command may take long."""
        first = entries[0]
        # The first one alone: each that has no plan would otherwise cost a pass over all entries.
        writes, results = batcher.plan_long_batch((first.body,), first.log_time_ms)
        if writes and first.log_time_ms < self._next_sweep_ms:
            batch = entries
            if len(entries) > 1:
                batch = self._first_batch(entries[: self._lookahead])
                writes, results = batcher.plan_long_batch(
                    [*map(_BODY, batch)], batch[-1].log_time_ms
                )
                # A plan costs a pass over its batch, however early a conflict ends it.
                least = self._lookahead if len(writes) == len(batch) else MIN_PUTS
                self._lookahead = max(least, 4 * len(writes))
            if any(map(_USER, batch)):
                del writes[self.guard.count_permitted(batch[: len(writes)]) :]
            if writes:
                return self._apply_planned(index, batch, batcher, (writes, results))
        self._digest_before = super().digest()
        self._unfinished = self._apply_in_steps(index, first, batcher)
        return self.resume()

    def resume(self) -> BatchOutcome | None:
        """Take one step of the partly applied entry; return its outcome after the last one."""
        assert self._unfinished is not None, "an entry was started"
        try:
            next(self._unfinished)
        except StopIteration as end:
            self._unfinished = None
            outcome: BatchOutcome = end.value
            return outcome
        return None

    def batch_so_far(self, first_index: int) -> BatchOutcome | None:
        """In an inner iteration, return the finished part of the batch from `first_index` on."""
        index, term, _ = self.applied
        if index < first_index:
            return None
        results = [*self._batch_results]
        return BatchOutcome(first_index, results, Outcome(_COMMAND, term, _OK, results[-1], index))

    def _first_batch(self, entries: list[Entry]) -> list[Entry]:
        """Return the first commands of one term, up to a sweep."""
        _, alike = next(groupby(entries, _TYPE_AND_TERM))
        batch = [*alike]
        # Log times never decrease.
        before_sweep = bisect_left(batch, self._next_sweep_ms, key=_LOG_TIME)
        return batch[:before_sweep]

    def _apply_commands(
        self, first_index: int, batch: list[Entry], clock_ns: Callable[[], int], ends_ns: int
    ) -> BatchOutcome:
        """Run commands, each with a request id only once, until one is refused or is a retry."""
        machine, sessions, is_guarded = self._machine, self.sessions, self._is_guarded
        # A runner guards the call itself. A second guard adds this caller's depth to the stack.
        needs_guard = is_guarded and (
            self.durables is None or self.level.number < WITH_OWN_STACK_LIMIT
        )
        stack = BatchStack() if needs_guard else None
        results = self._batch_results = []
        for index, entry in enumerate(batch, first_index):
            _, term, log_time_ms, session, sequence, _, body, user, stamp_ms, _ = entry
            ctx = new_record(Ctx, (index, term, log_time_ms))
            if is_guarded:  # only a user's code has stamps
                ctx.stamp_ms = stamp_ms
            begun = sessions.begin(entry) if session else None
            if isinstance(begun, StoredResult):
                ran_at, code, result = begun
            else:
                if user and (refusal := self.guard.command_refusal(user, body)):
                    ok, result = False, refusal
                else:
                    ok, result = apply_safely(
                        machine, ctx, body, self._on_error, guarded=needs_guard, stack=stack
                    )
                    self._machine_index = index  # an inner iteration of the next entry asks for it
                    if not ok and is_guarded and self.level.number >= WITH_HIDDEN_ADDRESSES:
                        result = hide_addresses(result)
                ran_at, code = index, _OK if ok else _INVALID
                if begun is not None:
                    sessions.keep(begun, sequence, new_record(StoredResult, (index, code, result)))
            self._note(ctx, code, result, machine.digest())
            results.append(result)
            if code or ran_at != index or clock_ns() >= ends_ns:  # one may take milliseconds
                break
        self._machine_index = index
        last = new_record(Outcome, (_COMMAND, term, code, result, ran_at))
        return new_record(BatchOutcome, (first_index, results, last))

    def _apply_calls(
        self, first_index: int, entries: list[Entry], clock_ns: Callable[[], int], ends_ns: int
    ) -> BatchOutcome:
        """Do what `_apply_commands` does, for the first commands for classes beside the store.

        Any of them may end the batch, so this does not look ahead for its end.
        """
        first = entries[0]
        if first.log_time_ms >= self._next_sweep_ms:
            self._sweep(first.log_time_ms)
        batch_term, next_sweep_ms = first.term, self._next_sweep_ms
        sessions, objects, stack = self.sessions, self.objects, BatchStack()
        store = cast("KV", self._machine)
        created, store_digest = store.created, store.digest()  # no call changes the store
        results = self._batch_results = []
        for index, entry in enumerate(entries, first_index):
            kind, term, log_time_ms, session, sequence, _, body, user, stamp_ms, _ = entry
            is_call = kind == _COMMAND and body.startswith(CALL_HEAD)  # `is_addressed`
            if not is_call or term != batch_term or log_time_ms >= next_sweep_ms:
                break
            ctx = new_record(Ctx, (index, term, log_time_ms))
            ctx.stamp_ms = stamp_ms
            begun = sessions.begin(entry) if session else None
            if isinstance(begun, StoredResult):
                ran_at, code, result = begun
            else:
                if user and (refusal := self.guard.command_refusal(user, body)):
                    ok, result = False, refusal
                else:
                    ok, result = objects.apply(ctx, body, created, stack)
                    self._tables = self.rights_digest + objects.digest
                ran_at, code = index, _OK if ok else _INVALID
                if begun is not None:
                    sessions.keep(begun, sequence, new_record(StoredResult, (index, code, result)))
            self._note(ctx, code, result, store_digest)
            results.append(result)
            if code or ran_at != index or clock_ns() >= ends_ns:
                break
        last = new_record(Outcome, (_COMMAND, batch_term, code, result, ran_at))
        return new_record(BatchOutcome, (first_index, results, last))

    def _apply_planned[Write](
        self,
        first_index: int,
        batch: list[Entry],
        batcher: AppliesBatches[Write],
        plan: Plan[Write],
    ) -> BatchOutcome:
        """Do what `_apply_commands` does, step by step for all the planned commands of a batch."""
        writes, results = plan
        if any(map(_SESSION_OF, batch)):
            gate = SessionGate(self.sessions)
            admitted = gate.admit(first_index, batch, writes, results)
            states = batcher.apply_planned(admitted)
            admitted.close()
            tables, known = gate.digests, gate.known
        else:
            states = batcher.apply_planned(writes)
            tables, known = [self.sessions.digest] * len(states), None
        del results[len(states) :]
        running, rest = self._running, self._tables + 1
        digests = [
            running := (running * MULTIPLIER + (index << 32 ^ crc) + state + table + rest) & MASK
            for index, crc, state, table in zip(
                count(first_index), map(crc32, results), states, tables
            )
        ]  # as in `_note`
        self._running = running
        self.history.values.extend(digests)
        # The batch ends with the last write, or with the retry or refusal that follows it.
        position = len(results) - (known is None)
        ctx = Ctx(first_index + position, batch[0].term, batch[position].log_time_ms)
        if known is None:
            self.applied, known = ctx, StoredResult(ctx.index, _OK, results[-1])
        else:
            self._note(ctx, known.code, known.result, self._machine.digest())
            results.append(known.result)
        last = Outcome(_COMMAND, ctx.term, known.code, known.result, known.index)
        return BatchOutcome(first_index, results, last)

    def _apply_in_steps[Write](
        self, index: int, entry: Entry, batcher: AppliesBatches[Write]
    ) -> Steps[BatchOutcome]:
        """Apply a command of the store that may take long, as a batch of one."""
        _, term, log_time_ms, session, sequence, _, body, user, _, _ = entry
        ctx = new_record(Ctx, (index, term, log_time_ms))
        if log_time_ms >= self._next_sweep_ms:
            self._sweep(log_time_ms)
        begun = self.sessions.begin(entry) if session else None
        if isinstance(begun, StoredResult):
            return self._finish(ctx, _COMMAND, *begun)
        if user and (refusal := self.guard.command_refusal(user, body)):
            ok, result = False, refusal
        else:
            steps = batcher.apply_in_steps(ctx, body)
            ok, result = yield from apply_steps_safely(steps, ctx, self._on_error)
        code = _OK if ok else _INVALID
        if begun is not None:
            self.sessions.keep(begun, sequence, new_record(StoredResult, (index, code, result)))
        return self._finish(ctx, _COMMAND, index, code, result)

    def _finish(
        self, ctx: Ctx, entry_type: int, ran_at: int, code: Code, result: bytes
    ) -> BatchOutcome:
        """Record an applied entry, and return its outcome as a batch of one."""
        self._note(ctx, code, result, self._machine.digest())
        last = new_record(Outcome, (entry_type, ctx.term, code, result, ran_at))
        return new_record(BatchOutcome, (ctx.index, [result], last))

    def free_compacted(self, clock_ns: Callable[[], int], slice_ns: int) -> bool:
        """Free the store's compacted changes for a time slice; return whether some may be left."""
        store = self._machine
        if not isinstance(store, KV) or self.is_mid_entry or not store.free_compacted():
            return False
        ends_ns = clock_ns() + slice_ns
        while store.free_compacted():
            if clock_ns() >= ends_ns:
                return True
        return False

    # Queries

    @property
    def is_readable(self) -> bool:
        """Whether all of the state is at `applied`. Durable machines' files may be elsewhere."""
        if self._unfinished is not None or self.is_mid_call:
            return False
        return self.durables is None or self.durables.are_current

    def awaits_files(self, query: bytes) -> bool:
        """Return whether a query may read files that are not at `applied`."""
        if self.durables is None or self.durables.are_current:
            return False
        return self.runs_users_code or is_addressed(query)

    def query(self, request: bytes) -> tuple[Code, bytes]:
        """Answer a read-only request from the state as it is now.

        A query that was interrupted is refused for a while without another try: its client has
        repeated it in the meantime, and each copy would block the node as long again.
        """
        assert self._unfinished is None, "no query sees half of an entry"
        if self._interrupted:
            now_ns = self.wall_time_ns()  # log time stands still in an idle cluster
            self._interrupted = {
                query: was
                for query, was in self._interrupted.items()
                if 0 <= now_ns - was[0] < INTERRUPTED_NS
            }
            if request in self._interrupted:
                return _INVALID, self._interrupted[request][1]
        if request == _TIME_QUERY and self._cluster_time_ms and isinstance(self._machine, KV):
            bounds_ms, is_held = self._cluster_time_ms(), self.hold is not None
            return _OK, encode_result((self._machine.revision, *bounds_ms, is_held))
        if self.runs_users_code:
            ok, answer = query_safely(self._machine, self.query_ctx(), request, self._on_error)
        elif request.startswith(CALL_HEAD):  # `is_addressed`, without a call for each get
            ok, answer = self.objects.query(self.query_ctx(), request)
        else:
            ok, answer = query_store_safely(self._machine, self.applied, request, self._on_error)
        if ok:
            return _OK, answer
        self.note_refusal(request, answer)
        return _INVALID, answer

    def note_refusal(self, request: bytes, refusal: bytes) -> None:
        """Remember a query if it was interrupted, here or in the worker."""
        if refusal.startswith(INTERRUPTED.encode()):
            self._interrupted[request] = self.wall_time_ns(), refusal

    def query_ctx(self) -> Ctx:
        """Return the position of the last applied entry, with this node's own wall clock."""
        if self._query_ctx != self.applied:  # else the next query goes on drawing new numbers
            self._query_ctx = Ctx(*self.applied)
        if self.level.number >= WITH_CLOCK:
            self._query_ctx.stamp_ms = stamp_of(self.wall_time_ns())
        return self._query_ctx

    # The state while an entry is partly applied

    @property
    def is_mid_entry(self) -> bool:
        """Whether an entry is partly applied. Do not query the machine or start a snapshot then."""
        return self._unfinished is not None or self.is_mid_call

    @property
    def has_digest(self) -> bool:
        """Whether `digest` covers the machine's state, and not only results and sessions."""
        # Only the store and databases leave an entry unfinished, and must not be asked then.
        return self.is_mid_entry or self._machine.digest() is not None

    def digest(self) -> int:
        """Return the 64-bit hash of all results so far and of the state at `applied`."""
        return super().digest() if self._unfinished is None else self._digest_before

    def snapshot(self) -> Iterator[Section]:
        """See `ReplicaState.snapshot`."""
        assert not self.is_mid_entry, "no snapshot holds half of an entry"
        return super().snapshot()

    def restore_in_steps(self, applied: Ctx, sections: Iterable[Section]) -> Steps[list[object]]:
        """Finish a partly applied entry, and then restore; see `ReplicaState.restore_in_steps`."""
        while self._unfinished is not None:  # the old state answers queries until the last step
            self.resume()
            yield
        return (yield from super().restore_in_steps(applied, sections))
