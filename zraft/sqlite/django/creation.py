"""The databases of tests. `TEST["NAME"]` says where they are:

none            in memory, on Django's own backend
a file's name   in that file, on Django's own backend
another name    in the cluster

The base class serves the first two. In the third case it would look for files, and delete them.
"""

from contextlib import closing
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.creation import BaseDatabaseCreation
from django.db.backends.sqlite3 import creation

from zraft.sqlite import connecting, frameworks
from zraft.sqlite.dbapi.connection import Connection
from zraft.sqlite.store.database import StoredDatabase

ENGINE = "zraft.sqlite.django"

_FILE_ALLOWED = "zraft_file_allowed"
"""A key in `TEST`, once tests run in a file. Django passes settings on to threads and workers."""


def default_to_memory() -> None:
    """Spell out that tests without a name run in memory.

    With pytest-xdist, pytest-django makes up a name for every engine but Django's own. That would
    move the tests to the cluster.
    """
    for settings in connections.settings.values():
        if settings["ENGINE"] == ENGINE and not settings["TEST"]["NAME"]:
            settings["TEST"]["NAME"] = connecting.MEMORY


class DatabaseCreation(creation.DatabaseCreation):
    """Creates, clones and destroys the database of the tests."""

    def is_in_test_file(self) -> bool:
        """Return whether `NAME` is by now the file of the tests, or a clone of it."""
        settings = self.connection.settings_dict
        return _FILE_ALLOWED in settings["TEST"] and frameworks.looks_like_file(settings["NAME"])

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> Any:
        name, settings = self._get_test_db_name(), self.connection.settings_dict
        if self.is_in_memory_db(name):
            return name
        if name == settings["NAME"]:
            raise ImproperlyConfigured(
                f'The tests would delete the database "{name}". Give'
                f" settings.DATABASES[{self.connection.alias!r}]['TEST'] another NAME, or none."
            )
        if frameworks.looks_like_file(name):
            settings["TEST"][_FILE_ALLOWED] = True
            return super()._create_test_db(verbosity, autoclobber, keepdb)
        self.connection.check_cluster_settings()
        if not keepdb and self._exists(name):
            question = f"The cluster has a database \"{name}\". Type 'yes' to delete it: "
            if not autoclobber and input(question) != "yes":
                raise SystemExit("Tests cancelled.")
            self._drop(name)
        return name

    def set_as_test_mirror(self, primary_settings_dict: dict[str, Any]) -> None:
        """Use the database of another alias."""
        super().set_as_test_mirror(primary_settings_dict)
        if _FILE_ALLOWED in primary_settings_dict["TEST"]:
            self.connection.settings_dict["TEST"][_FILE_ALLOWED] = True

    def _clone_test_db(self, suffix: str, verbosity: int, keepdb: bool = False) -> None:
        if self.connection.is_local:
            super()._clone_test_db(suffix, verbosity, keepdb)
            return
        name = self.get_test_db_clone_settings(suffix)["NAME"]
        if keepdb and self._exists(name):
            return
        self._drop(name)
        with self._open(self.connection.settings_dict["NAME"]) as source, self._open(name) as clone:
            source.backup(clone)

    def setup_worker_connection(self, worker_id: int) -> None:
        """Connect a process of `test --parallel` to its clone."""
        if self.connection.is_local:
            super().setup_worker_connection(worker_id)
        else:
            BaseDatabaseCreation.setup_worker_connection(self, worker_id)

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        if self.connection.is_local:  # then a clone is in memory, or a file
            super()._destroy_test_db(test_database_name, verbosity)
        else:
            self._drop(test_database_name)

    def _open(self, name: str) -> closing[Connection]:
        return closing(connecting.connect(name, cluster=self.connection.cluster))

    def _exists(self, name: str) -> bool:
        with self._open(name) as connection:
            return not frameworks.is_empty(connection)

    def _drop(self, name: str) -> None:
        StoredDatabase(connecting.shared_cluster(self.connection.cluster), name).drop()
