"""Names the migration in a log entry, and leaves it out of a replay."""

from typing import NamedTuple

from zraft.core.model import Command, EntryType
from zraft.errors import Conflict
from zraft.machine.levels import decode_class_version, decode_level, encode_level
from zraft.machine.replica import Replica
from zraft.machine.sections import MACHINE
from zraft.protocol.entries import EntryCodec, decode_entry

SCRIPT_CHARACTERS = 120


class Migration(NamedTuple):
    """What an entry would run on the tables of a `Database`."""

    name: str
    scripts: dict[int, str]
    stored_index: int  # the last entry that the tables have

    @property
    def text(self) -> str:
        """Its class and its scripts, in one line."""
        scripts = [f"schema[{number}] = {_shortened(sql)}" for number, sql in self.scripts.items()]
        return f"the migration of {self.name}: {', '.join(scripts)}"


def _shortened(script: str) -> str:
    line = " ".join(script.split())
    return f'"{line[:SCRIPT_CHARACTERS]}…"' if len(line) > SCRIPT_CHARACTERS else f'"{line}"'


def names_class_version(payload: bytes) -> bool:
    """Return whether an entry puts a version of a class in force, and so may be a migration."""
    entry = decode_entry(payload)
    return entry.type == EntryType.LEVEL and decode_class_version(entry.body) is not None


def migration_in(payload: bytes, replica: Replica) -> Migration | None:
    """Return the migration that a replica would run for its next entry, if any."""
    if replica.durables is None or not names_class_version(payload):
        return None
    version = decode_class_version(decode_entry(payload).body)
    assert version is not None
    for database in replica.durables.databases:
        name = database.kind.__name__
        if version.name in {name, ""} and (scripts := database.due_scripts(version)):
            runner = replica.durables.by_name[version.name or MACHINE]
            return Migration(name, dict(sorted(scripts.items())), runner.stored_index)
    return None


def without_migration(index: int, payload: bytes, replica: Replica) -> bytes:
    """Return an entry that raises only the level, as one whose migration has failed does.

    Raises:
        Conflict: the entry migrates nothing, or the tables have completed its migration.
    """
    migration = migration_in(payload, replica)
    if migration is None or migration.stored_index >= index:
        raise Conflict(
            f"entry {index} cannot be skipped",
            why="it runs no migration" if migration is None else "its migration is complete",
            try_=f"repeat the command without --skip-entry {index}",
        )
    entry = decode_entry(payload)
    command = Command(encode_level(decode_level(entry.body).number), EntryType.LEVEL)
    return EntryCodec().encode(command, term=entry.term, log_time_ms=entry.log_time_ms)
