"""The file name `-`: standard output for `backup save`, standard input for the other verbs."""

import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from zraft.advice import Text, suggest
from zraft.cli.options import CommandContext
from zraft.cli.stdout import make_file_private, reserved_stdout
from zraft.errors import ControlError, StorageError
from zraft.inputs.files import INPUT_COPY
from zraft.text import is_url
lazy from zraft.cluster.backup.sources import has_known_start, is_sqlite

DASH = "-"
HEAD_BYTES = 128 << 10  # has the second meta page of a snapshot of etcd whose first is damaged


def refuse_url(file: str, advice: Text) -> None:
    """Raise ControlError for a URL, which would become a strange path."""
    if is_url(file):
        raise ControlError(f"FILE must be a local file, and {file} is a URL", try_=advice)


def writes_stdout(run: CommandContext, file: str) -> bool:
    """Return whether the backup goes to standard output; ControlError if that cannot take it."""
    if file == DASH and (run.out.machine or run.out.is_terminal):
        raise ControlError(
            "the backup cannot go to standard output",
            why=f"that {'has the JSON result' if run.out.machine else 'is a terminal'}",
            try_=("give a file's name", suggest("backup save -") + " > FILE"),
        )
    if file == DASH:
        make_file_private(run.out.stdout)
    return file == DASH


@contextmanager
def input_file(
    run: CommandContext,
    file: str,
    make_scratch: Callable[[], AbstractContextManager[Path]],
    *,
    wants_sqlite: bool = False,
) -> Iterator[Path]:
    """Yield the file to read. Standard input is copied, because a backup is read more than once.

    Of a stream of another kind, only the head is copied. The caller refuses it as it would a file.
    """
    refuse_url(
        file, suggest("backup fetch s3://BUCKET/PREFIX FILE", note="gets a backup from there")
    )
    if file != DASH:
        yield Path(file).absolute()
        return
    head = _first_byte()
    with make_scratch() as scratch, reserved_stdout(run.out):
        path = scratch / INPUT_COPY
        try:
            with run.out.working("reading standard input"), path.open("wb") as copy:
                copy.write(head + sys.stdin.buffer.read(HEAD_BYTES))
                copy.flush()
                if is_sqlite(path) if wants_sqlite else has_known_start(path):
                    shutil.copyfileobj(sys.stdin.buffer, copy)
        except OSError as error:
            raise StorageError(
                f"cannot copy standard input to {scratch.parent}",
                why=error.strerror or "",
                try_="store it on a disk with room, and give that file",
            ) from error
        yield path


def _first_byte() -> bytes:
    """Begin to read standard input; StorageError if no backup can come from it."""
    is_terminal = sys.stdin is not None and sys.stdin.isatty()
    if sys.stdin is not None and not is_terminal and (head := sys.stdin.buffer.read(1)):
        return head
    what = f"standard input is {'a terminal' if is_terminal else 'empty'}"
    raise StorageError(what, why='"-" reads the backup from there', try_="give a file's name")
