"""Deleting old chains: after a full backup, and when the destination takes no more."""

import errno
import re
from collections.abc import Callable
from typing import NamedTuple

from zraft.cluster.backup.continuous.chains import Chain, ChainFile, chains_in
from zraft.cluster.backup.continuous.destinations import Destination
from zraft.cluster.backup.continuous.folder import Content
from zraft.errors import StorageError

# S3 has no standard error for it.
_NO_ROOM = re.compile(
    r"quota ?exceeded|cap exceeded|storage ?full|insufficient ?storage", re.IGNORECASE
)


class ChainDeleted(NamedTuple):
    """An old chain was deleted."""

    name: str


class Retention(NamedTuple):
    """A destination, and how far back its chains are to reach."""

    destination: Destination
    keep_ms: int  # 0: delete nothing
    on_event: Callable[[ChainDeleted | StorageError], None]

    def put(self, file: ChainFile, content: Content) -> None:
        """Store a file. If there is no room for it, delete expired chains and try once more."""
        try:
            self.destination.put(file.path, content)
        except StorageError as error:
            if not (self.keep_ms and _lacks_room(error)):
                raise
            try:
                chains = chains_in(self.destination.paths())
            except StorageError:
                raise error from error.__cause__
            if not self.prune(chains, file):
                raise
            self.destination.put(file.path, content)

    def prune(self, chains: list[Chain], new: ChainFile) -> bool:
        """Rule 13: delete up to two of these chains, and return whether that has made room."""
        own = [
            chain
            for chain in chains
            if chain.last.cluster_id == new.cluster_id and chain.last.chain != new.chain
        ]
        newest = [chain for chain in own if chain.missing is None][-1:]
        expired = [
            chain
            for chain in own
            if self.keep_ms and chain.last.time_ms < new.time_ms - self.keep_ms
            if chain not in newest
        ]
        try:
            for chain in expired[:2]:
                self.destination.delete([file.path for file in chain.files])
                self.on_event(ChainDeleted(chain.last.chain))
        except StorageError as error:  # the copy is sound, also with a key that may not delete
            self.on_event(error)
            return False
        return bool(expired)


def _lacks_room(error: StorageError) -> bool:
    if isinstance(error.__cause__, OSError):
        return error.__cause__.errno in {errno.ENOSPC, errno.EDQUOT}
    return _NO_ROOM.search(error.why) is not None
