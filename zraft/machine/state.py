"""The replicated state of a node: a machine, the tables beside it, its level and its digest.

`zraft.machine.replica` applies the log to this state, and `zraft.machine.sections` lists the parts
of its snapshot.

The *running digest* is a hash over (index, code, result, the hashes of the tables and of the
machine's state) after every entry. It is equal on all nodes at one index, and is restored from a
snapshot, so two nodes that ever had a different result or state differ permanently. `history` keeps
the last few thousand, to find where they diverged.

The hash is a 64-bit multiply-and-add over CRC-32s. It detects mistakes, not attacks, and is equal
for every Python version and PYTHONHASHSEED. A cryptographic hash would be cheap enough only over
batches; the digest would then exist only at their ends, and its inner state could not be stored in
a snapshot.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, repeat
from typing import TYPE_CHECKING, Any, Protocol, cast
from zlib import crc32

from zraft.core.model import EntryType
from zraft.machine.apply import OnError, restore_safely, snapshot_safely
from zraft.machine.authorized_keys import KeyChange, KeyTable, UseInvitation
from zraft.machine.base import Ctx, StateMachine, Steps, run_steps
from zraft.machine.digests import DigestHistory
from zraft.machine.hashing import MASK, MULTIPLIER
from zraft.machine.holds import (
    Hold,
    Rollout,
    changed_hold,
    changed_missed_rollout,
    changed_rollout,
    decode_hold_change,
    freeze_hold,
    thaw_hold,
)
from zraft.machine.kv.store import KV
from zraft.machine.levels import (
    FIRST,
    WITH_FREE_COMMANDS,
    WITH_GIVEN_UP,
    WITH_GUARDED_COMMANDS,
    WITH_HOLDS,
    WITH_KEYS,
    WITH_OBJECTS,
    WITH_ROLLOUTS,
    WITH_USERS,
    Level,
    Levelled,
    Relocatable,
    Versioned,
    check_level,
    decode_class_version,
    decode_level,
)
from zraft.machine.objects.table import ObjectTable
from zraft.machine.rights.guard import Guard
from zraft.machine.rights.messages import Change
from zraft.machine.rights.table import UserTable
from zraft.machine.sections import (
    ACCESS,
    CHECKPOINT,
    HOLD,
    MACHINE,
    MOVED,
    MOVED_TO,
    OBJECTS,
    SESSIONS,
    USERS,
    Section,
    SectionReader,
    decode_head,
    encode_head,
)
from zraft.machine.sessions import SWEEP_MS, SessionTable, StoredResult
from zraft.protocol.client import Code
from zraft.protocol.entries import Entry

if TYPE_CHECKING:
    from zraft.machine.durable.directories import Directories
    from zraft.machine.durable.runners import DurableRunners
    from zraft.machine.objects.machine import ObjectMachine

_SESSION = int(EntryType.SESSION)
_LEVEL = int(EntryType.LEVEL)
_ACCESS = int(EntryType.ACCESS)
_USERS = int(EntryType.USERS)
_HOLD = int(EntryType.HOLD)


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


class RightsObserver(Protocol):
    """Sees each change of rights as it is applied."""

    def on_users(self, index: int, by: str, change: Change) -> None:
        """Take a change that was made, and the name of the user that asked for it."""
        ...

    def on_keys(self, ctx: Ctx, body: bytes, keys: KeyTable, table: UserTable) -> None:
        """Take the body of an ACCESS entry, while a key that it revokes is still known."""
        ...


class ReplicaState:
    """The state between two entries. `Replica` adds the commands, and entries that take steps."""

    def __init__(
        self,
        machine: StateMachine,
        on_error: OnError | None,
        objects: Sequence[type],
        directories: Directories | None,
        observer: RightsObserver | None,
        *,
        on_release: Callable[[Rollout | None], None],
    ) -> None:
        """See `Replica`."""
        self.durables = _open_durables(machine, objects, directories, on_error)
        runners = {} if self.durables is None else self.durables.by_name
        self._machine = machine = machine if objects else runners.get(MACHINE, machine)
        self.runs_users_code = type(machine) is not KV
        """The built-in store needs no guards, and would only be slower with them."""
        assert not (objects and self.runs_users_code), "the settings do not allow it"
        self.is_from_checkpoint = False
        self.restores = 0
        """How often a snapshot has replaced the state, which a repair does at the same index."""
        self.applied = Ctx(0, 0, 0)
        """Index, term and log time of the last applied entry."""
        self.level = FIRST
        """The level in force for the next entry."""
        self.history = DigestHistory()
        """The running digest after each of the last entries."""
        self.sessions = SessionTable()
        self.keys = KeyTable()
        self._observer = observer
        on_change = None if observer is None else self._on_users_change
        self.guard = Guard(machine if type(machine) is KV else None, on_change)
        self.objects = ObjectTable(objects, on_error, runners)
        self.rights_digest = 0
        """The hash of the access keys and the users, which changes with either."""
        self.hold: Hold | None = None
        """The hold in force, if any."""
        self.rollout: Rollout | None = None
        """What that hold waits for, if it names that."""
        self.missed_rollout: Rollout | None = None
        """The last rollout that was completed, if members have missed it."""
        self.freed_index = 0
        """The entry that brought classes from level 8 to 9, if this process has applied it."""
        self._on_release = on_release
        self._machine_index = 0  # the last entry that may have reached the machine
        self._tables = 0  # the digests of keys, users and objects, added once for many entries
        self._is_guarded = False
        self._running = 0
        self._next_sweep_ms = SWEEP_MS
        self._mark: Section | None = None  # of a restore, until the machine is told of it
        if isinstance(machine, Versioned):
            machine.report_to(on_error)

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
        if self.durables is None and not self.runs_users_code:  # each reply asks
            return self.objects.last_change_index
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

    def key_refusal(self, change: KeyChange, log_time_ms: int) -> str:
        """Return why an entry of this log time would refuse a change of the keys; or empty."""
        # A sweep may revoke the host's key first. Other refusals check the expiry themselves.
        if isinstance(change, UseInvitation) and log_time_ms >= self._next_sweep_ms:
            swept = KeyTable.thaw([self.keys.freeze()])
            swept.sweep(log_time_ms)
            if refusal := swept.refusal(change, log_time_ms, self.users.by_id):
                return refusal
        return self.keys.refusal(change, log_time_ms, self.users.by_id)

    def close(self) -> None:
        """Close the files of durable machines, if there are any."""
        if self.durables is not None:
            self.durables.close()

    # The tables and the level

    @property
    def _takes_objects(self) -> bool:
        return not self.runs_users_code and self.level.number >= WITH_OBJECTS

    def _add_tables(self) -> None:
        """Call this after `keys`, `users` or `objects` may have changed."""
        rights = self.keys.digest + self.users.digest
        self.rights_digest = rights & MASK
        self._tables = rights + self.objects.digest

    def _change_tables(self, ctx: Ctx, entry: Entry) -> tuple[int, Code, bytes]:
        """Apply an entry that is not a command; return the fields of a `StoredResult`."""
        entry_type, _, log_time_ms, session, sequence, _, body, user, stamp_ms, _ = entry
        index = ctx.index
        ran_at, code, result = index, Code.OK, b""
        if entry_type == _SESSION:
            ran_at, code, result = self.sessions.run(
                index, log_time_ms, (session, sequence, body), user
            )
        elif entry_type == _LEVEL:
            self._raise_level(index, decode_level(body))
            ctx.stamp_ms = stamp_ms
            self._raise_version(body, ctx)
        elif entry_type == _ACCESS and self.level.number >= WITH_KEYS:
            if self._observer is not None:
                self._observer.on_keys(ctx, body, self.keys, self.users)
            code, result = self.keys.apply(log_time_ms, body, self.users.by_id)
        elif entry_type == _USERS and self.level.number >= WITH_USERS:
            ran_at, code, result = self._change_users(index, entry)
        elif entry_type == _HOLD and self.level.number >= WITH_HOLDS:
            self._change_hold(body, ctx)
        self._add_tables()
        return ran_at, code, result

    def _change_users(self, index: int, entry: Entry) -> StoredResult:
        """Apply a USERS entry: like a command, once for its request id."""
        begun = self.sessions.begin(entry) if entry.session else None
        if isinstance(begun, StoredResult):
            return begun
        outcome = StoredResult(index, *self.guard.change_users(entry.user, entry.body))
        if begun is not None:
            self.sessions.keep(begun, entry.sequence, outcome)
        return outcome

    def _on_users_change(self, by: str, change: Change) -> None:
        assert self._observer is not None
        self._observer.on_users(self.applied.index + 1, by, change)

    def _change_hold(self, body: bytes, ctx: Ctx) -> None:
        """Apply a HOLD entry; LevelError if it releases commands that a class here cannot run."""
        change = decode_hold_change(body)
        hold, rollout, missed = changed_hold(self.hold, change, ctx), None, None
        if self.level.number >= WITH_ROLLOUTS:
            rollout = changed_rollout(self.rollout or self.missed_rollout, change, ctx)
            missed = changed_missed_rollout(self.missed_rollout, self.rollout, change)
        if hold is None:
            self._on_release(missed)  # first: a new process may have classes that fit
        for machine in self.classes.values():
            if hold is None:
                machine.check(machine.logged, held=False)
            machine.is_held = hold is not None
        self.hold, self.rollout, self.missed_rollout = hold, rollout, missed

    def _raise_level(self, index: int, level: Level) -> None:
        """Put a level in force from the next entry on. Two leaders may raise it to the same one."""
        check_level(level, f"the entry {index}")
        has_classes = any(machine.version for machine in self.classes.values())
        if has_classes and self.level.number < WITH_FREE_COMMANDS <= level.number:
            self.freed_index = index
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
        self.sessions.heeds_given_up = level.number >= WITH_GIVEN_UP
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

    # Digests

    def _note(self, ctx: Ctx, code: Code, result: bytes, machine_digest: int | None) -> None:
        """Add an applied entry to the running digest."""
        state = self.sessions.digest + self._tables + (machine_digest or 0)
        mixed = (ctx.index << 32 ^ crc32(result, code)) + state
        self._running = running = (self._running * MULTIPLIER + mixed + 1) & MASK
        self.history.append(running)
        self.applied = ctx

    @property
    def running_digest(self) -> int:
        """The running hash after `applied`, as in `history`."""
        return self._running

    def digest(self) -> int:
        """Return the 64-bit hash of all results so far and of the state at `applied`."""
        tables = self.sessions.digest + self.keys.digest + self.users.digest + self.objects.digest
        parts = self._running, tables, self._machine.digest() or 0
        mixed = self.applied.index
        for part in parts:
            mixed = (mixed * MULTIPLIER + part) & MASK
        return mixed

    # Snapshots

    def snapshot(self) -> Iterator[Section]:
        """Return the state in chunks. It is frozen when this returns: apply may run between two.

        Raises:
            MachineError: the machine has no snapshot; now, or from the iterator.
        """
        head = encode_head(self._running, self.level)
        keys = [self.keys.freeze()] if self.level.number >= WITH_KEYS else []
        chunks = snapshot_safely(self._machine)
        return chain(
            zip(repeat(SESSIONS), chain([head], self.sessions.freeze())),
            zip(repeat(ACCESS), keys),
            zip(repeat(USERS), self.users.freeze()),
            zip(repeat(HOLD), freeze_hold(self.hold, self.rollout, self.missed_rollout)),
            zip(repeat(OBJECTS), self.objects.freeze()),
            zip(repeat(MACHINE), chunks),
            [self._mark] if self._mark else [],
        )

    @property
    def low_level_machine(self) -> StateMachine | None:
        """The machine, if the user has written its `snapshot` and it is kept in memory."""
        is_low_level = self.runs_users_code and not self.classes and self.durables is None
        return self._machine if is_low_level else None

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
        if self.durables is not None:
            self.durables.is_restoring = True
        parts = SectionReader(sections)
        self.is_from_checkpoint = bool([*parts.of(CHECKPOINT)])
        running, level = decode_head(next(parts.of(SESSIONS), b""))
        check_level(level, f"the log before the entry {applied.index}")
        sessions = SessionTable.thaw(parts.of(SESSIONS))
        keys = KeyTable.thaw(parts.of(ACCESS)) if level.number >= WITH_KEYS else KeyTable()
        users = UserTable.thaw(parts.of(USERS))
        self.guard.restored_table, self.guard.restored_index = users, applied.index
        hold, rollout, missed = thaw_hold(parts.of(HOLD))
        self._on_release(missed)
        is_held = hold is not None
        objects = yield from self.objects.thawed(
            parts.of(OBJECTS), applied.index, is_held=is_held, level=level.number
        )
        if "" in self.classes:
            self.classes[""].is_held, self.classes[""].level = is_held, level.number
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
        self.hold, self.rollout, self.missed_rollout = hold, rollout, missed
        self._machine_index = applied.index
        self._add_tables()
        self._set_level(level)
        self.applied = applied
        self.restores += 1
        self.history.restart(applied.index + 1)
        if self.durables is not None:
            self.durables.is_restoring = False
        self._next_sweep_ms = (applied.log_time_ms // SWEEP_MS + 1) * SWEEP_MS
        if self._mark is not None:
            self._next_sweep_ms = 0  # with the next entry, whichever it is
        return old_pieces
