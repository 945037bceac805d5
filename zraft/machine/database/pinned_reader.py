"""Runs queries on a file that a node has pinned (`file_pins`). This is the worker's side."""

import os
from contextlib import closing
from pathlib import Path
from typing import Any

from zraft import clock
from zraft.errors import StateFilesError
from zraft.machine.apply import INTERRUPTED, describe_error, query_safely
from zraft.machine.base import Ctx
from zraft.machine.database.file_pins import Answer, Job
from zraft.machine.database.machine import DatabaseMachine
from zraft.machine.database.tables import Tables
from zraft.machine.explanations import explanations
from zraft.machine.failures import SuspectRefusal
from zraft.machine.interruptions import interrupter
from zraft.protocol.client import Code
from zraft.system.disk_space import spare_bytes

MAX_ERRORS = 10  # of one job, for the node's log
ROOM_STEPS = 1000  # of SQLite's program, between two looks at the disk; each may write a large row
ROOM_NS = 1_000_000  # at least, between the same: a look costs as much as 200 simple steps
LEEWAY_BYTES = 1 << 20  # so that a query without temporary files still runs on a nearly full disk
NO_ROOM = f"{INTERRUPTED}this node's disk has no room for the temporary files of the query"


class PinnedReader(DatabaseMachine):
    """A database's class without files of its own. It runs jobs, and never a command."""

    def __init__(self, kind: Any) -> None:
        super().__init__(kind)
        self.lacked_memory = False
        """Whether the last job ended with a MemoryError."""
        self._lacked_room = False
        self._errors: list[str] = []
        self.report_to(self._note_error)

    def run(self, job: Job) -> Answer:
        """Return what the node itself would have answered when it made the job."""
        self.level = job.level
        self.is_held = job.is_held
        if job.version != self.logged:
            self.adopt(job.version)
        self.lacked_memory = self._lacked_room = False
        self._errors = []
        try:
            ok, result = self._read(job)
        except StateFilesError as error:  # another node may well be able to answer
            why = f"this node's worker cannot read the tables: {error.why}"
            return Answer(Code.UNAVAILABLE, why.encode(errors="replace"), errors=(why,))
        if self._lacked_room and not ok:
            return Answer(Code.INVALID, NO_ROOM.encode(), errors=(NO_ROOM,))
        code = Code.OK if ok else Code.INVALID
        return Answer(code, result, explanations.find(result), (*self._errors[:MAX_ERRORS],))

    def _read(self, job: Job) -> tuple[bool, bytes]:
        # SQLite never looks for changes in an immutable file, so no connection may outlive its job.
        tables = Tables(Path(os.fsdecode(job.path)), self._row_factory, is_immutable=True)
        with closing(tables):
            if tables.last_index() != job.stored_index:
                raise StateFilesError.of(tables.directory, "the node has another file open")
            self._tables = tables
            self._limit_sorts(tables)
            ctx = Ctx(*job.position)
            ctx.stamp_ms = job.stamp_ms
            ctx.random.seed(f"{ctx} {job.stamp_ms}")  # two runs on one state draw other numbers
            return query_safely(self, ctx, job.call, self._note_error)

    def _limit_sorts(self, tables: Tables) -> None:
        """Interrupt the query before its temporary files take the reserve of their disk."""
        directory = Path(os.environ.get("SQLITE_TMPDIR") or tables.directory)
        least_bytes = min(0, spare_bytes(directory) - LEEWAY_BYTES)
        due_ns = 0

        def must_end() -> bool:
            nonlocal due_ns
            if clock.monotonic_ns() >= due_ns:
                self._lacked_room = spare_bytes(directory) < least_bytes
                due_ns = clock.monotonic_ns() + ROOM_NS
            return self._lacked_room or bool(interrupter.reason)

        tables.sqlite.set_progress_handler(must_end, ROOM_STEPS)

    def _tables_to_read(self) -> Tables:
        return self._tables

    def _note_error(self, _ctx: Ctx, error: BaseException) -> None:
        self.lacked_memory |= isinstance(error, MemoryError)
        if type(error) is not SuspectRefusal:
            self._errors.append(describe_error(error))
