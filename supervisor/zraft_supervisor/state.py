"""`supervisor/state.json`: the desired state of each node, durable before anything acts on it.

It is replaced atomically: write, sync, rename. An unreadable file is set aside and rebuilt from the
locks, with each node's current state as its desired state. So losing the file starts and stops
nothing.
"""

import contextlib
import errno
from collections.abc import Mapping
from pathlib import Path

import msgspec

from zraft.cluster.connect.supervisors.record import STATE_FORMAT, read_state, supervisor_dir
from zraft.errors import ForeignDataError, StorageError
from zraft.protocol.supervisor import NodeRecord, StateFile
from zraft.storage.files import OS_FILES, replace_file
from zraft.system import processes


class StateStore:
    """Loads and saves a cluster's `state.json`, skipping writes that would change nothing."""

    def __init__(self, directory: Path) -> None:
        self.path = supervisor_dir(directory) / "state.json"
        self._directory = directory
        self._saved: dict[str, NodeRecord] | None = None

    def load(self) -> tuple[dict[str, NodeRecord], str]:
        """Return the records by name, and why they had to be rebuilt (empty: they had not).

        A file that cannot be decoded is kept as `state.json.broken`.

        Raises:
            StorageError: a disk operation failed.
        """
        try:
            state = read_state(self._directory)
        except ForeignDataError as error:
            with contextlib.suppress(FileNotFoundError):
                self.path.replace(self.path.with_name("state.json.broken"))
            return {}, error.why or error.what
        return (dict(state.nodes) if state is not None else {}), ""

    def save(self, nodes: Mapping[str, NodeRecord]) -> None:
        """Make the records durable, if they differ from the last ones.

        Raises:
            StorageError: the write failed; the caller must not act on the records.
        """
        if nodes == self._saved:
            return
        state = StateFile(format=STATE_FORMAT, boot_id=processes.boot_id(), nodes=dict(nodes))
        data = msgspec.json.format(msgspec.json.encode(state), indent=1) + b"\n"
        self._saved = None  # after a failure the file may hold either content
        try:
            replace_file(OS_FILES, self.path, data)
        except OSError as error:
            is_full = error.errno in {errno.ENOSPC, errno.EDQUOT}
            remedy = "free some space" if is_full else "make that directory and its disk writable"
            raise StorageError(
                f"{self.path} cannot be written",
                why=error.strerror or str(error),
                try_=f"{remedy}, then repeat the command; running nodes keep running",
            ) from error
        self._saved = dict(nodes)
