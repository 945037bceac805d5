"""Why a node has refused a request, as a type.

A reply has only a code and a text. The texts are replicated results, and older nodes send them too,
so they stay. This module alone recognizes them; all other code asks `reason_of(error)`.

Never search an error's message instead. It may quote a key or an exception of the user's code,
which can contain any words.
"""

import re
from enum import Enum
from typing import NamedTuple

from zraft.errors import ZraftError
from zraft.machine import apply, holds
from zraft.machine.kv import refusals as store
from zraft.machine.objects import addressed
from zraft.machine.rights import refusals as users
from zraft.protocol import watched_queries


class Reason(Enum):
    """The refusals that some caller tells apart, each with the start of its text."""

    # The store
    NOT_A_COMMAND = store.NOT_A_COMMAND
    UNKNOWN_COMMAND = store.UNKNOWN_COMMAND
    UNKNOWN_QUERY = store.UNKNOWN_QUERY
    UNKNOWN_OPERATION = store.UNKNOWN_OPERATION
    DUPLICATE_KEY = store.DUPLICATE_KEY
    TOO_LARGE = store.TOO_LARGE
    GETS_TOO_LARGE = store.GETS_TOO_LARGE
    BAD_LIST = store.BAD_LIST
    TOO_DEEP = store.TOO_DEEP
    TOO_MANY_OPERATIONS = store.TOO_MANY_OPERATIONS
    KEY_NOT_FOUND = store.KEY_NOT_FOUND
    LEASE_NOT_FOUND = store.LEASE_NOT_FOUND
    LEASE_EXISTS = store.LEASE_EXISTS
    FULL = store.FULL

    # Its history
    NO_HISTORY = store.NO_HISTORY
    COMPACTED = store.COMPACTED
    COMPACT_FUTURE = store.COMPACT_FUTURE
    COMPACT_COMPACTED = store.COMPACT_COMPACTED
    IN_THE_FUTURE = f"revision N {store.IN_THE_FUTURE}"
    NOT_KEPT = f"revision N {store.NOT_KEPT}"

    # Users and rights
    NO_USER = users.NO_USER
    UNKNOWN_USER = users.UNKNOWN_USER
    DENIED = users.DENIED  # after those two, which begin with it
    USER_EMPTY = users.USER_EMPTY
    ROLE_EMPTY = users.ROLE_EMPTY
    USER_EXISTS = users.USER_EXISTS
    ROLE_EXISTS = users.ROLE_EXISTS
    USER_NOT_FOUND = users.USER_NOT_FOUND
    ROLE_NOT_FOUND = users.ROLE_NOT_FOUND
    ROLE_NOT_GRANTED = users.ROLE_NOT_GRANTED
    RIGHT_NOT_GRANTED = users.RIGHT_NOT_GRANTED
    NO_ROOT_USER = users.NO_ROOT_USER
    NO_ROOT_ROLE = users.NO_ROOT_ROLE
    LOCKS_OUT = users.LOCKS_OUT

    # The user's code
    NO_CLASS = addressed.NO_CLASS
    NOT_A_CALL = addressed.NOT_A_CALL
    FENCED = addressed.FENCED
    DEFECT = apply.DEFECT
    UNDONE = apply.UNDONE
    NO_CHANGES = apply.NO_CHANGES
    HELD = holds.HELD
    TOO_SLOW = watched_queries.TOO_SLOW


DENIALS = frozenset({Reason.NO_USER, Reason.UNKNOWN_USER, Reason.DENIED})
LONG_TRANSACTION = frozenset({Reason.BAD_LIST, Reason.TOO_MANY_OPERATIONS})
"""A transaction has too many operations or conditions."""

_BY_START = {reason.value: reason for reason in Reason}


class Refusal(NamedTuple):
    """What a node has answered."""

    node: str
    text: str

    @property
    def reason(self) -> Reason | None:
        """What the text means; None if it is none of the known ones."""
        text = re.sub(r"^revision \d+", "revision N", self.text)
        return next((reason for start, reason in _BY_START.items() if text.startswith(start)), None)

    @property
    def classes(self) -> str:
        """The list of the cluster's classes, if the reason is `NO_CLASS`."""
        return self.text.rpartition("; it holds ")[2]

    def may_concern_row(self, note: bytes) -> bool:
        """Return whether the method may have returned a `sqlite3.Row`, given the reply's note."""
        _, is_result, details = self.text.partition(apply.WRONG_RESULT)
        details += note.decode(errors="replace")
        # The text for a command is replicated, and so does not name the type.
        return bool(is_result) and (not details or "Row" in details)

    def attach_to(self, error: ZraftError) -> None:
        """Keep it for `refusal_of`: as a plain tuple, which any release can unpickle."""
        vars(error)["_refusal"] = tuple(self)


def refusal_of(error: ZraftError) -> Refusal:
    """Return the answer behind an error. What a client refuses itself has its text in `why`."""
    return Refusal(*vars(error).get("_refusal", ("", error.why)))


def reason_of(error: ZraftError) -> Reason | None:
    """Return why a request was refused; None for any other error."""
    return refusal_of(error).reason
