"""Remote reads of this host's files: logs, and the snapshots for a backup.

The caller states what it already has, so no state is kept between requests. Only files in the
directories of nodes and of the supervisor can be read; the host's key is outside them.
"""

import os
import stat
from collections.abc import Iterator
from pathlib import Path

from zraft import clock
from zraft.cluster.connect.supervisors.record import supervisor_dir
from zraft.cluster.logs.files import GATEWAY_LOGS
from zraft.errors import ControlError
from zraft.protocol.supervisor import MAX_PIECES_BYTES, FileEntry, FilesReply, Piece, ReadFiles


def read_files(directory: Path, request: ReadFiles) -> FilesReply:
    """Return the requested listings and byte ranges. Missing files are omitted.

    Raises:
        ControlError: a path is outside the directories of nodes.
    """
    below = request.below or _with_logs(directory)
    for name in (*below, *(str(Path(piece.name).parent) for piece in request.pieces)):
        _check_inside(directory, name)
    pieces = []
    left = MAX_PIECES_BYTES
    for piece in request.pieces:
        data = _read(directory, piece, min(left, piece.limit))
        left -= len(data)
        pieces.append(data)
    return FilesReply(
        files=[entry for name in below for entry in _entries(directory, name)],
        pieces=pieces,
        mono_ns=clock.monotonic_ns(),
        wall_ns=clock.wall_time_ns(),
        boot_ns=clock.boot_wall_ns(),
    )


def node_directories(directory: Path) -> list[Path]:
    """Return the directories of this host's nodes, former ones included, and the supervisor's."""
    found = [path.parent for path in sorted(directory.glob("*/member.json"))]
    return [*found, supervisor_dir(directory)]


def _with_logs(directory: Path) -> list[str]:
    """Return the directories that may hold logs: also those of the etcd gateways."""
    gateways = [path.parent for path in sorted(supervisor_dir(directory).glob(GATEWAY_LOGS))]
    return [str(path.relative_to(directory)) for path in (*node_directories(directory), *gateways)]


def _check_inside(directory: Path, name: str) -> None:
    path = Path(name)
    tops = {one.name for one in node_directories(directory)}
    if path.parts and path.parts[0] in tops and ".." not in path.parts:
        return
    raise ControlError(
        f'"{name}" is not the directory of a node', why=f"there are {', '.join(sorted(tops))}"
    )


def _entries(directory: Path, name: str) -> Iterator[FileEntry]:
    try:
        found = sorted(os.scandir(directory / name), key=lambda entry: entry.name)
    except OSError, ValueError:  # ValueError: no file can have this name
        return
    for entry in found:
        try:
            info = entry.stat(follow_symlinks=False)
        except FileNotFoundError:  # a log that is being rotated
            continue
        if stat.S_ISREG(info.st_mode):
            yield FileEntry(f"{name}/{entry.name}", info.st_ino, info.st_size, info.st_mtime_ns)


def _read(directory: Path, piece: Piece, limit: int) -> bytes:
    """Read a byte range; empty if the file is missing, not a regular file, or too short."""
    for name in _names(directory, piece):
        try:
            fd = os.open(directory / name, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
        except OSError, ValueError:
            continue
        try:
            info = os.fstat(fd)
            same = piece.inode in {0, info.st_ino}
            in_range = 0 <= piece.offset < info.st_size
            if stat.S_ISREG(info.st_mode) and same and in_range and limit > 0:
                return os.pread(fd, limit, piece.offset)
        finally:
            os.close(fd)
    return b""


def _names(directory: Path, piece: Piece) -> Iterator[str]:
    """Yield the file's requested name, then any name that its inode was renamed to."""
    yield piece.name
    if piece.inode:
        for entry in _entries(directory, str(Path(piece.name).parent)):
            if entry.inode == piece.inode:
                yield entry.name
