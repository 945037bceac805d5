"""The snapshot files in a member's directory, for tools. Its node may be running."""

from pathlib import Path
from typing import NamedTuple

from zraft.core.model import SnapshotMeta
from zraft.errors import CorruptLogError, StorageError
from zraft.storage.directory import SNAPSHOT_DIRECTORY
from zraft.storage.snapshots.format import parse_snapshot_name
from zraft.storage.snapshots.reader import read_snapshot_meta


class SnapshotListing(NamedTuple):
    """A snapshot file. If it is damaged, `meta` is None and `error` says how."""

    node: str
    path: Path
    meta: SnapshotMeta | None
    error: CorruptLogError | None


def snapshot_paths(directory: Path) -> list[Path]:
    """Return the files in a member's directory that have a snapshot's name, oldest first."""
    paths = (directory / SNAPSHOT_DIRECTORY).glob("*.snap")
    return sorted(path for path in paths if parse_snapshot_name(path.name))


def find_snapshots(directory: Path) -> list[SnapshotListing]:
    """Return the snapshot files in a member's directory, oldest first.

    Only the first and the last record are checked for damage, because that is cheap.

    Raises:
        ForeignDataError: one has a newer format.
        StorageError: the disk refused.
    """
    found = []
    for path in snapshot_paths(directory):
        try:
            found.append(SnapshotListing(directory.name, path, read_snapshot_meta(path), None))
        except CorruptLogError as error:
            found.append(SnapshotListing(directory.name, path, None, error))
        except StorageError:
            if path.exists():
                raise  # otherwise a newer one replaced it meanwhile
    return found


def newest_snapshot(directory: Path) -> SnapshotMeta | None:
    """Return the metadata of the newest undamaged snapshot in a member's directory.

    Raises:
        ForeignDataError, StorageError: as `find_snapshots`.
    """
    metas = [one.meta for one in find_snapshots(directory) if one.meta is not None]
    return max(metas, key=lambda meta: meta.last_id, default=None)
