"""What each verb of `zraft sqlite` begins with. The verbs import APSW late, so help needs none."""

from __future__ import annotations

import importlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Annotated

from zraft.cli.commands.shell.remote import advice_on_class
from zraft.cli.options import CommandContext
from zraft.cli.parameters import argument
from zraft.cli.shared.connect import connected
from zraft.errors import ConfigError
from zraft.inputs.text import install_hint

if TYPE_CHECKING:
    from zraft.sqlite.store.database import StoredDatabase

TURN_TIMEOUT_MS = 20_000  # longer than a killed writer keeps its turn

Name = Annotated[str, argument("NAME", "The database's name in the cluster.")]


def need_apsw() -> None:
    """Raise ConfigError unless `zraft.sqlite` can be imported."""
    try:
        importlib.import_module("zraft.sqlite")
    except ModuleNotFoundError as error:
        if error.name not in {"apsw", "isal"}:
            raise
        raise ConfigError(
            "zraft sqlite needs the libraries APSW and isal",
            why="this zraft was installed without its extra `sqlite`",
            try_=install_hint("sqlite"),
        ) from None


def turn_timeout_s(run: CommandContext) -> float:
    """Return for how long a write waits for another writer."""
    return run.timeout_ms(TURN_TIMEOUT_MS) / 1000


@contextmanager
def opened(run: CommandContext, name: str) -> Iterator[StoredDatabase]:
    """Yield a database, which need not exist."""
    from zraft.sqlite.admin.catalog import database_in
    from zraft.sqlite.admin.failures import NoSuchDatabase

    with connected(run, None) as (client, _):
        try:
            yield database_in(client, name)
        except NoSuchDatabase as error:
            error.advice = (*advice_on_class(client, name), *error.advice)
            raise
