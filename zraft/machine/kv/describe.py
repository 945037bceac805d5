"""Short labels for log entries, as the dashboard shows them.

    x=5     put            −x      delete            cas x, incr x, txn     others

The label is empty for an entry that is not a command of the built-in store. Of a queue, a lock
or an election it gives only that word, because read-only links and exports show labels too.
"""

import re

from zraft.core.model import EntryType
from zraft.errors import DecodeError
from zraft.machine.base import CommandError
from zraft.machine.kv.commands import (
    Advance,
    Cas,
    Compact,
    Delete,
    Expire,
    Grant,
    Incr,
    Put,
    Raise,
    Renew,
    Revoke,
    Set,
    SetBounds,
    Txn,
    decode_command,
)
from zraft.protocol.entries import decode_entry

_PRIVATE = re.compile(rb"zraft/(queue|lock|election)/")


def entry_text(payload: bytes) -> str:
    """Return the label of an encoded entry."""
    try:
        entry = decode_entry(payload)
        if entry.type != EntryType.COMMAND:
            return ""
        command = decode_command(entry.body)
    except DecodeError, CommandError:
        return ""
    if private := _PRIVATE.match(getattr(command, "key", b"")):
        return private[1].decode()
    match command:
        case Put():
            return operation_text("put", _plain(command.key), _plain(command.value))
        case Delete():
            return operation_text("delete", _plain(command.key))
        case Cas():
            return operation_text("cas", _plain(command.key))
        case Incr():
            return operation_text("incr", _plain(command.key))
        case Txn():
            return "txn"
        case Compact():
            return "compact"
        case Set():
            return f"{_plain(command.key)}={_plain(command.value or b'')}"
        case Grant() | Revoke() | Renew() | Expire():
            return "lease"
        case SetBounds() | Advance() | Raise():
            return ""


def operation_text(kind: str, key: str, value: object = None) -> str:
    """Return the label of an operation; `kind` is its name in a recorded history."""
    match kind:
        case "put":
            return f"{key}={value}"
        case "delete":
            return f"−{key}"
        case _:
            return f"{kind} {key}"


def _plain(data: bytes) -> str:
    return data[:40].decode(errors="replace")
