"""The replica: a state machine with its client sessions, authorized keys, users, level and digest.

`Replica` applies each committed entry exactly once, in order. It dispatches the entry by its type,
and returns an `Outcome` that is the same on every node, including the machine's errors. A command
with a request id (session, sequence) runs once; a retry gets the first outcome (`SessionTable`).

    runs       consecutive commands of one term are applied in one loop; a single command is a run
               of one. Where a log is cut into runs differs from node to node, and changes no
               result, digest or snapshot
    snapshot   sections, in this order: "sessions" (a header with the running digest, then the
               client sessions), from level 3 on "access" (the authorized keys), "users" if there
               ever were any, "hold" during a hold, "objects" if classes live beside the store, then
               "machine" (the machine's own chunks). "moved" follows if the state comes from another
               cluster and no entry has been applied since
    checkpoint a snapshot without the files of durable machines; its first section says so
    digest     a running hash over (index, code, result, the hashes of the tables and of the
               machine's state) after every entry. It is equal on all nodes at one index, and is
               restored from a snapshot, so two nodes that ever had a different result or state
               differ permanently. `history` keeps the last few thousand, to find where they
               diverged
    objects    the replica, not the store, runs the calls to classes beside the store
               (`ObjectTable`), in runs of their own. It looks for them only where puts do not go

The running hash is a 64-bit multiply-and-add over CRC-32s. It detects mistakes, not attacks, and is
equal for every Python version and PYTHONHASHSEED. A cryptographic hash would be cheap enough only
over batches; the digest would then exist only at their ends, and its inner state could not be
stored in a snapshot.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, count, groupby, repeat
from operator import attrgetter
from typing import TYPE_CHECKING, Any, NamedTuple, cast
from zlib import crc32

from zraft.core.model import Entries, EntryType, SnapshotMeta
from zraft.core.records import new_record
from zraft.errors import DecodeError, VersionError
from zraft.machine.access import KeyTable
from zraft.machine.apply import (
    INTERRUPTED,
    OnError,
    apply_safely,
    apply_steps_safely,
    hide_addresses,
    query_safely,
    query_store_safely,
    restore_safely,
    snapshot_safely,
)
from zraft.machine.base import Ctx, StateMachine, Steps, run_steps, stamp_of
from zraft.machine.digests import DigestHistory
from zraft.machine.hashing import MASK, MULTIPLIER
from zraft.machine.holds import Hold, changed_hold, decode_hold_change, freeze_hold, thaw_hold
from zraft.machine.kv.commands import CALL_HEAD
from zraft.machine.kv.store import KV
from zraft.machine.levels import (
    FIRST,
    WITH_CLOCK,
    WITH_GUARDED_COMMANDS,
    WITH_HIDDEN_ADDRESSES,
    WITH_HOLDS,
    WITH_KEYS,
    WITH_OBJECTS,
    WITH_USERS,
    Level,
    Levelled,
    Relocatable,
    Versioned,
    check_level,
    decode_class_version,
    decode_level,
    encode_level,
    leap,
)
from zraft.machine.limits import RunStack
from zraft.machine.objects.addressed import is_addressed
from zraft.machine.objects.table import ObjectTable
from zraft.machine.rights.guard import Guard
from zraft.machine.rights.table import UserTable
from zraft.machine.runs import AppliesRuns, Plan, Write
from zraft.machine.sessions import SWEEP_MS, SessionGate, SessionTable, StoredResult
from zraft.protocol.client import Code
from zraft.protocol.entries import Entry, decode_entry, naturals, pack, unpack

if TYPE_CHECKING:
    from zraft.machine.durable.directories import Directories
    from zraft.machine.durable.runners import DurableRunners
    from zraft.machine.objects.machine import ObjectMachine

FORMAT = 2  # of the section "sessions"; 1, without a level, is what level 1 has
SESSIONS = "sessions"
ACCESS = "access"
USERS = "users"
HOLD = "hold"
OBJECTS = "objects"
MACHINE = "machine"
MOVED = "moved"
CHECKPOINT = "checkpoint"
MOVED_TO = "moved-to"
_SECTIONS = {CHECKPOINT, SESSIONS, ACCESS, USERS, HOLD, OBJECTS, MACHINE, MOVED, MOVED_TO}
INTERRUPTED_MS = 60_000  # of log time, for which an interrupted query is not run again
FIRST_LOOKAHEAD = 256  # entries that a plan of long commands may cover, until one ends early
MIN_PUTS = 8  # in a row, to be worth a run of their own among other commands

_COMMAND = int(EntryType.COMMAND)  # plain numbers: comparing with an enum's member is slower
_SESSION = int(EntryType.SESSION)
_LEVEL = int(EntryType.LEVEL)
_ACCESS = int(EntryType.ACCESS)
_USERS = int(EntryType.USERS)
_HOLD = int(EntryType.HOLD)
_USER = attrgetter("user")
_TYPE_AND_TERM = attrgetter("type", "term")
_LOG_TIME, _SESSION_OF, _BODY = attrgetter("log_time_ms"), attrgetter("session"), attrgetter("body")
_OK, _INVALID = Code.OK, Code.INVALID

Section = tuple[str, bytes]
"""One chunk of a snapshot, and the section that it belongs to."""

MARK: Section = MOVED, b"1"
"""The last section of a state that bootstraps a new cluster."""


def moved_to(revision: int) -> Section:
    """Return what replaces `MARK` if the built-in store is to begin at a given revision."""
    return MOVED_TO, revision.to_bytes(8)


def in_new_cluster(meta: SnapshotMeta) -> SnapshotMeta:
    """Return a snapshot's metadata for a new cluster, at an index past all those of the lost one.

    Session and lease ids are indexes, and a user's machine may derive tokens from them.
    """
    index = leap(meta.index)
    digest = meta.digest + (index - meta.index) * MULTIPLIER**3  # its weight in `Replica.digest`
    return meta._replace(index=index, digest=digest & MASK)


def held_for_restore(
    sections: Iterable[Section], start: SnapshotMeta, *, runs_users_code: bool
) -> Iterator[Section]:
    """Yield a backup's sections, with a new hold if the state has classes or a user's machine.

    The class may have changed since the backup. The first leader records its shape, and releases.
    """
    hold = Hold(start.index, start.log_time_ms, start.log_time_ms, old_builds=())
    level, is_due = None, True
    for name, chunk in sections:
        if level is None and name == SESSIONS:
            level = level_in(chunk)
        if is_due and (name == OBJECTS or (name == MACHINE and runs_users_code)):
            is_due = False
            if level is not None and level.number >= WITH_HOLDS:
                yield from zip(repeat(HOLD), freeze_hold(hold))
        if name != HOLD:
            yield name, chunk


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


class RunOutcome(NamedTuple):
    """The results of consecutive entries of one term, from `first_index` on.

    A refusal or a retry ends a run. So all entries but the `last` ran at their index, and are OK.
    """

    first_index: int
    results: list[bytes]
    last: Outcome


@dataclass(slots=True)
class ApplyBatch:
    """A batch of committed entries, and the position of the next one to apply."""

    entries: Entries
    position: int = 0


def _runs_of(machine: StateMachine) -> AppliesRuns[Any] | None:
    """Return the machine if it applies runs. A subclass does not: plans would skip its `apply`."""
    return machine if type(machine) is KV else None


def _open_durables(
    machine: StateMachine,
    objects: Sequence[Any],
    directories: Directories | None,
    on_error: OnError | None,
) -> DurableRunners | None:
    """Open the machines whose state is on disk. Without one, none of their code is imported."""
    kinds = [kind for kind in objects if hasattr(kind, "_zraft_durable")]
    machines = {kind.__name__: kind._zraft_durable(kind) for kind in kinds}
    if hasattr(type(machine), "_zraft_durable"):
        machines[MACHINE] = machine
    if not machines:
        return None
    from zraft.machine.durable.runners import DurableRunners

    return DurableRunners(machines, directories, on_error)


class Replica:
    """Applies entries to a machine. It is never reset: a node that lost its state makes another."""

    def __init__(
        self,
        machine: StateMachine,
        on_error: OnError | None = None,
        objects: Sequence[type] = (),
        directories: Directories | None = None,
    ) -> None:
        """Start before the first entry.

        Args:
            on_error: called with each exception that is a bug in the machine.
            objects: the classes that the log may put beside the built-in store.
            directories: for the files of durable machines; temporary ones by default.
        """
        self.durables = _open_durables(machine, objects, directories, on_error)
        runners = {} if self.durables is None else self.durables.by_name
        machine = machine if objects else runners.get(MACHINE, machine)
        self.is_from_checkpoint = False
        self._machine, self._runs = machine, _runs_of(machine)
        self.applied = Ctx(0, 0, 0)
        """Index, term and log time of the last applied entry."""
        self.wall_time_ns: Callable[[], int] = lambda: 0
        """This node's wall clock, which a server sets. No entry's result depends on it."""
        self._query_ctx = Ctx(0, 0, 0)
        self.level = FIRST
        """The level in force for the next entry."""
        self.history = DigestHistory()
        """The running digest after each of the last entries."""
        self.sessions = SessionTable()
        self.keys = KeyTable()
        self.before_keys_change: Callable[[Ctx, bytes], None] | None = None
        """Gets the body of each ACCESS entry, while a key that it revokes is still known."""
        self.guard = Guard(machine if type(machine) is KV else None)
        self.objects = ObjectTable(objects, on_error, runners)
        self.rights_digest = 0
        """The hash of the access keys and the users, which changes with either."""
        self.hold: Hold | None = None
        """The hold in force, if any."""
        self._machine_index = 0  # the last entry that may have reached the machine
        self._tables = 0  # the digests of keys, users and objects, added once for many entries
        self.runs_users_code = self._runs is None
        """The built-in store needs no guards, and would only be slower with them."""
        assert not (objects and self.runs_users_code), "the settings do not allow it"
        self._is_guarded = False
        self._interrupted: dict[bytes, tuple[int, bytes]] = {}  # query: until when, and its answer
        self._on_error = on_error
        if isinstance(machine, Versioned):
            machine.report_to(on_error)
        self._running = 0
        self._lookahead = FIRST_LOOKAHEAD
        self._next_sweep_ms = SWEEP_MS
        self._mark: Section | None = None  # of a restore, until the machine is told of it
        self.is_mid_call = False
        """Whether the user's code is on the stack, and waits for an inner turn to end."""
        self._run_results: list[bytes] = []  # of the last run of commands, as far as it has got
        self._unfinished: Steps[RunOutcome] | None = None
        self._digest_before = 0  # of the state before the unfinished entry

    @property
    def machine(self) -> StateMachine:
        """The state machine. A replay swaps it for an entry that is to be skipped."""
        return self._machine

    @machine.setter
    def machine(self, machine: StateMachine) -> None:
        self._machine, self._runs = machine, _runs_of(machine)

    @property
    def classes(self) -> Mapping[str, ObjectMachine]:
        """The loaded classes by name; "" is that of a class that is the whole machine."""
        if self.runs_users_code and isinstance(self._machine, Versioned):
            return {"": cast("ObjectMachine", self._machine)}
        return self.objects.loaded

    @property
    def has_users_code(self) -> bool:
        """Whether the machine is a user's, or classes are loaded beside the store."""
        return self.runs_users_code or bool(self.objects.loaded)

    @property
    def last_call_index(self) -> int:
        """The last entry that reached the user's code, or 0. After a restore it may be too high."""
        indices = {name: self.objects.changed_at(name) for name in self.objects.loaded}
        if self.runs_users_code:
            indices[MACHINE] = self._machine_index
        if self.durables is not None:
            indices |= {runner.name: runner.last_index for runner in self.durables}
        return max(indices.values(), default=0)

    @property
    def users(self) -> UserTable:
        """The users and roles."""
        return self.guard.table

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

    def close(self) -> None:
        """Close the files of durable machines, if there are any."""
        if self.durables is not None:
            self.durables.close()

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

    @property
    def is_mid_entry(self) -> bool:
        """Whether an entry is partly applied. Do not query the machine or start a snapshot then."""
        return self._unfinished is not None or self.is_mid_call

    def start(
        self,
        index: int,
        entries: list[Entry],
        clock_ns: Callable[[], int],
        ends_ns: int,
    ) -> RunOutcome | None:
        """Apply the first run of `entries`: one entry at least, and no more after `ends_ns`.

        Returns:
            None if the first entry needs more steps; call `resume` for those.
        """
        first = entries[0]
        is_command, runs = first.type == _COMMAND, self._runs
        if is_command and runs is not None and runs.may_take_long(first.body):
            if is_addressed(first.body) and self._takes_objects:
                return self._apply_calls(index, entries, clock_ns, ends_ns)
            return self._start_long(index, entries, runs)
        if first.log_time_ms >= self._next_sweep_ms:
            self._sweep(first.log_time_ms)
        if not is_command:
            return self._apply_own(index, first)
        if len(entries) == 1:
            return self._apply_commands(index, entries, clock_ns, ends_ns)
        run = self._first_run(entries)
        if runs is not None:
            bodies = [*map(_BODY, run)]
            writes, results = runs.plan_run(bodies, run[-1].log_time_ms)
            is_planned = len(writes) >= min(len(run), MIN_PUTS)
            if is_planned and (not any(map(_USER, run)) or self.guard.permits_puts(run, writes)):
                return self._apply_planned(index, run, runs, (writes, results))
            del run[runs.count_bounded(bodies) :]
        return self._apply_commands(index, run, clock_ns, ends_ns)

    def _start_long(
        self, index: int, entries: list[Entry], runs: AppliesRuns[Write]
    ) -> RunOutcome | None:
        """Do what `start` does, if the first command may take long."""
        first = entries[0]
        # The first one alone: each that has no plan would otherwise cost a pass over all entries.
        writes, results = runs.plan_long_run((first.body,), first.log_time_ms)
        if writes and first.log_time_ms < self._next_sweep_ms:
            run = entries
            if len(entries) > 1:
                run = self._first_run(entries[: self._lookahead])
                writes, results = runs.plan_long_run([*map(_BODY, run)], run[-1].log_time_ms)
                # A plan costs a pass over its run, however early a conflict ends it.
                least = self._lookahead if len(writes) == len(run) else MIN_PUTS
                self._lookahead = max(least, 4 * len(writes))
            if any(map(_USER, run)):
                del writes[self.guard.count_permitted(run[: len(writes)]) :]
            if writes:
                return self._apply_planned(index, run, runs, (writes, results))
        self._digest_before = self.digest()
        self._unfinished = self._apply_in_steps(index, first, runs)
        return self.resume()

    def resume(self) -> RunOutcome | None:
        """Take one step of the partly applied entry; return its outcome after the last one."""
        assert self._unfinished is not None, "an entry was started"
        try:
            next(self._unfinished)
        except StopIteration as end:
            self._unfinished = None
            outcome: RunOutcome = end.value
            return outcome
        return None

    def run_so_far(self, first_index: int) -> RunOutcome | None:
        """During an inner turn, return the finished part of the run from `first_index` on."""
        index, term, _ = self.applied
        if index < first_index:
            return None
        results = [*self._run_results]
        return RunOutcome(first_index, results, Outcome(_COMMAND, term, _OK, results[-1], index))

    def _first_run(self, entries: list[Entry]) -> list[Entry]:
        """Return the first commands of one term, up to a sweep."""
        _, alike = next(groupby(entries, _TYPE_AND_TERM))
        run = [*alike]
        before_sweep = bisect_left(run, self._next_sweep_ms, key=_LOG_TIME)  # times never decrease
        return run[:before_sweep]

    def _apply_commands(
        self, first_index: int, run: list[Entry], clock_ns: Callable[[], int], ends_ns: int
    ) -> RunOutcome:
        """Run commands, each with a request id only once, until one is refused or is a retry."""
        machine, sessions, is_guarded = self._machine, self.sessions, self._is_guarded
        stack = RunStack() if is_guarded else None
        results = self._run_results = []
        for index, entry in enumerate(run, first_index):
            _, term, log_time_ms, session, sequence, ack_below, body = entry
            user = entry.user
            ctx = new_record(Ctx, (index, term, log_time_ms))
            if is_guarded:  # only a user's code has stamps
                ctx.stamp_ms = entry.stamp_ms
            begun = (
                sessions.begin(session, sequence, ack_below, log_time_ms, user) if session else None
            )
            if isinstance(begun, StoredResult):
                ran_at, code, result = begun
            else:
                if user and (refusal := self.guard.command_refusal(user, body)):
                    ok, result = False, refusal
                else:
                    ok, result = apply_safely(
                        machine, ctx, body, self._on_error, guarded=is_guarded, stack=stack
                    )
                    self._machine_index = index  # an inner turn of the next entry asks for it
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
        return new_record(RunOutcome, (first_index, results, last))

    def _apply_calls(
        self, first_index: int, entries: list[Entry], clock_ns: Callable[[], int], ends_ns: int
    ) -> RunOutcome:
        """Do what `_apply_commands` does, for the first commands for classes beside the store.

        Any of them may end the run, so this does not look ahead for its end.
        """
        first = entries[0]
        if first.log_time_ms >= self._next_sweep_ms:
            self._sweep(first.log_time_ms)
        run_term, next_sweep_ms = first.term, self._next_sweep_ms
        sessions, objects, stack = self.sessions, self.objects, RunStack()
        store = cast("KV", self._machine)
        created, store_digest = store.created, store.digest()  # no call changes the store
        results = self._run_results = []
        for index, entry in enumerate(entries, first_index):
            entry_type, term, log_time_ms, session, sequence, ack_below, body = entry
            is_call = entry_type == _COMMAND and body.startswith(CALL_HEAD)  # `is_addressed`
            if not is_call or term != run_term or log_time_ms >= next_sweep_ms:
                break
            user = entry.user
            ctx = new_record(Ctx, (index, term, log_time_ms))
            ctx.stamp_ms = entry.stamp_ms
            begun = (
                sessions.begin(session, sequence, ack_below, log_time_ms, user) if session else None
            )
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
        last = new_record(Outcome, (_COMMAND, run_term, code, result, ran_at))
        return new_record(RunOutcome, (first_index, results, last))

    def _apply_planned(
        self, first_index: int, run: list[Entry], runs: AppliesRuns[Write], plan: Plan[Write]
    ) -> RunOutcome:
        """Do what `_apply_commands` does, step by step for all the planned commands of a run."""
        writes, results = plan
        if any(map(_SESSION_OF, run)):
            gate = SessionGate(self.sessions)
            states = runs.apply_planned(gate.admit(first_index, run, writes, results))
            tables, known = gate.digests, gate.known
        else:
            states = runs.apply_planned(writes)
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
        # The run ends with the last write, or with the retry or refusal that follows it.
        position = len(results) - (known is None)
        ctx = Ctx(first_index + position, run[0].term, run[position].log_time_ms)
        if known is None:
            self.applied, known = ctx, StoredResult(ctx.index, _OK, results[-1])
        else:
            self._note(ctx, known.code, known.result, self._machine.digest())
            results.append(known.result)
        last = Outcome(_COMMAND, ctx.term, known.code, known.result, known.index)
        return RunOutcome(first_index, results, last)

    def _apply_in_steps(
        self, index: int, entry: Entry, runs: AppliesRuns[Write]
    ) -> Steps[RunOutcome]:
        """Apply a command of the store that may take long, as a run of one."""
        _, term, log_time_ms, session, sequence, ack_below, body = entry
        user = entry.user
        ctx = new_record(Ctx, (index, term, log_time_ms))
        if log_time_ms >= self._next_sweep_ms:
            self._sweep(log_time_ms)
        begun = (
            self.sessions.begin(session, sequence, ack_below, log_time_ms, user)
            if session
            else None
        )
        if isinstance(begun, StoredResult):
            return self._finish(ctx, _COMMAND, *begun)
        if user and (refusal := self.guard.command_refusal(user, body)):
            ok, result = False, refusal
        else:
            steps = runs.apply_in_steps(ctx, body)
            ok, result = yield from apply_steps_safely(steps, ctx, self._on_error)
        code = _OK if ok else _INVALID
        if begun is not None:
            self.sessions.keep(begun, sequence, new_record(StoredResult, (index, code, result)))
        return self._finish(ctx, _COMMAND, index, code, result)

    @property
    def _takes_objects(self) -> bool:
        return not self.runs_users_code and self.level.number >= WITH_OBJECTS

    def _add_tables(self) -> None:
        """Call this after `keys`, `users` or `objects` may have changed."""
        rights = self.keys.digest + self.users.digest
        self.rights_digest = rights & MASK
        self._tables = rights + self.objects.digest

    def _apply_own(self, index: int, entry: Entry) -> RunOutcome:
        """Apply an entry that is not for the machine, as a run of one."""
        entry_type, term, log_time_ms, session, sequence, _, body = entry
        user = entry.user
        ctx = new_record(Ctx, (index, term, log_time_ms))
        ran_at, code, result = index, _OK, b""
        if entry_type == _SESSION:
            ran_at, code, result = self.sessions.run(
                index, log_time_ms, (session, sequence, body), user
            )
        elif entry_type == _LEVEL:
            self._raise_level(index, decode_level(body))
            ctx.stamp_ms = entry.stamp_ms
            self._raise_version(body, ctx)
        elif entry_type == _ACCESS and self.level.number >= WITH_KEYS:
            if self.before_keys_change is not None:
                self.before_keys_change(ctx, body)
            code, result = self.keys.apply(log_time_ms, body, self.users.by_id)
        elif entry_type == _USERS and self.level.number >= WITH_USERS:
            ran_at, code, result = self._change_users(index, entry)
        elif entry_type == _HOLD and self.level.number >= WITH_HOLDS:
            self._change_hold(body, ctx)
        self._add_tables()
        return self._finish(ctx, entry_type, ran_at, code, result)

    def _change_users(self, index: int, entry: Entry) -> StoredResult:
        """Apply a USERS entry: like a command, once for its request id."""
        _, _, time_ms, session, sequence, ack_below, body = entry
        user = entry.user
        sessions = self.sessions
        begun = sessions.begin(session, sequence, ack_below, time_ms, user) if session else None
        if isinstance(begun, StoredResult):
            return begun
        outcome = StoredResult(index, *self.guard.change_users(user, body))
        if begun is not None:
            sessions.keep(begun, sequence, outcome)
        return outcome

    def _change_hold(self, body: bytes, ctx: Ctx) -> None:
        """Apply a HOLD entry; LevelError if it releases commands that a class here cannot run."""
        hold = changed_hold(self.hold, decode_hold_change(body), ctx)
        for machine in self.classes.values():
            if hold is None:
                machine.check(machine.logged, held=False)
            machine.is_held = hold is not None
        self.hold = hold

    def _finish(
        self, ctx: Ctx, entry_type: int, ran_at: int, code: Code, result: bytes
    ) -> RunOutcome:
        """Record an applied entry, and return its outcome as a run of one."""
        self._note(ctx, code, result, self._machine.digest())
        last = new_record(Outcome, (entry_type, ctx.term, code, result, ran_at))
        return new_record(RunOutcome, (ctx.index, [result], last))

    def _note(self, ctx: Ctx, code: Code, result: bytes, machine_digest: int | None) -> None:
        """Add an applied entry to the running digest."""
        state = self.sessions.digest + self._tables + (machine_digest or 0)
        mixed = (ctx.index << 32 ^ crc32(result, code)) + state
        self._running = running = (self._running * MULTIPLIER + mixed + 1) & MASK
        self.history.append(running)
        self.applied = ctx

    def _raise_level(self, index: int, level: Level) -> None:
        """Put a level in force from the next entry on. Two leaders may raise it to the same one."""
        check_level(level, f"the entry {index}")
        self._set_level(max(self.level, level))

    def _raise_version(self, body: bytes, ctx: Ctx) -> None:
        """Put the version of a class in force, if a LEVEL entry names one."""
        if isinstance(self._machine, Versioned):
            if version := decode_class_version(body):
                self._machine.raise_version(version, ctx)
                self._machine_index = ctx.index
        elif self._takes_objects and (version := decode_class_version(body)) and version.name:
            self.objects.raise_version(version, ctx)

    def _set_level(self, level: Level) -> None:
        self.level, self.guard.level = level, level.number
        self.objects.set_level(level.number)
        self._is_guarded = self.runs_users_code and level.number >= WITH_GUARDED_COMMANDS
        if isinstance(self._machine, Levelled):
            self._machine.level = level.number

    def _sweep(self, log_time_ms: int) -> None:
        """Expire sessions and authorized keys, once in each second of log time."""
        if self._mark is not None:
            (section, chunk), self._mark = self._mark, None
            if section == MOVED_TO and isinstance(self._machine, KV):
                self._machine.move_to(int.from_bytes(chunk), log_time_ms)
            elif isinstance(self._machine, Relocatable):
                self._machine.on_new_cluster(log_time_ms)
        self.sessions.sweep(log_time_ms)
        self.keys.sweep(log_time_ms)
        self._add_tables()
        self._next_sweep_ms = (log_time_ms // SWEEP_MS + 1) * SWEEP_MS

    def query(self, request: bytes) -> tuple[Code, bytes]:
        """Answer a read-only request from the state as it is now.

        A query that was interrupted is refused for a while without another try: its client has
        repeated it in the meantime, and each copy would block the node as long again.
        """
        assert self._unfinished is None, "no query sees half of an entry"
        if self._interrupted:
            now_ms = self.applied.log_time_ms
            self._interrupted = {r: was for r, was in self._interrupted.items() if was[0] > now_ms}
            if request in self._interrupted:
                return _INVALID, self._interrupted[request][1]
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
            self._interrupted[request] = self.applied.log_time_ms + INTERRUPTED_MS, refusal

    def query_ctx(self) -> Ctx:
        """Return the position of the last applied entry, with this node's own wall clock."""
        if self._query_ctx != self.applied:  # else the next query goes on drawing new numbers
            self._query_ctx = Ctx(*self.applied)
        if self.level.number >= WITH_CLOCK:
            self._query_ctx.stamp_ms = stamp_of(self.wall_time_ns())
        return self._query_ctx

    @property
    def running_digest(self) -> int:
        """The running hash after `applied`, as in `history`."""
        return self._running

    @property
    def has_digest(self) -> bool:
        """Whether `digest` covers the machine's state, and not only results and sessions."""
        # Only the store and databases leave an entry unfinished, and must not be asked then.
        return self.is_mid_entry or self._machine.digest() is not None

    def digest(self) -> int:
        """Return the 64-bit hash of all results so far and of the state at `applied`."""
        if self._unfinished is not None:
            return self._digest_before
        tables = self.sessions.digest + self.keys.digest + self.users.digest + self.objects.digest
        parts = self._running, tables, self._machine.digest() or 0
        mixed = self.applied.index
        for part in parts:
            mixed = (mixed * MULTIPLIER + part) & MASK
        return mixed

    def snapshot(self) -> Iterator[Section]:
        """Return the state in chunks. It is frozen when this returns: apply may run between two.

        Raises:
            MachineError: the machine has no snapshot; now, or from the iterator.
        """
        assert not self.is_mid_entry, "no snapshot holds half of an entry"
        head = _encode_head(self._running, self.level)
        keys = [self.keys.freeze()] if self.level.number >= WITH_KEYS else []
        return chain(
            zip(repeat(SESSIONS), chain([head], self.sessions.freeze())),
            zip(repeat(ACCESS), keys),
            zip(repeat(USERS), self.users.freeze()),
            zip(repeat(HOLD), freeze_hold(self.hold)),
            zip(repeat(OBJECTS), self.objects.freeze()),
            zip(repeat(MACHINE), snapshot_safely(self._machine)),
            [self._mark] if self._mark else [],
        )

    def checkpoint(self) -> Iterator[Section]:
        """Return a snapshot that only this replica's durable machines can complete."""
        assert self.durables is not None, "there are files to leave out"
        with self.durables.without_files():
            return chain([(CHECKPOINT, b"1")], self.snapshot())

    def frozen_pieces(self) -> list[object]:
        """Before you drop an unfinished snapshot, take these containers, and free them in steps."""
        return self._machine.frozen_pieces() if isinstance(self._machine, KV) else []

    def restore(self, applied: Ctx, sections: Iterable[Section]) -> None:
        """Run all steps of `restore_in_steps`."""
        run_steps(self.restore_in_steps(applied, sections))

    def restore_in_steps(self, applied: Ctx, sections: Iterable[Section]) -> Steps[list[object]]:
        """Replace the state by a snapshot's, which was taken after the entry `applied`.

        The machine's chunks are streamed, so memory stays bounded. Nothing changes
        before the last step, which returns the pieces of the old state (see `RestoresInSteps`).

        Raises:
            DecodeError: these are not the sections of a snapshot; the state is as it was.
            LevelError: they need a newer version of zraft, or a class; the state is as it was.
            VersionError: a newer program wrote them; the state is as it was.
            MachineError: the machine refused them; its state is not defined any more.
        """
        while self._unfinished is not None:  # the old state answers queries until the last step
            self.resume()
            yield
        if self.durables is not None:
            self.durables.is_restoring = True
        parts = _Parts(sections)
        self.is_from_checkpoint = bool([*parts.of(CHECKPOINT)])
        running, level = _decode_head(next(parts.of(SESSIONS), b""))
        check_level(level, f"the log before the entry {applied.index}")
        sessions = SessionTable.thaw(parts.of(SESSIONS))
        keys = KeyTable.thaw(parts.of(ACCESS)) if level.number >= WITH_KEYS else KeyTable()
        users = UserTable.thaw(parts.of(USERS))
        self.guard.restored_table, self.guard.restored_index = users, applied.index
        hold = thaw_hold(parts.of(HOLD))
        is_held = hold is not None
        objects = yield from self.objects.thawed(parts.of(OBJECTS), applied.index, is_held=is_held)
        if "" in self.classes:
            self.classes[""].is_held = is_held
        machine = parts.of(MACHINE)
        old_pieces = yield from restore_safely(self._machine, machine)
        for _ in machine:  # it may have left some unread
            pass
        marks = [(name, chunk) for name in (MOVED, MOVED_TO) for chunk in parts.of(name)]
        self._mark = marks[-1] if marks else None
        if self.objects.loaded:
            old_pieces += self.objects.pieces()
        self._running, self.sessions, self.keys, self.objects = running, sessions, keys, objects
        self.guard.table = users
        self.hold = hold
        self._machine_index = applied.index
        self._add_tables()
        self._set_level(level)
        self.applied = applied
        self.history.restart(applied.index + 1)
        if self.durables is not None:
            self.durables.is_restoring = False
        self._next_sweep_ms = (applied.log_time_ms // SWEEP_MS + 1) * SWEEP_MS
        if self._mark is not None:
            self._next_sweep_ms = 0  # with the next entry, whichever it is
        return old_pieces


class _Parts:
    """The chunks of a snapshot, to be read section by section."""

    def __init__(self, sections: Iterable[Section]) -> None:
        self._rest = iter(sections)
        self._next = next(self._rest, None)

    def of(self, section: str) -> Iterator[bytes]:
        """Yield the chunks of a section until another begins; DecodeError for an unknown one."""
        while self._next is not None:
            name, chunk = self._next
            if name not in _SECTIONS:
                raise DecodeError(f'a snapshot has a section "{name}", which is not known here')
            if name != section:
                return
            self._next = next(self._rest, None)
            yield chunk


def level_in(head: bytes) -> Level:
    """Return the level in force in a snapshot, from its first chunk; DecodeError, VersionError."""
    return _decode_head(head)[1]


def _encode_head(running: int, level: Level) -> bytes:
    """Return the header of the sections: equal bytes for equal states, whatever version runs."""
    if level == FIRST:
        return pack([1, running])
    return pack([FORMAT, running, encode_level(level.number)])


def _decode_head(chunk: bytes) -> tuple[int, Level]:
    fields = unpack(chunk)
    if type(fields) is not list or len(fields) < 2:
        raise DecodeError("a snapshot's sessions have no header")
    version, running = naturals(fields[:2], "a snapshot's sessions")
    if version > FORMAT:
        raise VersionError(
            f"a snapshot whose sessions have format {version}",
            why=f"this zraft reads formats up to {FORMAT}",
        )
    if version == 1:
        return running, FIRST
    if len(fields) < 3 or type(fields[2]) is not bytes:
        raise DecodeError("a snapshot's sessions do not say their level")
    return running, decode_level(fields[2])
