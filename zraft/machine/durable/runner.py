"""Runs a `DurableMachine`, so that it looks like any other state machine to a replica.

    snapshot   [tag, format, index, digest, whether the machine's own chunks follow, class version]

These rules make the files safe without a sync for each write:

1. Entries are applied after they are durable in the log. So the files may lag behind the log, but
   never lead it.
2. Each commit adds a note to the journal, with the outcomes of its entries. A start replays the log
   from the last snapshot as always, but takes the outcomes from the journal, as far as the files
   have got. Sessions and the running digest come out exact, and no command runs twice.
3. A snapshot's first chunk waits for `sync`. So the log is compacted only where files are durable.
4. Notes are forgotten only below a durable snapshot. The one at its index stays, and proves that
   the files belong to that snapshot and to this member.
5. During a replay, the files are ahead of the rest of the state, and nothing may read them.
6. After a failure of the files, nothing calls the machine again: a second sync could succeed
   although the first has lost pages.
7. The node commits only settled entries (`zraft.node.server.user_code.verification`). Otherwise
   wrong rows would be stored, the journal would vouch for them, and undoing an edit would not help.
"""

from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import chain
from pathlib import Path
from typing import Literal, NamedTuple, NoReturn, cast

import msgspec

from zraft.core.records import new_record
from zraft.errors import (
    EXIT_DATA,
    DecodeError,
    MachineError,
    StateFilesError,
    StorageError,
    UnusableStateError,
    VersionError,
)
from zraft.faults import crashpoints
from zraft.machine.apply import OnError, apply_safely, describe_error, restore_safely
from zraft.machine.base import CommandError, Ctx, StateMachine, Steps, run_steps
from zraft.machine.durable.contract import DurableMachine
from zraft.machine.durable.directories import Directories
from zraft.machine.durable.journal import Note, Record, decode_note, encode_note
from zraft.machine.hashing import MASK
from zraft.machine.levels import ClassVersion
from zraft.machine.limits import BatchStack
from zraft.protocol.entries import pack, read

FORMAT = 1
GROUP_ENTRIES = 64  # a commit for each command would write 12 bytes for each byte, a group 3
GROUP_BYTES = 1 << 20  # of commands and results
FORGET_BYTES = 256 << 10  # of the journal, in one step


class Header(NamedTuple):
    """The first chunk of a snapshot; in a checkpoint, the only one."""

    tag: Literal["durable"]
    format: int
    last_index: int
    digest: int | None
    has_files: bool
    version: ClassVersion | None


_decode_header = msgspec.msgpack.Decoder(Header).decode


class DurableRunner:
    """Implements `StateMachine` and `RestoresInSteps`. Each method may raise StateFilesError."""

    def __init__(
        self, name: str, machine: DurableMachine, directories: Directories, on_error: OnError | None
    ) -> None:
        """Open the machine's files, and start before the first entry."""
        self.name = name
        self._directory = Path(name)
        self.last_index = 0
        """The last applied entry that reached the machine. It is the same on all nodes."""
        self.stored_index = 0
        """The last entry that the files have."""
        self.group: list[Record] = []
        """The entries since the last commit."""
        self.has_open_migration = False
        """Whether the group is a migration, which must be committed before the next entry."""
        self.journal_bytes = 0
        """How much the journal has grown since the owner reset this."""
        self.with_files = True
        """Whether `snapshot` includes the machine's own chunks."""
        self.stack: BatchStack | None = None
        """That of the present run, if the owner sets it before each command."""
        self.failure: StateFilesError | None = None
        self._durable, self._machine = machine, cast(StateMachine, machine)
        self._directories = directories
        self._on_error = on_error
        self._digest = self._own_digest()  # after `last_index`
        self._group_bytes = 0
        self._replayed: Iterator[Record] = self._records_after(0)
        self._note_sizes: deque[tuple[int, int]] = deque()  # index and bytes of the kept ones
        self._is_open = False
        self._synced_index = -1  # the open files are known to be durable through this entry
        with self._using_files():
            try:
                self._open(directories.prepare(name))
                self._check_last_note()
            except UnusableStateError, OSError:
                self.close()
                raise

    @property
    def is_replaying(self) -> bool:
        """Whether the files are ahead of the applied entries."""
        return self.last_index < self.stored_index

    @property
    def directory(self) -> Path:
        """Where the files are now. After a move, their old path may be another cluster's."""
        return self._directories.locate(self._directory)

    def has_lost_files(self) -> bool:
        """Return whether the next start would not find the files that are open."""
        return self._directories.is_empty(self.name)

    def _open(self, directory: Path) -> None:
        self._directory = directory
        self.stored_index = self._durable.open(self.directory)
        self._is_open = True
        self._synced_index = -1

    def close(self) -> None:
        """Close the files. The log has what is not committed."""
        if self._is_open:
            self._is_open = False
            self._durable.close()

    # Entries and queries

    def apply(self, ctx: Ctx, command: bytes) -> bytes:
        """Run a command, or return what it did before the last start."""
        if self.last_index < self.stored_index:  # `is_replaying`, without a call for each command
            _, _, ok, result, _ = self._replay(ctx)
        elif self.failure is not None:
            raise self.failure
        else:
            ok, result = apply_safely(
                self._machine, ctx, command, self._on_raised, guarded=True, stack=self.stack
            )
            self._record(ctx, ok, result)
            self._group_bytes += len(command) + len(result)
        if not ok:
            raise CommandError(result.decode(errors="ignore"))  # a long text may be cut anywhere
        return result

    def _on_raised(self, ctx: Ctx, error: BaseException) -> None:
        self._stop_if_local(error)
        if self._on_error is not None:
            self._on_error(ctx, error)

    def _record(self, ctx: Ctx, ok: bool, result: bytes) -> None:
        self.last_index, self._digest = ctx.index, self._own_digest()
        self.group.append(new_record(Record, (ctx.index, ctx.term, ok, result, self._digest)))

    def query(self, ctx: Ctx, request: bytes) -> bytes:
        """Answer a query. It sees the open group too, which the log has."""
        assert not self.is_replaying, "the node holds queries during a replay"
        with self._using_files():
            return self._machine.query(ctx, request)

    def digest(self) -> int | None:
        """Return the machine's digest after the last applied entry."""
        return self._digest

    def _own_digest(self) -> int | None:
        digest = self._machine.digest()
        return None if digest is None else digest & MASK

    # Commits

    @property
    def is_group_full(self) -> bool:
        """Whether to commit now."""
        is_large = len(self.group) >= GROUP_ENTRIES or self._group_bytes >= GROUP_BYTES
        return is_large or self.has_open_migration

    def commit(self) -> None:
        """Store the open group, if there is one."""
        if not self.group:
            return
        index = self.group[-1].log_index
        note = encode_note(Note(self._directories.owner, self.stored_index, self.group))
        with self._using_files(is_change=True):
            self._durable.commit(index, note)
        self.stored_index, self.group, self._group_bytes = index, [], 0
        self.has_open_migration = False
        self._note_sizes.append((index, len(note)))
        self.journal_bytes += len(note)
        crashpoints.reach("state.committed")

    def drop_group(self) -> None:
        """Undo the open group, if there is one. A restore must follow."""
        if self.group:
            with self._using_files(is_change=True):
                self.close()
                self._open(self._directory)
            self.group, self._group_bytes = [], 0
            self.has_open_migration = False

    def _sync(self, index: int) -> Steps[None]:
        """Make the files durable, at least through an entry."""
        self.commit()
        if index > self._synced_index:  # another sync would end the long query that has synced
            with self._using_files(is_change=True):
                yield from self._durable.sync() or ()
        crashpoints.reach("state.synced")

    def forget_piece(self, below: int) -> bool:
        """Drop some of the notes below an index; return whether there were any."""
        sizes, through, total_bytes = self._note_sizes, 0, 0
        while sizes and sizes[0][0] < below and total_bytes < FORGET_BYTES:
            through, size_bytes = sizes.popleft()
            total_bytes += size_bytes
        if through:
            self.commit()
            with self._using_files(is_change=True):
                self._durable.forget(through)
            crashpoints.reach("state.notes-forgotten")
        return through > 0

    # The replay

    def _replay(self, ctx: Ctx) -> Record:
        record = next(self._replayed, None)
        if record is None or (record.log_index, record.term) != (ctx.index, ctx.term):
            raise self.unusable(f"they do not have entry {ctx.index} of term {ctx.term} of the log")
        self.last_index, self._digest = ctx.index, record.digest
        if not self.is_replaying:
            next(self._replayed, None)  # lets the machine finish its read
        return record

    def skip_replay(self) -> None:
        """Take the files as they are. Only a rescue may, whose log lacks their last entries."""
        self.last_index = self.stored_index
        self._digest = self._own_digest()
        self._replayed = iter(())

    def _records_after(self, index: int) -> Iterator[Record]:
        for note, size_bytes in self._notes_after(index):
            if note.previous > index:
                raise self.unusable(f"their notes lack the entries {index + 1} to {note.previous}")
            self._note_sizes.append((note.records[-1].log_index, size_bytes))
            yield from (record for record in note.records if record.log_index > index)
            index = note.records[-1].log_index

    def _notes_after(self, index: int) -> Iterator[tuple[Note, int]]:
        with self._using_files():
            for data in self._durable.notes(index):
                try:
                    note = decode_note(data)
                except DecodeError as error:
                    raise self.unusable(error.what) from error
                if note.owner != self._directories.owner:
                    owner = "member {1:016x} of cluster {0:016x}".format(*note.owner)
                    raise self.unusable(f"they belong to another node: {owner}")
                yield note, len(data)

    def _has_record(self, index: int, digest: int | None) -> bool:
        """Return whether the files have passed an entry, and had this digest after it."""
        if self.stored_index < index:
            return False
        for note, _ in self._notes_after(index - 1):
            return any((one.log_index, one.digest) == (index, digest) for one in note.records)
        return False

    def check_term(self, term: int | None) -> None:
        """Refuse files whose last entry has another term than the log has there."""
        note, _ = next(self._notes_after(self.stored_index - 1))
        if note.records[-1].term != term:
            raise self.unusable(f"their entry {self.stored_index} is not that of the log")

    def _check_last_note(self) -> None:
        index, digest = self.stored_index, self._own_digest()
        if not (self._has_record(index, digest) if index else digest == self._digest):
            raise self.unusable(f"their state is not the one that was committed at entry {index}")

    # Snapshots

    def snapshot(self) -> Iterable[bytes]:
        """Freeze the state. The files are durable before the first chunk that is not empty."""
        assert not self.is_replaying, "the node takes no snapshot during a replay"
        self.commit()
        version = self._version_in_force()
        header = Header("durable", FORMAT, self.last_index, self._digest, self.with_files, version)
        with self._using_files():
            chunks = iter(self._machine.snapshot() if self.with_files else ())
        return chain((b"" for _ in self._sync(self.last_index)), [pack(header)], chunks)

    def freeze_files(self) -> Iterable[bytes]:
        """Commit, and return only the machine's own chunks."""
        self.commit()
        with self._using_files():
            return self._machine.snapshot()

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Run all steps of `restore_in_steps`."""
        run_steps(self.restore_in_steps(chunks))

    def restore_in_steps(self, chunks: Iterable[bytes]) -> Steps[list[object]]:
        """Continue with the files if they have reached the snapshot, or else replace them.

        Unlike a state in memory, the old one cannot be queried meanwhile.
        """
        rest = filter(None, chunks)
        header = read(_decode_header, next(rest, b""), "the snapshot of a durable machine")
        if header.format > FORMAT:
            raise VersionError(
                f"a snapshot of a durable machine has format {header.format}",
                why=f"this zraft reads formats up to {FORMAT}",
            )
        self._adopt_version(header.version)
        self.commit()
        self._note_sizes.clear()
        index = header.last_index
        self._replayed = self._records_after(index)
        if index and not self._has_record(index, header.digest):
            if not header.has_files:
                raise self._behind(index)
            yield from self._replace_files(header, rest)
        for _ in rest:  # the caller would skip them in one step
            yield
        self.last_index, self._digest = index, header.digest
        return []

    def _behind(self, index: int) -> StateFilesError:
        found = f"they end at entry {self.stored_index}" if self.stored_index else "they are gone"
        if self.stored_index >= index:
            found = "they have another history"
        return self.unusable(f"{found}, and the last checkpoint relies on their entry {index}")

    def _replace_files(self, header: Header, chunks: Iterator[bytes]) -> Steps[None]:
        """Restore into a new directory. The snapshot is durable, so a start can repeat this."""
        directories, index = self._directories, header.last_index
        with self._using_files():
            self.close()
            self.stored_index = 0
            yield from directories.discard(self.name)
            crashpoints.reach("state.discarded")
            self._open(directories.stage(self.name))
            yield from restore_safely(self._machine, chunks)
            if self._own_digest() != header.digest:
                raise DecodeError("a snapshot's files do not have the digest of its header")
            self._durable.forget(index)  # a copy of files has the sender's journal
            self.stored_index = index  # so the first note says that those before it are missing
            self.group = [Record(index, 0, True, b"", header.digest)]
            self.commit()
            self.stored_index = 0  # in case a newer snapshot takes over before the rename
            yield from self._sync(index)
            self.close()
            crashpoints.reach("state.staged")
            directories.publish(self.name)
            self._open(directories.prepare(self.name))

    def _version_in_force(self) -> ClassVersion | None:
        return None

    def _adopt_version(self, version: ClassVersion | None) -> None:
        if version is not None:
            raise DecodeError("the snapshot is that of a replicated class")

    def verify(self) -> None:
        """Let the machine search its files for damage."""
        self.commit()
        with self._using_files():
            self._durable.verify()

    # Failures

    def unusable(self, why: str) -> StateFilesError:
        """Return the error for files that do not fit the log."""
        return UnusableStateError.of(self.directory, why)

    def check_failure(self) -> None:
        """Raise the failure of the files again, which a snapshot may have taken for its own."""
        if self.failure is not None:
            raise self.failure

    @contextmanager
    def _using_files(self, *, is_change: bool = False) -> Iterator[None]:
        self.check_failure()
        try:
            yield
        except Exception as error:
            if is_change:  # whatever the exception, it is not known what the files hold now
                self._stop(error)
            self._stop_if_local(error)
            raise

    def _stop_if_local(self, error: BaseException) -> None:
        """Raise if an exception is about this node's disk, and not about the command."""
        cause = error.__cause__ if isinstance(error, MachineError) else error
        if isinstance(cause, StorageError) or (isinstance(cause, OSError) and cause.errno):
            self._stop(cause)

    def _stop(self, error: Exception) -> NoReturn:
        if isinstance(error, StateFilesError):
            self.failure = error
        elif isinstance(error, StorageError):
            kind = UnusableStateError if error.exit_code == EXIT_DATA else StateFilesError
            self.failure = kind(error.what, why=error.why, try_=error.advice)
        else:
            self.failure = StateFilesError.of(self.directory, describe_error(error))
        raise self.failure
