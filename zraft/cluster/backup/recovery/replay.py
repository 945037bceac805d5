"""Finding the log entries that stop a state machine.

A command or migration that crashes the interpreter, exhausts memory or never returns stops every
node, and again at each start, because it is in the log. Such a node may be unable to report which
entry it was. So a child process replays the log and writes each index to a pipe before it applies
the entry. If the child dies or stops writing, the last index is the answer, and the next child
skips that entry. Only the child knows which scripts of a migration are due, so it prints those.

The replay also shows whether the installed code gives the results that the node has recorded.
"""

import os
import select
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import IO, NamedTuple

import msgspec

from zraft.cluster.backup.backups import replay
from zraft.cluster.backup.migrations import Migration
from zraft.cluster.backup.reporter import Reporter
from zraft.core.model import EntryType
from zraft.errors import (
    ChangedResultError,
    MachineError,
    UnusableStateError,
    ZraftError,
    say_last_words,
)
from zraft.protocol.entries import decode_entry
from zraft.protocol.node import ControlFailure
from zraft.storage.backups import BackupOrigin
from zraft.storage.directory import open_member
from zraft.storage.scratch import Scratch
from zraft.storage.survivors import Survivor
from zraft.system.signals import end_with_parent
from zraft.transport.control import error_of

ENTRY_TIMEOUT_MS = 30_000
_INDEX_BYTES = 8
_DONE = 2**64 - 1  # in the pipe, after the last index
_CHANGED = 2**64 - 2  # instead of that; the last line of the output has the error
_MIGRATION_MARK = b"zraft-migration "  # begins a line of the output, before an index


class ReplayOptions(NamedTuple):
    """How long one entry may take, and how to put the payload of a fatal one into words."""

    entry_timeout_ms: int
    describe: Callable[[bytes], str]


class FatalEntry(NamedTuple):
    """A command or a migration that stops the state machine, and how."""

    log_index: int
    command: str
    effect: str
    is_migration: bool = False

    def __str__(self) -> str:
        return f"entry {self.log_index} ({self.command}) {self.effect}"


class _Job(msgspec.Struct):
    """The arguments of a replay child process."""

    directory: bytes
    origin: BackupOrigin
    last_index: int
    skip: list[int]
    parent: int
    pipe: int


def find_fatal_entries(
    best: Survivor, origin: BackupOrigin, options: ReplayOptions, report: Reporter
) -> list[FatalEntry]:
    """Return the commands and migrations that end the process, or outlast the timeout.

    Raises:
        MachineError: the replay fails for another reason than such an entry.
        ChangedResultError: the results differ from those that the node has recorded.
    """
    fatal: list[FatalEntry] = []
    entries = best.log.entries
    while True:
        with report.working("replaying the log"):
            skip = [one.log_index for one in fatal]
            index, effect, migration = _try_replay(best, origin, skip, options.entry_timeout_ms)
        if index == _DONE:
            return fatal
        if migration and index not in skip:
            fatal.append(FatalEntry(index, migration, effect, is_migration=True))
            continue
        payload = entries.payloads[index - entries.first_index] if index else None
        if payload is None or index in skip or decode_entry(payload).type != EntryType.COMMAND:
            raise MachineError(
                f"the log of {best.member.name} cannot be replayed, and no command is the cause",
                why=f"{f'entry {index}' if index else 'loading the state'} {effect}",
            )
        fatal.append(FatalEntry(index, options.describe(payload), effect))


def _try_replay(
    best: Survivor, origin: BackupOrigin, skip: list[int], timeout_ms: int
) -> tuple[int, str, str]:
    """Run one child; return the last index that it began, what happened, and its migration."""
    reader, writer = os.pipe()
    directory = os.fsencode(best.member.directory.absolute())
    job = _Job(directory, origin, best.last_id.index, skip, os.getpid(), writer)
    words = [
        sys.executable,
        "-P",
        "-m",
        "zraft.cluster.backup.recovery.replay",
        msgspec.json.encode(job).decode(),
    ]
    with (
        open(reader, "rb", buffering=0) as pipe,
        tempfile.TemporaryFile() as output,
        Scratch.within() as scratch,
    ):
        environ = os.environ | {"TMPDIR": str(scratch)}  # a killed child leaves its copies of files
        with open(writer, "wb"):  # only the child keeps it, so that its end closes the pipe
            child = subprocess.Popen(
                words,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                pass_fds=[writer],
                env=environ,
            )
        try:
            index = 0
            while index != _DONE:
                # Loading a snapshot takes as long as its size demands; only an entry can hang.
                if not select.select([pipe], [], [], timeout_ms / 1000 if index else None)[0]:
                    effect = f"did not return within {timeout_ms / 1000:g}s"
                    return index, effect, _printed_migration(output, index)
                if not (data := pipe.read(8192 * _INDEX_BYTES)):
                    code = child.wait()
                    output.seek(max(0, output.seek(0, os.SEEK_END) - 1000))
                    return index, _effect(code, output.read()), _printed_migration(output, index)
                index = int.from_bytes(data[-_INDEX_BYTES:])
                if index == _CHANGED:
                    output.seek(0)
                    line = output.read().rpartition(b"\n")[2]
                    raise error_of(msgspec.json.decode(line, type=ControlFailure))
            return index, "", ""
        finally:
            child.kill()
            child.wait()


def _printed_migration(output: IO[bytes], index: int) -> str:
    """Return what the child has printed about the migration at an index; "" if there is none."""
    head = _MIGRATION_MARK + b"%d " % index
    output.seek(0)
    line = next((line for line in output if line.startswith(head)), b"")
    return line.removeprefix(head).decode().strip()


def _effect(code: int, output: bytes) -> str:
    how = f"signal {-code} ({signal.strsignal(-code)})" if code < 0 else f"exit code {code}"
    last_line = output.decode(errors="replace").strip().rpartition("\n")[2]
    if last_line.startswith(_MIGRATION_MARK.decode()):
        last_line = ""
    return f"ends the process with {how}" + (f": {last_line}" if last_line else "")


def _run_child(job: _Job) -> int:
    def announce(index: int, migration: Migration | None = None) -> None:
        if migration is not None:
            line = b"\n%b%d %b\n" % (_MIGRATION_MARK, index, migration.text.encode())
            os.write(sys.stderr.fileno(), line)
        os.write(job.pipe, index.to_bytes(_INDEX_BYTES))

    if not end_with_parent(job.parent):
        return 1
    try:
        member = open_member(Path(os.fsdecode(job.directory)))
        replay(
            member, job.origin, index=job.last_index, writing=True, skip=job.skip, before=announce
        )
    except ChangedResultError as error:
        os.write(sys.stderr.fileno(), b"\n" + msgspec.json.encode(ControlFailure.of(error)))
        announce(_CHANGED)
        os._exit(error.exit_code)  # Buffered output of the user's code must not follow that line.
    except ZraftError as error:
        if isinstance(error, UnusableStateError):
            announce(0)  # the command that has met the damage is sound, and must not be skipped
        say_last_words("; ".join(str(error).splitlines()))
        return error.exit_code
    announce(_DONE)
    return 0


if __name__ == "__main__":
    sys.exit(_run_child(msgspec.json.decode(sys.argv[1], type=_Job)))
