"""`connect`, and the client that the connections of a process share for each cluster."""

import os
import sqlite3
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, overload

from zraft.advice import Advisor, suggest
from zraft.client.net import redirection
from zraft.client.net.threads import Process
from zraft.client.sync.client import Client
from zraft.errors import ZraftError
from zraft.sqlite.dbapi.connection import Connection, Target
from zraft.sqlite.dbapi.errors import translate
from zraft.sqlite.dbapi.transactions import LEGACY_TRANSACTION_CONTROL
from zraft.sqlite.store import errors, layout
from zraft.sqlite.store.cluster import SharedCluster
from zraft.sqlite.store.vfs import PREFIX, Vfs
from zraft.topology.paths import DEFAULT_CLUSTER, cluster_dir, refuse_empty_choice, selected_cluster

MEMORY = ":memory:"


_clusters: dict[Path | str, SharedCluster] = {}


@overload
def connect(
    database: str,
    timeout: float = ...,
    detect_types: int = ...,
    isolation_level: str | None = ...,
    check_same_thread: bool = ...,
    *,
    cached_statements: int = ...,
    uri: bool = ...,
    autocommit: int = ...,
    cluster: str | None = ...,
) -> Connection: ...
@overload
def connect[Made: Connection](
    database: str,
    timeout: float = ...,
    detect_types: int = ...,
    isolation_level: str | None = ...,
    check_same_thread: bool = ...,
    factory: Callable[..., Made] = ...,
    cached_statements: int = ...,
    uri: bool = ...,
    *,
    autocommit: int = ...,
    cluster: str | None = ...,
) -> Made: ...
def connect(
    database: str,
    timeout: float = 5.0,
    detect_types: int = 0,
    isolation_level: str | None = "",
    check_same_thread: bool = True,
    factory: Callable[..., Connection] = Connection,
    cached_statements: int = 128,
    uri: bool = False,
    *,
    autocommit: int = LEGACY_TRANSACTION_CONTROL,
    cluster: str | None = None,
) -> Connection:
    """Open a database in a cluster, as `sqlite3.connect` opens a file.

        db = zraft.sqlite.connect("shop")
        with db:
            db.execute("CREATE TABLE IF NOT EXISTS items (name TEXT)")

    This reads the database's header from the cluster, unless this process has it in its cache.
    The arguments that are not listed here are those of `sqlite3.connect`.

    Args:
        database: a name of letters, digits, `_`, `.` and `-`. The first commit creates the
            database. `":memory:"` is a private database in memory, and needs no cluster.
        timeout: for how many seconds a write waits for the write lock.
        factory: a subclass of `zraft.sqlite.Connection`.
        uri: has no effect. `database` is always a name, and `ATTACH` always takes URIs.
        cluster: as for `zraft.Client`: by default `$ZRAFT_CLUSTER`, then the cluster of the access
            file `$ZRAFT_ACCESS_FILE`, then `default`.

    Raises:
        ProgrammingError: `database` is a path, or no valid name.
        OperationalError: the cluster cannot be found or reached.
    """
    if factory is connect or isinstance(database, Target):  # `sqlite3` hands a factory to itself
        raise sqlite3.ProgrammingError(
            "zraft.sqlite.connect cannot be a factory. To move a library that calls"
            " sqlite3.connect, start the program with zraft.sqlite.redirect(PATH, NAME)"
        )
    if isinstance(factory, type) and not issubclass(factory, Connection):
        raise TypeError("factory must be a subclass of zraft.sqlite.Connection")
    options: dict[str, Any] = {
        "timeout": timeout,
        "detect_types": detect_types,
        "isolation_level": isolation_level,
        "check_same_thread": check_same_thread,
        "cached_statements": cached_statements,
        "uri": uri,
    }
    if autocommit != LEGACY_TRANSACTION_CONTROL or autocommit is False:
        options["autocommit"] = autocommit
    if database == MEMORY:
        return factory(Target(MEMORY, None), **options)
    return open_in(shared_cluster(cluster), check_name(database, cluster), factory, **options)


def open_in(
    cluster: SharedCluster,
    name: str,
    factory: Callable[..., Connection] = Connection,
    **options: Any,
) -> Connection:
    """Return a connection that uses the client of `cluster`."""
    vfs = Vfs(cluster)  # it must live until the connection has a reference of its own
    return factory(Target(PREFIX + name, vfs.name, vfs.query), **options)


def check_name(name: object, cluster: str | None = None) -> str:
    """Return the name of a database.

    A path is refused. It would name another, empty database on a host with other directories.
    """
    if isinstance(name, str) and layout.is_name(name):
        return name
    shown = os.fsdecode(name) if isinstance(name, bytes | os.PathLike) else str(name)
    what = f'"{shown}" cannot name a database in the cluster'
    if isinstance(name, os.PathLike) or os.sep in shown:
        raise sqlite3.ProgrammingError(
            f'{what}, because it is a path. Use a name such as "app", and move the file in with:'
            f" {import_command('app', shown, cluster)}"
        )
    raise sqlite3.ProgrammingError(f"{what}. {layout.NAME_RULE}")


def shared_cluster(name: str | None) -> SharedCluster:
    """Return this process's client, cache and lease for a cluster; None: the selected one."""
    environ = redirection.selecting_environ()
    try:
        refuse_empty_choice(name, environ)
        name = name or selected_cluster(environ)
        # Not the name: it stands for another cluster once the access file or the home has changed.
        key = name if "://" in name else cluster_dir(name, os.environ)
        while (known := _clusters.get(key)) is None or known.is_gone:
            _replace(key, known, SharedCluster(Client(name, lazy=True), reports_slowness=True))
            redirection.after_test_of(name, partial(_close, key))
    except ZraftError as error:
        raise translate(errors.cannot_open(str(error))) from error
    return known


def _replace(key: Path | str, old: SharedCluster | None, new: SharedCluster) -> None:
    with Process.lock:
        is_first = _clusters.get(key) is old
        if is_first:
            _clusters[key] = new
    if unused := old if is_first else new:
        unused.close()


def _close(key: Path | str) -> None:
    if cluster := _clusters.pop(key, None):
        cluster.close()


def import_command(name: str, file: str, cluster: str | None) -> str:
    """Return the command that moves a file into the cluster that `connect` would use."""
    cluster = cluster or selected_cluster(os.environ)
    advisor = Advisor(cluster, cluster == DEFAULT_CLUSTER == selected_cluster(os.environ))
    return advisor.render(suggest("sqlite import", name, file))
