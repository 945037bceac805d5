"""Names an entry of the user's code for status and the log."""

from contextlib import suppress

import msgspec

from zraft.core.model import EntryType
from zraft.machine.base import CommandError
from zraft.machine.levels import decode_class_version
from zraft.machine.objects.addressed import decode_addressed, is_addressed
from zraft.machine.objects.calls import decode_call
from zraft.machine.replica import Replica
from zraft.protocol.entries import Entry


def describe_entry(entry: Entry, replica: Replica) -> str:
    """Name an entry that runs the user's code, without its arguments: any client may read this."""
    whole = replica.classes.get("")
    name = "" if whole is None else whole.kind.__name__
    if entry.type == EntryType.LEVEL and (version := decode_class_version(entry.body)):
        return f"the migration of {version.name or name} to version {version.number}"
    call = entry.body
    # A replay reads even the refusal of a malformed call from SQLite.
    with suppress(CommandError, msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        if not replica.runs_users_code and is_addressed(call):
            name, call, _ = decode_addressed(call)
        if name:
            return f"the command {name}.{decode_call(call).name}"
    return "a command"
