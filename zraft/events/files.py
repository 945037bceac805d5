"""The files that a process logs to. They come back if an operator deletes or moves them."""

import contextlib
import errno
import os
from collections.abc import Callable
from pathlib import Path

BUFFER_LINES = 64
_FLAGS = os.O_RDWR | os.O_APPEND | os.O_CREAT

Locate = Callable[[Path], Path]
"""Returns where a file is now, if its directory was moved: `OpenDirectory.locate`."""


def _has_name(descriptor: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), os.stat(path))
    except OSError:
        return False


class ErrFile:
    """The file `err`, if this process's stdout or stderr leads there."""

    def __init__(self, path: Path, locate: Locate = Path) -> None:
        self._path = path
        self._locate = locate
        self._descriptors: list[int] = []
        self.restore()

    def restore(self) -> None:
        """Go on in a new file, if the open one has lost its name."""
        if named := [one for one in (1, 2) if _has_name(one, self._path)]:
            self._descriptors = named
        elif self._descriptors:
            with contextlib.suppress(OSError):
                new = os.open(self._locate(self._path), _FLAGS | os.O_NOFOLLOW, 0o600)
                for descriptor in self._descriptors:
                    os.dup2(new, descriptor)
                os.close(new)


class LineFile:
    """One file of lines: buffered, appended with one `write`, rotated by size to `.1` … `.N`.

    structlog calls the method with the name of the level; they all append the line to the buffer.
    """

    def __init__(
        self, path: Path, rotate_bytes: int, rotate_files: int, locate: Locate = Path
    ) -> None:
        """Store where to write; the first flush opens the file."""
        self.path = path
        self.lines: list[bytes] = []
        self.dropped_lines = 0
        self._locate = locate
        self._rotate_bytes = rotate_bytes
        self._rotate_files = rotate_files
        self._descriptor = -1
        self._size_bytes = 0
        self._has_partial_line = False

    def msg(self, line: bytes) -> None:
        """Buffer one line; the 64th writes them all."""
        self.lines.append(line)
        if len(self.lines) >= BUFFER_LINES:
            self.flush()

    debug = info = warning = error = msg

    def flush(self) -> None:
        """Write the buffer to the file, or count its lines as dropped."""
        if not self.lines:
            return
        count, data = len(self.lines), b"\n".join(self.lines) + b"\n"
        self.lines.clear()
        self.restore()
        try:
            if self._descriptor < 0:
                self._open()
            if self._has_partial_line:
                data = b"\n" + data  # terminate the partial line first
            written = os.write(self._descriptor, data)
            self._size_bytes = os.fstat(self._descriptor).st_size  # logrotate may have truncated it
            self._has_partial_line = written < len(data)
            if self._has_partial_line:
                raise OSError(errno.ENOSPC, "short write")
        except OSError:
            self.dropped_lines += count
            return
        if self._size_bytes >= self._rotate_bytes:
            with contextlib.suppress(OSError):  # the next flush opens the file and tries again
                self._rotate()

    def restore(self) -> None:
        """Go on in a new file, if the open one has lost its name and a new one can be made."""
        if self._descriptor >= 0 and not _has_name(self._descriptor, self.path):
            with contextlib.suppress(OSError):
                self._open()

    def close(self) -> None:
        """Close the file; the next flush opens it again."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def _open(self) -> None:
        descriptor = os.open(self._locate(self.path), _FLAGS, 0o600)
        self.close()
        self._descriptor = descriptor
        self._size_bytes = os.fstat(self._descriptor).st_size
        last = os.pread(self._descriptor, 1, self._size_bytes - 1) if self._size_bytes else b"\n"
        self._has_partial_line = last != b"\n"

    def _rotate(self) -> None:
        """Rename `.4` to `.5` … and the file to `.1`; the next flush opens a new one."""
        self.close()
        path = self._locate(self.path)
        for number in range(self._rotate_files - 1, 0, -1):
            older = path.with_name(f"{path.name}.{number}")
            if older.exists():
                older.replace(path.with_name(f"{path.name}.{number + 1}"))
        path.replace(path.with_name(f"{path.name}.1"))
