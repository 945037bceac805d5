"""zraft: Raft for Python, one operating-system process per node.

These are the public names. Importing this module is cheap: anything that needs ZeroMQ or
MessagePack is imported when you first use it.
"""

import sys
from typing import TYPE_CHECKING

from zraft._version import __version__
from zraft.errors import (
    Busy,
    Compacted,
    Conflict,
    Full,
    InvalidCommand,
    LockBusy,
    LockLost,
    NotFound,
    NotHeld,
    OutcomeUnknown,
    SessionExpired,
    TimedOut,
    Unavailable,
    Unsupported,
    Withdrawn,
    ZraftError,
)
from zraft.moved import MovedModules

if TYPE_CHECKING:
    from zraft.client.aio.client import AsyncClient
    from zraft.client.sync.client import Client
    from zraft.local import LocalCluster, start
    from zraft.machine.base import CommandError, Ctx, StateMachine
    from zraft.machine.kv_results import KeyValue
    from zraft.machine.objects.classes import AsyncProxy, Replicated, command, query

__all__ = [
    "AsyncClient",
    "AsyncProxy",
    "Busy",
    "Client",
    "CommandError",
    "Compacted",
    "Conflict",
    "Ctx",
    "Full",
    "InvalidCommand",
    "KeyValue",
    "LocalCluster",
    "LockBusy",
    "LockLost",
    "NotFound",
    "NotHeld",
    "OutcomeUnknown",
    "Replicated",
    "SessionExpired",
    "StateMachine",
    "TimedOut",
    "Unavailable",
    "Unsupported",
    "Withdrawn",
    "ZraftError",
    "__version__",
    "command",
    "query",
    "start",
]

_LAZY = {
    "AsyncClient": "zraft.client.aio.client",
    "AsyncProxy": "zraft.machine.objects.classes",
    "Client": "zraft.client.sync.client",
    "CommandError": "zraft.machine.base",
    "Ctx": "zraft.machine.base",
    "KeyValue": "zraft.machine.kv_results",
    "LocalCluster": "zraft.local",
    "Replicated": "zraft.machine.objects.classes",
    "StateMachine": "zraft.machine.base",
    "command": "zraft.machine.objects.classes",
    "query": "zraft.machine.objects.classes",
    "start": "zraft.local",
}

sys.meta_path.append(MovedModules())

if not TYPE_CHECKING:  # otherwise type checkers would accept any name

    def __getattr__(name: str) -> object:
        """Import a public name when it is first used (PEP 562)."""
        module = _LAZY.get(name)
        if module is None:
            raise AttributeError(f"module 'zraft' has no attribute {name!r}")
        from importlib import import_module

        value: object = getattr(import_module(module), name)
        globals()[name] = value
        return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
