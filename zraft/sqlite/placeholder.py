"""The text that stays at a redirected path, in place of the database.

A connection can go round the redirect: through an earlier `from sqlite3 import connect`, `ATTACH`,
or another process. SQLite refuses to open the text, so nothing is written to a local file. And a
program that looks for its file finds one, so it does not set its database up again.
"""

import fcntl
import json
import os
import re
import shlex
import sqlite3
import stat
from contextlib import suppress
from pathlib import Path

# Every later release must accept these words, because they lie in users' directories and images.
_TEXT = """\
This file stands for the database "{name}" of a zraft cluster.
It has no data, so a copy of it is no backup.
A program must call zraft.sqlite.redirect before it opens this path.
To get a real file, run: zraft sqlite export {name} FILE
"""
_NAME = re.compile(r'"(.+)"')

MOST_BYTES = 1024
"""No placeholder is larger, whatever its name and its line ends."""


def ensure(path: Path, name: str, cluster: str | None) -> None:
    """Leave the text for a database at a path without links, unless other content is there."""
    logs = [suffix for suffix in ("-wal", "-journal") if os.path.lexists(f"{path}{suffix}")]
    try:
        if not logs and _is_vacant(path):
            _write(path, name)
        is_vacant = _is_vacant(path)
        found = None if is_vacant else name_in(path)
    except OSError as error:
        literal = json.dumps(str(path), ensure_ascii=False)  # double quotes read better in a shell
        call = f'import zraft.sqlite; zraft.sqlite.redirect({literal}, "{name}")'
        raise sqlite3.OperationalError(
            f"cannot keep a placeholder at {path}: {error.strerror}. It prevents writes to a local"
            " file. Put it there beforehand, as when you build an image, and let this account read"
            f" it. That needs no cluster: python -c {shlex.quote(call)}"
        ) from error
    if found is None and not is_vacant:
        raise sqlite3.ProgrammingError(_how_to_move_in(path, logs, name, cluster))
    if logs:
        raise sqlite3.ProgrammingError(
            f"cannot redirect {path}, because {path}{logs[0]} may have commits of the database that"
            " was there. If you have imported the file without it, the cluster lacks those commits."
            " Move it after the file, for example:"
            f"\n    {shlex.join(['mv', '-i', f'{path}{logs[0]}', f'{path}.imported{logs[0]}'])}"
        )
    if found != name:
        raise sqlite3.ProgrammingError(
            f'cannot redirect {path} to "{name}", because it stands for the database "{found}".'
            f" If the new name is right, delete that placeholder: rm {shlex.quote(str(path))}"
        )


def _is_vacant(path: Path) -> bool:
    with suppress(FileNotFoundError):
        found = path.stat()
        return stat.S_ISREG(found.st_mode) and not found.st_size
    return True


def _write(path: Path, name: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    # In place, because an empty file may be mounted into a container, and cannot be replaced.
    with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o666), "wb") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)  # keeps out other workers, and SQLite too
        if not os.fstat(file.fileno()).st_size:
            file.write(_TEXT.format(name=name).encode())
            file.flush()
            os.fsync(file.fileno())


def name_in(path: Path) -> str | None:
    """Return the name of the database if the file is a placeholder."""
    if not path.is_file() or path.stat().st_size > MOST_BYTES:
        return None
    text = path.read_text("utf-8-sig", errors="replace")
    name = _NAME.search(text)
    # By words, because git or an editor may have changed the line ends.
    return name[1] if name and text.split() == _TEXT.format(name=name[1]).split() else None


def _how_to_move_in(path: Path, logs: list[str], name: str, cluster: str | None) -> str:
    if not path.is_file():
        return f"cannot redirect {path}, which is no file. Give the path that the program opens"
    where = ["-C", cluster] if cluster else []
    commands = [["zraft", "sqlite", "import", name, str(path), *where]]
    commands += [["mv", "-i", f"{path}{end}", f"{path}.imported{end}"] for end in ["", *logs]]
    return (
        f"cannot redirect {path}, because that would hide its content. If it is your database,"
        f' stop all programs that use it, and move it in. Skip the import if "{name}" already has'
        " your data:" + "".join(f"\n    {shlex.join(command)}" for command in commands)
    )
