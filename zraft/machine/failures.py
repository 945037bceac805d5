"""Removes details of one process or host, such as paths, from the results of failed commands.

An error's text may show a memory address, so results have a placeholder instead. The caller still
gets the original text (`zraft.machine.explanations`).

An error may also strike only one host. Its class cannot prove that, because libraries raise OSError
for bad input too. So such a result is only *suspect*: it stands once a majority has the same one
(`zraft.node.server.user_code.verification`).
"""

import re

import msgspec

from zraft.machine.base import CommandError

MAX_CAUSES = 32  # a chain of exceptions may be a cycle

# An address as `repr` shows it, or as `id` returns it on Linux. This pattern is a part of level 8.
_ADDRESS = re.compile(rb"(?<![0-9A-Za-z])(?:0x[0-9A-Fa-f]{6,16}|[0-9]{14,15})(?![0-9A-Za-z])")
_PLACEHOLDER = b"0x..."

# The depth at which the stack overflows varies by a few frames while a process warms up its caches.
_OF_THE_HOST = (OSError, ImportError, MemoryError, RecursionError, SystemError)
_OF_THE_DATA = (
    ArithmeticError,
    AssertionError,
    AttributeError,
    CommandError,
    LookupError,
    msgspec.DecodeError,  # only from msgspec 0.21 on is it a ValueError
    NameError,
    StopIteration,
    SystemExit,
    TypeError,
    ValueError,
)


class SuspectRefusal(Exception):  # it is never raised
    """What `OnError` gets for a deliberate exception that `has_local_cause`. That is no bug."""


def has_local_cause(error: BaseException) -> bool:
    """Return whether an exception, or one that led to it, is of a kind that hosts cause."""
    pending = [error]
    for _ in range(MAX_CAUSES):
        if not pending:
            break
        cause = pending.pop(0)
        if isinstance(cause, _OF_THE_HOST):
            return True
        earlier = cause.__cause__ if cause.__cause__ is not None else cause.__context__
        if earlier is not None:
            pending.append(earlier)
        if isinstance(cause, BaseExceptionGroup):
            pending += cause.exceptions
    return False


def is_suspect(error: BaseException) -> bool:
    """Return whether other nodes may not have had an exception that `OnError` has got."""
    return not isinstance(error, _OF_THE_DATA) or has_local_cause(error)


def without_addresses(text: bytes) -> bytes:
    """Return a text in UTF-8 with a placeholder for each address."""
    return _ADDRESS.sub(_PLACEHOLDER, text)


def data_without_addresses(value: object) -> object:
    """Do the same for each text in decoded MessagePack."""
    if isinstance(value, str):
        return without_addresses(value.encode()).decode()
    if isinstance(value, list | tuple):
        return tuple(map(data_without_addresses, value))
    if isinstance(value, dict):
        return dict(map(data_without_addresses, value.items()))  # type: ignore[arg-type]
    return value
