"""A node's directory, wherever the node is: that of another host is copied, as far as it is needed.

The node keeps serving, and writing, while it is copied. That is as safe as reading its disk on its
own host (`zraft.storage.inspection`): what was committed before is complete in the copy.
"""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

from zraft.cluster.supervisors.files import HostFiles
from zraft.cluster.view import ClusterView
from zraft.errors import Unavailable
from zraft.protocol.supervisor import MAX_PIECES_BYTES, FileEntry, Piece, ReadFiles
from zraft.storage.directory import BOOT_FILE, MEMBER_FILE, SNAPSHOT_DIRECTORY, WAL_DIRECTORY
from zraft.storage.snapshots.format import END_BYTES, MAX_START_BYTES

Part = Literal["heads", "snapshots", "everything"]
"""The first and last records of snapshots, all of them, or these and the log."""

WAIT_MS = 5_000
LOOKS = 5  # at a disk on which files are replaced meanwhile


@contextlib.contextmanager
def disk_of(cluster: ClusterView, name: str, part: Part) -> Iterator[Path]:
    """Yield a node's directory, or a copy that is gone afterwards.

    Raises:
        ControlError: no such node, or this machine's key may not read there (exit 2).
        Unavailable: its host does not answer, or its files changed too often (exit 6).
    """
    if cluster.file.member(name) is not None:
        yield cluster.directory / name
        return
    cluster.file.member_id(name)  # refuses a name that is none
    (files,) = (host for host in cluster.files_elsewhere() if name in host.nodes)
    with tempfile.TemporaryDirectory(prefix="zraft-") as parent:
        for look in range(LOOKS):
            directory = Path(parent) / str(look) / name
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

    Snapshots come first: what the log lacks by then is in them. A host that names files elsewhere
    does not get them written here.
    """
    places = [f"{name}/{SNAPSHOT_DIRECTORY}", f"{name}/{WAL_DIRECTORY}", name]
    for place in places:
        (directory.parent / place).mkdir(parents=True, exist_ok=True)
    for entry in files.ask(ReadFiles(below=places), WAIT_MS).files:
        place, _, file = entry.name.rpartition("/")
        wanted = place in places and (place != name or file in {MEMBER_FILE, BOOT_FILE})
        if place == places[1]:
            wanted = part == "everything"
        if wanted:
            heads = part == "heads" and place == places[0]
            if not _copy_file(files, entry, directory.parent / entry.name, heads=heads):
                return False
    return True


def _copy_file(files: HostFiles, entry: FileEntry, path: Path, *, heads: bool) -> bool:
    """Copy a file of a known size; with `heads`, only where snapshots say what they are."""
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
