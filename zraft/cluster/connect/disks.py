"""Access to a node's directory. For a node on another host, the needed parts are copied.

The node keeps serving and writing during the copy. That is as safe as reading its disk locally
(`zraft.storage.inspection`): everything committed beforehand is complete in the copy.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

from zraft.cluster.connect.supervisors.remote import HostFiles
from zraft.cluster.connect.view import ClusterView
from zraft.errors import Unavailable
from zraft.protocol.supervisor import MAX_PIECES_BYTES, FileEntry, Piece, ReadFiles
from zraft.storage.directory import BOOT_FILE, MEMBER_FILE, SNAPSHOT_DIRECTORY, WAL_DIRECTORY
from zraft.storage.files import SUFFIX_TEMPORARY
from zraft.storage.scratch import Scratch
from zraft.storage.snapshots.format import END_BYTES, MAX_START_BYTES

Part = Literal["heads", "snapshots", "everything"]
"""What to copy: the first and last records of snapshots, whole snapshots, or these and the log."""

WAIT_MS = 5_000
COPY_ATTEMPTS = 5  # files may be replaced while they are copied


@contextlib.contextmanager
def disk_of(cluster: ClusterView, name: str, part: Part) -> Iterator[Path]:
    """Yield a node's directory, or a temporary copy of it.

    Raises:
        ControlError: no such node, or this machine's key may not read there (exit 2).
        Unavailable: its host does not answer, or its files changed too often (exit 6).
    """
    if cluster.file.member(name) is not None:
        yield cluster.directory / name
        return
    cluster.file.member_id(name)  # raises for an unknown name
    (files,) = (host for host in cluster.files_elsewhere() if name in host.nodes)
    with Scratch.within() as parent:
        for attempt in range(COPY_ATTEMPTS):
            directory = parent / str(attempt) / name
            if _copy(files, name, directory, part):
                yield directory
                return
    raise Unavailable(
        f"the files of {name} changed while they were copied",
        why=f"snapshots came faster than they could be read from {files.name}",
        try_="the same command again",
    )


def _copy(files: HostFiles, name: str, directory: Path, part: Part) -> bool:
    """Copy a node's files; False if one of them was replaced before it was complete.

    Snapshots come first: they cover whatever the log lacks by then. File names outside the
    requested directories are ignored, so a remote host cannot write elsewhere on this one.
    """
    folders = [f"{name}/{SNAPSHOT_DIRECTORY}", f"{name}/{WAL_DIRECTORY}", name]
    for folder in folders:
        (directory.parent / folder).mkdir(parents=True, exist_ok=True)
    for entry in files.ask(ReadFiles(below=folders), WAIT_MS).files:
        folder, _, file = entry.name.rpartition("/")
        wanted = folder in folders and (folder != name or file in {MEMBER_FILE, BOOT_FILE})
        if folder == folders[1]:
            wanted = part == "everything"
        if wanted and not file.endswith(SUFFIX_TEMPORARY):  # those grow, shrink and vanish
            heads = part == "heads" and folder == folders[0]
            if not _copy_file(files, entry, directory.parent / entry.name, heads=heads):
                return False
    return True


def _copy_file(files: HostFiles, entry: FileEntry, path: Path, *, heads: bool) -> bool:
    """Copy a file of a known size; with `heads`, only a snapshot's first and last records."""
    spans = [(0, entry.size)]
    if heads and entry.size > MAX_START_BYTES + END_BYTES:
        spans = [(0, MAX_START_BYTES), (entry.size - END_BYTES, entry.size)]
    with path.open("wb") as copy:
        copy.truncate(entry.size)
        for start, end in spans:
            copy.seek(start)
            while (offset := copy.tell()) < end:
                limit = min(MAX_PIECES_BYTES, end - offset)
                piece = Piece(entry.name, entry.inode, offset, limit)
                (data,) = files.ask(ReadFiles(below=[], pieces=[piece]), WAIT_MS).pieces
                if not data:
                    return False
                copy.write(data)
    return True
