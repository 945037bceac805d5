"""Layers over a node's file system, and the switch that puts them in place while it runs.

Log and snapshots get one `FilesSwitch` for the life of the process. Its attributes *are* the
functions of the file system in use, which are those of `os` unless a fault is in force. So a
healthy node runs no code of this package when it writes.
"""

from typing import cast

from zraft.system.filesystem import Files

OPERATIONS = (
    "open",
    "close",
    "read",
    "pread",
    "size",
    "link_count",
    "pwrite",
    "start_writing",
    "truncate",
    "fdatasync",
    "fsync",
    "rename",
    "unlink",
    "mkdir",
    "rmdir",
    "listdir",
)
"""The methods of `Files`. A new one needs a decision in each layer; a test compares the two."""


class InjectedError(OSError):
    """An operation failed because of a disk fault, so the real disk needs no attention."""

    fault_id = ""


class FilesLayer:
    """A file system that passes on to `below` each operation that its class does not define."""

    def __init__(self, below: Files) -> None:
        self.below = below
        for name in OPERATIONS:
            if not hasattr(type(self), name):
                setattr(self, name, getattr(below, name))

    @property
    def files(self) -> Files:
        """This object, for the type checker."""
        return cast("Files", self)


class FilesSwitch(FilesLayer):
    """A file system that can be exchanged while others hold it."""

    def use(self, files: Files) -> None:
        """Pass all operations to `files` from now on."""
        self.below = files
        for name in OPERATIONS:
            setattr(self, name, getattr(files, name))
