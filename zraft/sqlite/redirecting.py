"""`redirect`, which lets `sqlite3.connect` of a path open a database in a cluster."""

import functools
import inspect
import os
import sqlite3
import sqlite3.dbapi2
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from zraft.sqlite import connecting, frameworks, placeholder
from zraft.sqlite.dbapi.connection import Connection, Target
from zraft.sqlite.dbapi.cursor import Cursor
from zraft.sqlite.file_uris import parse_uri
from zraft.sqlite.store.vfs import PREFIX

_SIGNATURE = inspect.signature(connecting.connect)


@dataclass(frozen=True)
class _Redirect:
    path: Path
    name: str
    cluster: str | None

    def ensure_placeholder(self) -> None:
        placeholder.ensure(Path(os.path.realpath(self.path)), self.name, self.cluster)

    def check_factory(self, factory: object, base: type) -> None:
        if not (isinstance(factory, type) and issubclass(factory, base)):
            raise TypeError(
                f'{self.path} is redirected to the database "{self.name}" of a zraft cluster, so a'
                f" factory must be a subclass of zraft.sqlite.{base.__name__}, unlike {factory!r}"
            )


_redirects: dict[str, _Redirect] = {}
"""By each spelling of the path that is known in advance."""


def redirect(
    path: str | bytes | os.PathLike[str] | os.PathLike[bytes],
    name: str,
    *,
    cluster: str | None = None,
) -> None:
    """From now on, let `sqlite3.connect(path)` open the database `name` in a cluster.

        zraft.sqlite.redirect("shop.db", "shop")

    Call this at the start of each process, before you import the library that opens the file.
    It leaves a short text at the path, so **a copy of that file is no backup**. Other paths stay
    local. The call itself needs no cluster.

    Args:
        path: the file that the program opens. It must be missing or empty, or have that text.
        name: the database, as for `connect`.
        cluster: as for `connect`.

    Raises:
        ProgrammingError: the name or the path is invalid, the path has other content, or a `-wal`
            or a `-journal` is beside it.
        OperationalError: the text cannot be written or read.
    """
    connecting.check_name(name, cluster)
    file = parse_uri(path).file
    if file is None:
        raise sqlite3.ProgrammingError(f"cannot redirect {path!r}, because it names no file")
    if file.startswith("~") or "://" in file:  # the library would open another path, locally
        raise sqlite3.ProgrammingError(
            f"cannot redirect {path!r}, because SQLite takes neither a URL nor ~. Give the path of"
            " the file itself; os.path.expanduser replaces a ~"
        )
    new = _Redirect(Path(file).absolute(), name, cluster)
    new.ensure_placeholder()
    # The first, for a link that a deploy moves. The last is what `PRAGMA database_list` shows.
    for spelling in (str(new.path), os.path.realpath(file), PREFIX + name):
        _redirects[spelling] = new
    for module in (sqlite3, sqlite3.dbapi2):
        if not hasattr(module.connect, "_zraft_redirects"):  # a tracer's wrapper passes this on
            vars(module)["connect"] = _Connect(module.connect)


class _Connect:
    """Stands in for `sqlite3.connect`. A function would become a method in a user's class."""

    def __init__(self, local: Callable[..., Any]) -> None:
        functools.update_wrapper(self, local)
        self._local = local
        self._zraft_redirects = True

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        try:
            file, is_read_only = parse_uri(arguments[0] if arguments else options.get("database"))
            found = _find(file) if file else None
        except TypeError, ValueError, OSError:
            found = None  # `sqlite3` has its own words for what is no path
        if found is None:
            return self._local(*arguments, **options)
        return _open(found, is_read_only, _SIGNATURE.bind(*arguments, **options).arguments)


def _find(file: str) -> _Redirect | None:
    path = Path(file)
    for spelling in (file, str(path.absolute()), os.path.realpath(file)):
        if spelling in _redirects:
            return _redirects[spelling]
    if path.is_file() and 0 < path.stat().st_size <= placeholder.MOST_BYTES:
        for known in list(_redirects.values()):  # a hard link, or a second mount
            if known.path.exists() and known.path.samefile(path):
                return known
    return None


def _open(to: _Redirect, is_read_only: bool, options: dict[str, Any]) -> Connection:
    factory = options.get("factory", sqlite3.Connection)
    if factory is sqlite3.Connection:
        factory = _Connection
    to.check_factory(factory, Connection)
    to.ensure_placeholder()  # the program may have deleted it, or put a backup in its place

    def make(target: Target, **options: Any) -> Connection:
        if is_read_only:
            target = replace(target, filename=f"file:{target.filename}?mode=ro")
        made: Connection = factory(target, **options)
        if isinstance(made, _Connection):
            made._redirect = to
        return made

    # The library has chosen its timeout for a file, whose lock ends as soon as its holder dies.
    timeout = max(options.get("timeout", 0), frameworks.TIMEOUT_S)
    options |= {"database": to.name, "timeout": timeout, "factory": make}
    connection: Connection = connecting.connect(**options, cluster=to.cluster)
    return connection


class _Connection(Connection):
    """Explains the refusal of a cursor to a user who has never asked for our classes."""

    _redirect: _Redirect

    def cursor(self, factory: Any = Cursor) -> Cursor:  # type: ignore[override]
        if factory is sqlite3.Cursor:
            factory = Cursor
        elif isinstance(factory, type):
            self._redirect.check_factory(factory, Cursor)
        return super().cursor(factory)
