"""Opens APSW's connection, so that nothing else in the process changes what it does.

APSW runs `apsw.connection_hooks` for each new connection, and has no way to leave one out. A hook
of another library may turn foreign keys on, after which the rebuild of a table deletes its
children. So each hook gets a wrapper that skips our connections.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

import apsw

from zraft.sqlite.dbapi.errors import translate

# Always with URIs, as in Debian's SQLite. Otherwise `ATTACH 'file:…'` makes a file of that name.
_FLAGS = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE | apsw.SQLITE_OPEN_URI


class _OwnConnection(apsw.Connection):
    """A connection that the hooks of other libraries leave alone."""


@dataclass(eq=False)
class _ForeignHook:
    hook: Callable[[apsw.Connection], None]

    def __call__(self, db: apsw.Connection) -> None:
        if not isinstance(db, _OwnConnection):
            self.hook(db)

    def __eq__(self, other: object) -> bool:  # its library may look for it, or remove it
        return self.hook == other

    def __hash__(self) -> int:
        return hash(self.hook)


def open_database(filename: str, vfs: str | None, cached_statements: int) -> apsw.Connection:
    """Return a connection of APSW, or raise an error of `sqlite3`."""
    hooks: Iterable[Any] = apsw.connection_hooks
    if not isinstance(hooks, list):  # APSW takes any iterable
        hooks = apsw.connection_hooks = list(hooks)
    for index, hook in enumerate(hooks):
        if not isinstance(hook, _ForeignHook):
            hooks[index] = _ForeignHook(hook)
    try:
        return _OwnConnection(filename, _FLAGS, vfs, cached_statements)
    except apsw.Error as error:
        raise translate(error) from error.__cause__
