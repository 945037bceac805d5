"""Every text with which the key-value store refuses a command or a query.

A refusal reaches the client as a reply with code INVALID and the text as its body. There,
`zraft.client.engine.reasons` recognizes it. A text that contains numbers is built by a function,
and the constant next to that function is its fixed part.

The refusal of a command is a replicated result and enters the digest. Never change one: a new
wording needs a new level (`zraft.machine.levels`). Released clients also match some refusals of
queries.
"""

# The command or query is malformed

NOT_A_COMMAND = "not a command of the key-value store"
TOO_SHORT = "a command of the key-value store is too short"
UNKNOWN_COMMAND = "a command that this version does not know"
UNKNOWN_QUERY = "a query that this version does not know"
UNKNOWN_OPERATION = "an operation that this version does not know"
UNKNOWN_COMPARE = "a compare that this version does not know"
UNKNOWN_RANGE_FLAG = "a range has a flag that this version does not know"
BAD_VALUE = "a value is bytes"
BAD_NUMBER = "a number is out of range"
BAD_BOOLEAN = "a command of the key-value store lacks a yes or no"
BAD_INCREMENT = "a key is incremented by an integer of 64 bits"
BAD_TTL = "a lease lasts for at least 1 ms and at most 285 years"
TTL_IN_TXN = "a key gets a lease of its own only outside of transactions"
DUPLICATE_KEY = "a transaction changes a key twice"

# It exceeds a limit. Each text starts with its constant.

TOO_LARGE = "a command has at most"
BAD_KEY = "a key is 1 to"
BAD_RANGE_END = "an end of a range is at most"
BAD_LIST = "a list of at most"
TOO_DEEP = "transactions are nested at most"
TOO_MANY_OPERATIONS = "a transaction has at most"
TOO_MANY_COMPARED = "the ranges to compare have more than"
GETS_TOO_LARGE = "the gets of a transaction have more than"
PREVIOUS_TOO_LARGE = "the items to delete and return have more than"


def too_large(max_bytes: int) -> str:
    """Return the refusal of an oversized command."""
    return f"{TOO_LARGE} {max_bytes} bytes"


def bad_key(max_bytes: int) -> str:
    """Return the refusal of a key that is empty, too long or not bytes."""
    return f"{BAD_KEY} {max_bytes} bytes"


def bad_range_end(max_bytes: int) -> str:
    """Return the refusal of a range's start or end that is too long or not bytes."""
    return f"{BAD_RANGE_END} {max_bytes} bytes"


def bad_list(max_length: int) -> str:
    """Return the refusal of a list of compares, operations or leases: too long, or no list."""
    return f"{BAD_LIST} {max_length} parts is expected"


def too_deep(max_depth: int) -> str:
    """Return the refusal of transactions that are nested too deeply."""
    return f"{TOO_DEEP} {max_depth} deep"


def too_many_operations(max_operations: int) -> str:
    """Return the refusal of a transaction with too many operations, nested ones included."""
    return f"{TOO_MANY_OPERATIONS} {max_operations} operations in all"


def too_many_compared(max_keys: int) -> str:
    """Return the refusal of range compares that cover too many keys."""
    return f"{TOO_MANY_COMPARED} {max_keys} keys"


def gets_too_large(max_bytes: int) -> str:
    """Return the refusal of a transaction whose gets would not fit into its result."""
    return f"{GETS_TOO_LARGE} {max_bytes} bytes"


def previous_too_large(max_bytes: int) -> str:
    """Return the refusal of a delete with `previous` whose items the history could not retain."""
    return f"{PREVIOUS_TOO_LARGE} {max_bytes} bytes"


# The current state does not allow it

KEY_NOT_FOUND = "a put keeps the value or lease of a key that does not exist"
NOT_AN_INTEGER = "the value is not an integer of 64 bits"
OVERFLOW = "the sum does not fit into 64 bits"
LEASE_NOT_FOUND = "the lease does not exist, or it has ended"
LEASE_EXISTS = "the lease exists already"
COMPACT_FUTURE = "the revision to compact to is not there yet"
COMPACT_COMPACTED = "the revision to compact to was compacted already"

FULL = "the store is full"
"""The start of both refusals for the quota."""
FULL_UNTIL_COMPACTED = f"{FULL}: delete keys, then compact it"
"""At level 4, where the history counts against the quota."""


def full(key_bytes: int, lease_bytes: int, max_bytes: int) -> str:
    """Return the refusal of a write to a full store, from level 5 on."""
    return f"{FULL}: keys take {key_bytes} and leases {lease_bytes} of {max_bytes} bytes"


# Queries only

NO_HISTORY = "nothing can be watched before every node runs zraft 0.4.0"
NOT_A_WATCH = "only a question about changes can wait for one"
COMPACTED = "the revision was compacted; the oldest is"
"""The start of `compacted`."""
IN_THE_FUTURE = "is in the future, after"
"""The middle of `future_revision`."""
NOT_KEPT = "is not kept; the newest is"
"""The middle of `not_kept`."""


def compacted(oldest: int) -> str:
    """Return the refusal of a read or watch below the oldest retained revision."""
    return f"{COMPACTED} {oldest}"


def oldest_revision(text: str) -> int | None:
    """Return the revision that a `compacted` refusal names, or None for any other text."""
    number = text.removeprefix(f"{COMPACTED} ")
    return int(number) if number != text and number.isdecimal() else None


def future_revision(revision: int, current: int) -> str:
    """Return the refusal of a read at a revision that this replica has not reached."""
    return f"revision {revision} {IN_THE_FUTURE} {current}"


def not_kept(revision: int, current: int) -> str:
    """Return the refusal of a read at another revision below level 4, which has no history."""
    return f"revision {revision} {NOT_KEPT} {current}"
