"""`promise.json`: the longest lease promise that a member may have given and must still keep.

A leader's lease rests on the promise for as long as the follower stated (`zraft.core.leases`). The
follower may restart meanwhile with a shorter timeout, or with leases off, so it must remember that
length. The file is written before a longer promise is given, and lowered only when the earlier one
has run out. It does not exist while leases are off.
"""

import contextlib
from pathlib import Path
from typing import Annotated, Literal

import msgspec

from zraft.errors import CorruptLogError, StorageError
from zraft.storage.files import OS_FILES, Files, io_error, replace_file

PROMISE_FILE = "promise.json"


class _Record(msgspec.Struct, frozen=True):
    format: Literal[1]
    promise_ms: Annotated[int, msgspec.Meta(ge=0)]


class PromiseFile:
    """The record of one member. `earlier_ms` is what this process must keep from its start on."""

    def __init__(self, directory: Path, promise_ms: int, *, files: Files = OS_FILES) -> None:
        """Read the record, and raise it to `promise_ms`, which this process is going to promise.

        Raises:
            CorruptLogError: the file is damaged.
            StorageError: an I/O error.
        """
        self._path = directory / PROMISE_FILE
        self._files = files
        self._promise_ms = promise_ms
        self.earlier_ms = self._recorded_ms = self._read()
        if promise_ms > self.earlier_ms:
            self._record()

    def maybe_lower(self, running_ms: int) -> None:
        """Forget the earlier promise once the core has run for that long.

        If that fails, the only harm is that the next start waits for longer, and tries again.
        """
        if self._promise_ms < self._recorded_ms <= running_ms:
            self._recorded_ms = self._promise_ms
            with contextlib.suppress(StorageError):
                self._record()

    def _read(self) -> int:
        try:
            return msgspec.json.decode(self._files.read(self._path), type=_Record).promise_ms
        except FileNotFoundError:
            return 0
        except OSError as error:
            raise io_error("read", self._path, error) from error
        except (msgspec.DecodeError, ValueError) as error:
            raise CorruptLogError(
                "not a record of a lease promise",
                path=str(self._path),
                offset=0,
                why=str(error),
                try_="delete this file once the node has been down for its last election timeout",
            ) from error

    def _record(self) -> None:
        try:
            if self._promise_ms:
                record = msgspec.json.encode(_Record(1, self._promise_ms))
                replace_file(self._files, self._path, record + b"\n")
            else:
                self._files.unlink(self._path)  # no sync: if it returns, one more start waits
        except OSError as error:
            raise io_error("write", self._path, error) from error
