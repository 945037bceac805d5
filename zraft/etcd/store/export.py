"""`python -m zraft.etcd.store.export`: writes a node's newest snapshot in etcd's format to stdout.

A gateway runs it for each Snapshot call. It reads and checks the node's whole file before it writes
anything, so a slow client needs nothing more of the node. Meanwhile the state waits in a file
without a name, which the kernel frees however this process ends.
"""

import argparse
import contextlib
import fcntl
import gc
import shutil
import struct
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO

from zraft.advice import suggest
from zraft.errors import DecodeError, StorageError, ZraftError, say_last_words
from zraft.machine.kv.snapshot import WITHOUT_HISTORY, SnapshotDecoder
from zraft.machine.levels import LEAP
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
)
from zraft.storage.etcd_snapshots.accounts import EtcdRole, EtcdUser, Permission
from zraft.storage.etcd_snapshots.writer import EtcdSnapshotWriter
from zraft.storage.files import OS_FILES, DiskStep
from zraft.storage.snapshots.files import SnapshotDirectory
from zraft.storage.snapshots.format import Chunk
from zraft.storage.snapshots.reader import read_chunks, read_snapshot_meta
from zraft.system.signals import end_with_parent

PROGRAM = "zraft.etcd.store.export"
PREAMBLE = struct.Struct(">QQ")
"""What precedes the file on stdout: the store's revision, and the size without the hash."""

EXIT_MORE_THAN_STORE = 3
READ_ATTEMPTS = 5  # the node may replace its snapshot while it is read
BUFFER_BYTES = 256 << 10
ROOM_FACTOR = 3  # in sizes of the node's snapshot: the scratch file, the node's next one, its log

BOOKKEEPING = frozenset({SESSIONS, ACCESS, HOLD, MOVED, MOVED_TO})
"""The sections that the file leaves out. A state with an unknown one is refused."""


class MoreThanStoreError(ZraftError):
    """The state has a part that etcd's format cannot hold."""

    exit_code = EXIT_MORE_THAN_STORE

    def __init__(self, why: str) -> None:
        super().__init__(
            "this cluster holds more than keys and leases, which a snapshot for etcd would lose",
            why=why,
            try_=suggest("backup save"),
        )


def export(snapshots: Path, scratch: Path, out: IO[bytes]) -> None:
    """Write the preamble and the file, from the newest snapshot in the directory `snapshots`.

    Raises:
        MoreThanStoreError: the state is not only the store.
        StorageError: the snapshot cannot be read, or the directory `scratch` has no room.
    """
    for _ in range(READ_ATTEMPTS):
        found = SnapshotDirectory(snapshots, OS_FILES).snapshots()
        if not found:
            raise StorageError(f"{snapshots} holds no snapshot", try_="the same call again")
        with (
            DiskStep("write", scratch),
            tempfile.TemporaryFile(buffering=BUFFER_BYTES, dir=scratch) as file,
        ):
            try:
                meta = read_snapshot_meta(found[-1])
                _require_room(scratch, ROOM_FACTOR * meta.size_bytes)
                writer = collect(read_chunks(found[-1], meta), file)
            except StorageError:
                if found[-1].exists():
                    raise
                continue
            writer.add_restores(meta.index // LEAP)
            size_bytes, pieces = writer.finish()
            out.write(PREAMBLE.pack(writer.revision, size_bytes))
            out.writelines(pieces)
            out.flush()
            return
    raise StorageError(
        "the node's snapshots came faster than they could be read", try_="the same call again"
    )


def collect(sections: Iterable[Chunk], scratch: IO[bytes]) -> EtcdSnapshotWriter:
    """Read a replica's state to its end, and return a writer with its keys, leases and users."""
    user_chunks: list[bytes] = []
    decoder = SnapshotDecoder(_store_chunks(sections, user_chunks))
    writer = EtcdSnapshotWriter(scratch, decoder.header.revision)
    for rows in decoder.items():
        writer.add_keys(rows)
    if decoder.header.format > WITHOUT_HISTORY:
        if not decoder.skip_history(writer.add_last_change):
            writer.skip_revision()  # or a watch could miss a deletion
        for lease, ttl_ms, _, _ in decoder.lease_rows():
            writer.add_lease(lease, ttl_ms)
    try:
        decoder.end()
    except DecodeError:
        raise MoreThanStoreError("its state goes on after the leases") from None
    if user_chunks:
        _add_users(writer, UserTable.thaw(user_chunks))
    return writer


def _add_users(writer: EtcdSnapshotWriter, table: UserTable) -> None:
    users = [EtcdUser(one.name, one.password_hash, one.roles) for one in table.users.values()]
    roles = [
        EtcdRole(one.name, [Permission(start, end, mode.name) for start, end, mode in one.rights])
        for one in table.roles.values()
    ]
    writer.add_users(users, roles, table.version + 1, is_enabled=table.is_enabled)


def _store_chunks(sections: Iterable[Chunk], user_chunks: list[bytes]) -> Iterator[bytes]:
    for section, chunk in sections:
        if section == MACHINE:
            yield chunk
        elif section == USERS:
            user_chunks.append(chunk)
        elif section in {OBJECTS, CHECKPOINT}:
            raise MoreThanStoreError("it has replicated objects")
        elif section not in BOOKKEEPING:
            raise MoreThanStoreError(f'its state has a section "{section}"')


def _require_room(directory: Path, needed_bytes: int) -> None:
    """Refuse to fill the disk, because a node stops when it cannot write its log."""
    free_bytes = shutil.disk_usage(directory).free
    if free_bytes < needed_bytes:
        raise StorageError(
            f"the disk of {directory} is too full to prepare a snapshot",
            why=f"it needs {needed_bytes:,} free bytes, and has {free_bytes:,}",
            try_="free some space, or ask another node",
        )


def main() -> int:
    """Export once; return the exit code."""
    parser = argparse.ArgumentParser(prog=f"python -m {PROGRAM}", description=__doc__)
    parser.add_argument("--snapshots", type=Path, required=True, help="STATE/CLUSTER/n1/snap")
    parser.add_argument("--scratch", type=Path, required=True, help="a directory on a disk")
    parser.add_argument("--parent", type=int, required=True, help="the pid of the gateway")
    arguments = parser.parse_args()
    if not end_with_parent(arguments.parent):
        return 1
    gc.disable()  # the rows have no cycles, and would be visited again and again
    if sys.platform == "linux":  # a pipe of 64 KiB makes this process and the gateway take turns
        with contextlib.suppress(OSError):
            fcntl.fcntl(sys.stdout, fcntl.F_SETPIPE_SZ, 2 * BUFFER_BYTES)
    try:
        with open(sys.stdout.fileno(), "wb", BUFFER_BYTES, closefd=False) as out:
            export(arguments.snapshots, arguments.scratch, out)
    except ZraftError as error:
        say_last_words(f"{error}\n")
        return error.exit_code
    return 0


if __name__ == "__main__":
    sys.exit(main())
