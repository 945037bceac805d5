"""Points a user to the other kind of database: a `zraft.Database`, or one of `zraft.sqlite`."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from zraft.advice import Text, suggest
from zraft.cli.commands.shell.remote import RemoteClass
from zraft.errors import ZraftError
from zraft.machine.objects.shell import Selected, Sql

if TYPE_CHECKING:
    from zraft.client.sync.client import Client

_ROOT = "sqlite/"  # as in `zraft.sqlite.store.layout`, which cannot be imported without APSW


def advice_on_sqlite(client: Client, name: str) -> list[Text]:
    """Return the way to `zraft sqlite`, if the cluster has such a database."""
    with suppress(ZraftError, UnicodeError):
        if client.kv.scan(f"{_ROOT}{name}/", limit=1, keys_only=True):
            return [suggest("sqlite shell", name, note="it is a database of zraft.sqlite")]
        if client.kv.scan(_ROOT, limit=1, keys_only=True):
            return [suggest("sqlite list", note="shows the databases of zraft.sqlite")]
    return []


def advice_on_class(client: Client, name: str) -> list[Text]:
    """Return the way to `zraft sql`, if that takes this name."""
    for spelling in dict.fromkeys([name, name.capitalize()]):
        with suppress(ZraftError):
            RemoteClass(client, spelling, None, "stale").ask(Sql(spelling, "SELECT 1"), Selected)
            return [suggest("sql", spelling, note="it is a class, and no database of zraft.sqlite")]
    return []
