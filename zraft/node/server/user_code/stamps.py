"""Adds the leader's wall clock to the entries for the user's code, which reads its dates there."""

from itertools import repeat
from operator import attrgetter

from zraft.core.model import Command, EntryType
from zraft.machine.base import stamp_of
from zraft.machine.kv.commands import CALL_HEAD
from zraft.machine.replica import Replica

_BODY, _TYPE = attrgetter("body"), attrgetter("type")
_COMMAND = EntryType.COMMAND  # finding a member through its class is slow


def stamped(commands: list[Command], replica: Replica) -> list[Command]:
    """Return the commands with their stamps. The log must have reached `WITH_CLOCK`."""
    may_have_stamps = (
        replica.runs_users_code
        or any(map(bytes.startswith, map(_BODY, commands), repeat(CALL_HEAD)))
        or EntryType.LEVEL in map(_TYPE, commands)
    )
    if not may_have_stamps:  # the store's own writes pay for no loop in Python
        return commands
    stamp_ms = stamp_of(replica.wall_time_ns())
    head = b"" if replica.runs_users_code else CALL_HEAD
    return [
        command.stamped(stamp_ms)
        if (command.type is _COMMAND and command.body.startswith(head))
        or command.type is EntryType.LEVEL  # its migration may read the clock
        else command
        for command in commands
    ]
