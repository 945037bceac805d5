"""etcd's errors, and which of them stands for each of zraft's.

Clients compare both the code and the text, so neither may change. An outcome that is not certain is
always `request timed out`, never a refusal.
"""

from enum import IntEnum

from zraft._pickling import PicklableError
from zraft.client.engine.reasons import (
    Reason,
    reason_of,
)
from zraft.errors import (
    Busy,
    Compacted,
    Full,
    InvalidCommand,
    TooLargeError,
    Unavailable,
    Unsupported,
    Withdrawn,
    ZraftError,
)


class Code(IntEnum):
    """gRPC's status codes, as far as the gateway uses them."""

    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    UNAUTHENTICATED = 16


Status = tuple[Code, str]


class RpcError(PicklableError):
    """Ends a call with a status: `RpcError(*NO_LEADER)`."""

    def __init__(self, code: Code, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message

    @property
    def status(self) -> Status:
        """The code and the text, to compare with the constants of this module."""
        return self.code, self.message


class CompactedError(RpcError):
    """A revision is older than the history. `oldest` is the first one that is not."""

    def __init__(self, oldest: int) -> None:
        super().__init__(*COMPACTED)
        self.oldest = oldest


class NoMemoryError(RpcError):
    """The gateway's memory budget has too little left. Only one status says "try again"."""

    def __init__(self, *, is_permanent: bool = False) -> None:
        super().__init__(*(TOO_LARGE if is_permanent else TOO_MANY_REQUESTS))


TIMED_OUT = Code.UNAVAILABLE, "etcdserver: request timed out"
NO_LEADER = Code.UNAVAILABLE, "etcdserver: no leader"
STOPPED = Code.UNAVAILABLE, "etcdserver: server stopped"
DEADLINE_EXCEEDED = Code.DEADLINE_EXCEEDED, "context deadline exceeded"
NOT_CAPABLE = Code.UNAVAILABLE, "etcdserver: not capable"
TOO_MANY_REQUESTS = Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests"
NO_SPACE = Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"
COMPACTED = Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"
FUTURE_REVISION = Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"
LEASE_NOT_FOUND = Code.NOT_FOUND, "etcdserver: requested lease not found"
LEASE_EXISTS = Code.FAILED_PRECONDITION, "etcdserver: lease already exists"
LEASE_TTL_TOO_LARGE = Code.OUT_OF_RANGE, "etcdserver: too large lease TTL"
EMPTY_KEY = Code.INVALID_ARGUMENT, "etcdserver: key is not provided"
KEY_NOT_FOUND = Code.INVALID_ARGUMENT, "etcdserver: key not found"
VALUE_PROVIDED = Code.INVALID_ARGUMENT, "etcdserver: value is provided"
LEASE_PROVIDED = Code.INVALID_ARGUMENT, "etcdserver: lease is provided"
TOO_LARGE = Code.INVALID_ARGUMENT, "etcdserver: request is too large"
INVALID_SORT = Code.INVALID_ARGUMENT, "etcdserver: invalid sort option"
DUPLICATE_KEY = Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request"
TOO_MANY_OPERATIONS = Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request"
USER_EMPTY = Code.INVALID_ARGUMENT, "etcdserver: user name is empty"
USER_NOT_FOUND = Code.FAILED_PRECONDITION, "etcdserver: user name not found"
INVALID_TOKEN = Code.UNAUTHENTICATED, "etcdserver: invalid auth token"
PERMISSION_DENIED = Code.PERMISSION_DENIED, "etcdserver: permission denied"

# Go's client gives up a watch after `NO_LEADER`, `USER_EMPTY` and `INVALID_TOKEN`. After these two,
# it logs in again and resumes.
NOT_READY = Code.UNAVAILABLE, "zraft: this node has not caught up yet; try again"
LOG_IN_AGAIN = Code.UNAVAILABLE, "zraft: the credentials of this stream have ended; log in again"
LOGGED_OUT = frozenset({USER_EMPTY, INVALID_TOKEN})

_WITH_ETCDS_TEXT = {
    Code.INVALID_ARGUMENT: (Reason.USER_EMPTY, Reason.ROLE_EMPTY, Reason.LOCKS_OUT),
    Code.FAILED_PRECONDITION: (
        Reason.USER_EXISTS,
        Reason.ROLE_EXISTS,
        Reason.ROLE_NOT_FOUND,
        Reason.ROLE_NOT_GRANTED,
        Reason.RIGHT_NOT_GRANTED,
        Reason.NO_ROOT_USER,
        Reason.NO_ROOT_ROLE,
    ),
}
_BY_REASON = {
    Reason.NO_USER: USER_EMPTY,
    Reason.UNKNOWN_USER: INVALID_TOKEN,
    Reason.DENIED: PERMISSION_DENIED,
    Reason.USER_NOT_FOUND: USER_NOT_FOUND,
    **{
        reason: (code, f"etcdserver: {reason.value}")
        for code, reasons in _WITH_ETCDS_TEXT.items()
        for reason in reasons
    },
    Reason.KEY_NOT_FOUND: KEY_NOT_FOUND,
    Reason.LEASE_NOT_FOUND: LEASE_NOT_FOUND,
    Reason.LEASE_EXISTS: LEASE_EXISTS,
    Reason.DUPLICATE_KEY: DUPLICATE_KEY,
    Reason.COMPACT_FUTURE: FUTURE_REVISION,
    Reason.COMPACT_COMPACTED: COMPACTED,
    Reason.IN_THE_FUTURE: FUTURE_REVISION,
    Reason.TOO_LARGE: TOO_LARGE,
    Reason.GETS_TOO_LARGE: TOO_LARGE,
    Reason.BAD_LIST: TOO_MANY_OPERATIONS,
    Reason.TOO_DEEP: TOO_MANY_OPERATIONS,
    Reason.TOO_MANY_OPERATIONS: TOO_MANY_OPERATIONS,
    Reason.UNKNOWN_OPERATION: NOT_CAPABLE,
    Reason.UNKNOWN_COMMAND: NOT_CAPABLE,
    Reason.NO_HISTORY: NOT_CAPABLE,
}
_BY_TYPE: dict[type[ZraftError], Status] = {
    Full: NO_SPACE,
    Busy: TOO_MANY_REQUESTS,
    TooLargeError: TOO_LARGE,
    Unsupported: NOT_CAPABLE,
    Unavailable: NO_LEADER,
    Withdrawn: NO_LEADER,
}


def translate(error: ZraftError) -> RpcError:
    """Return etcd's error for one of zraft's."""
    if isinstance(error, Compacted):
        return CompactedError(error.oldest)
    for kind, status in _BY_TYPE.items():
        if isinstance(error, kind):
            return RpcError(*status)
    if not isinstance(error, InvalidCommand):
        return RpcError(*TIMED_OUT)
    if (reason := reason_of(error)) in _BY_REASON:
        return RpcError(*_BY_REASON[reason])
    return RpcError(Code.INVALID_ARGUMENT, f"zraft: {error.why}")  # a limit that etcd lacks
