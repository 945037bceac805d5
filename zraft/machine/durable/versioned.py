"""Runs a durable replicated class. A change of its version is an entry that reaches its files."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from zraft.errors import DecodeError, UnusableStateError
from zraft.machine.apply import OnError
from zraft.machine.base import Ctx
from zraft.machine.durable.directories import DetectsCopies, Directories
from zraft.machine.durable.runner import DurableRunner
from zraft.machine.levels import ClassVersion

if TYPE_CHECKING:
    from zraft.machine.database.file_pins import Attempt, FilePin, Job
    from zraft.machine.database.machine import DatabaseMachine


class VersionedRunner(DurableRunner):
    """Stands in for an `ObjectMachine`, and so also implements `Levelled` and `Versioned`."""

    def __init__(
        self,
        machine: DatabaseMachine,
        name: str,
        directories: Directories,
        on_error: OnError | None,
    ) -> None:
        self._copies = directories if isinstance(directories, DetectsCopies) else None
        super().__init__(name, machine, directories, on_error)
        self._class = machine
        self.kind, self.newest_version = machine.kind, machine.newest_version
        self.describe, self.shape, self.pieces = machine.describe, machine.shape, machine.pieces
        self.level_of, self.report_to = machine.level_of, machine.report_to
        self.check = machine.check
        self.awaits_level = machine.awaits_level
        self.describe_installed = machine.describe_installed

    @property
    def level(self) -> int:
        """The level in force."""
        return self._class.level

    @level.setter
    def level(self, number: int) -> None:
        self._class.level = number

    def _open(self, directory: Path) -> None:
        copies = self._copies
        if copies is None or directory.name != self.name:  # no start uses a staged directory
            super()._open(directory)
            return
        self._directory = directory
        # Its record is replaced last, so after a crash or a refusal, a copy is checked again.
        if copies.is_copy(self.directory) and (damage := self._find_damage()):
            if not copies.can_rebuild():
                raise self.unusable(f"they were copied or replaced while in use: {damage}")
            copies.on_rebuilding(self.directory, damage)
            for _ in self._directories.discard(self.name):
                pass
            self._directories.prepare(self.name)
        super()._open(directory)
        copies.on_opened(self.directory)

    def _find_damage(self) -> str:
        """Read all rows and notes of the closed files; return what is wrong with them."""
        try:
            super()._open(self._directory)
            self._durable.verify()
            index, digest = 0, 0  # of empty tables
            for note, _ in self._notes_after(0):
                if index and note.previous != index:
                    return f"their notes break off after entry {index}"
                index, digest = note.records[-1].log_index, note.records[-1].digest or 0
            return "" if digest == self._own_digest() else "their rows do not fit their notes"
        except UnusableStateError as error:
            self.failure = None  # new files may take their place
            return error.why or error.what
        finally:
            super().close()

    def close(self) -> None:
        """Close the files, so that a copy of them needs no scan."""
        if self._is_open and self._copies is not None:
            self._copies.on_closing(self.directory)
        super().close()

    def has_lost_files(self) -> bool:
        """Return whether the main file was deleted or replaced, whatever is left beside it."""
        return self._class.is_missing_from(self.directory)

    def on_scanned(self, *, is_malformed: bool) -> None:
        """Tell the database what a scan of its file has found."""
        self._class.clears_copies = not is_malformed

    @property
    def version(self) -> int:
        """The version of the class in force."""
        return self._class.version

    @property
    def schema(self) -> bytes:
        """What the log has recorded about that version."""
        return self._class.schema

    @property
    def logged(self) -> ClassVersion:
        """That version, with its commands and its schema."""
        return self._class.logged

    @property
    def layouts(self) -> dict[str, bool]:
        """See `ObjectMachine.layouts`. A database has no fields."""
        return {}

    @property
    def method_names(self) -> list[str]:
        """See `ObjectMachine.method_names`."""
        return self._class.method_names

    @property
    def added_commands(self) -> set[str]:
        """The commands that the class has at that version, and the log does not."""
        return self._class.added_commands

    @property
    def has_other_commands(self) -> bool:
        """Whether the class has added, removed or changed a command since it was recorded."""
        return self._class.has_other_commands

    @property
    def is_reshaped(self) -> bool:
        """Whether the class differs in any command or type from the recorded one."""
        return self._class.is_reshaped

    @property
    def is_held(self) -> bool:
        """Whether a hold is in force."""
        return self._class.is_held

    @is_held.setter
    def is_held(self, is_held: bool) -> None:
        self._class.is_held = is_held

    @property
    def has_given_up(self) -> bool:
        """Whether this process has seen the migration to its newest version fail."""
        return self._class.has_given_up

    def raise_version(self, version: ClassVersion, ctx: Ctx) -> None:
        """Migrate the files, unless a start has found that done, and put the version in force."""
        if self.is_replaying:
            if self._replay(ctx).ok:
                self._class.raise_version(version, ctx)
            return
        self.commit()  # a migration is a group of its own
        ok = self._class.migrate(version, ctx)
        if ok:
            self._class.raise_version(version, ctx)
        self._record(ctx, ok, b"")
        self.has_open_migration = True  # the node commits it as soon as it is settled

    def attempt_queries_with(self, attempt: Attempt) -> None:
        """Run all further queries through this function, which may interrupt them."""
        self._class.attempt = attempt

    def pin_file(self, ctx: Ctx, call: bytes) -> tuple[Job, FilePin]:
        """Commit, and return a job that queries the present state while its pin is active."""
        self.commit()
        with self._using_files(is_change=True):
            job, pin = self._class.pin_file(self.name, ctx, call, self.directory)
        self._synced_index = self.stored_index
        return job, pin

    def skip_replay(self) -> None:
        """Also put the version in force that the lost entries have migrated the tables to."""
        super().skip_replay()
        if (number := self._class.stored_version) > self.version:
            self._class.adopt(self.describe_installed(number, self.level))

    def _version_in_force(self) -> ClassVersion:
        return self.logged

    def _adopt_version(self, version: ClassVersion | None) -> None:
        if version is None:
            raise DecodeError("the snapshot is not that of a replicated class")
        self._class.adopt(version)
