"""The class names in the result of a method that raised: the exception's own, then its bases.

They are replicated. Their length even decides when the session table evicts a client, and so
whether that client's next command runs. For zraft's own exceptions, the bases therefore come from
the table below, and not from the program that happens to apply the entry.

Enter each new exception of zraft under its bases. A base that an exception gains after its release
stays out of the table, or comes with a new level, as `PicklableError` did. Never rename one that a
user's code can raise: a state machine's result names it too (`zraft.machine.apply`).

From level 9 on, the same holds for the exceptions of msgspec and msgpack, because an upgrade of
zraft may bring other versions of those. Below, results have what the installed versions define.
"""

from collections.abc import Iterator

from msgspec import DecodeError, MsgspecError

from zraft.machine.levels import FIRST, WITH_OWN_ERRORS, WITH_PICKLABLE_ERRORS

SUBCLASSES = {
    "AssertionError": "EndlessLoop ImpossibleCall Violation",
    "AttributeError": "NotCopyableError",
    "Broken": "Stalled",
    "CommandError": "NoHistory",
    "ConfigError": "CannotFollow",
    "Conflict": "CasConflict LockBusy",
    "ControlError": "NotHeld NotLeader OtherMachine",
    "DecodeError": "HistoryError UnknownKind",
    "Exception": "ChainEnded CommandError Damaged FellBehind LimitReached Lost Obstacle OutOfReach"
    " PicklableError SuspectRefusal TakenOver Unusable _Elapsed _NodeExited _OutOfRuns _Stop",
    "ForeignDataError": "OutdatedDataError",
    "Http2Error": "StreamError",
    "IOError": "Aftermath FailedCommit",  # that of APSW
    "InvalidCommand": "MethodRaised PermissionDenied",
    "LockLost": "NotHeld",
    "NotFound": "NoSuchDatabase",
    "OSError": "InjectedError",
    "OutdatedDataError": "CopiedDataError",
    "PicklableError": "AnswerFailed BadLine Broken EdnError Http2Error LineError ModelError"
    " NewerFormat NotReached RpcError SnapshotDamage Violation ZraftError",
    "PicklingError": "NotCopyableError",
    "ProtocolError": "DecodeError TooLargeError VersionError",
    "RequestError": "Busy Compacted Conflict Full InvalidCommand MembershipRefused NotFound"
    " OutcomeUnknown SessionExpired Unavailable Unsupported Withdrawn",
    "RpcError": "CompactedError NoMemoryError",
    "StateFilesError": "UnusableStateError",
    "StorageError": "CorruptLogError ForeignDataError LockedError StateFilesError _ReadError",
    "StreamError": "FieldsTooLargeError",
    "SupervisorError": "NotRunning SupervisorGone UpFailed",
    "TypeError": "ModelError NotCopyableError",
    "ValueError": "EdnError",
    "ZraftError": "ChangedResultError ConfigError ContradictedError ControlError DivergedError"
    " LevelError LockLost MachineError MissedDeployError MoreThanStoreError NotSeen OutOfMemory"
    " ProtocolError RequestError ScriptError StorageError SupervisorError SystemFailure TimedOut",
}
"""For each base, the exceptions of zraft that derive directly from it, as results name them."""

OF_LIBRARIES = {
    "msgspec.MsgspecError": "",
    "msgspec.DecodeError": "MsgspecError ValueError",
    "msgspec.EncodeError": "MsgspecError",
    "msgspec.ValidationError": "DecodeError",
    "msgpack.UnpackException": "",
    "msgpack.BufferFull": "UnpackException",
    "msgpack.OutOfData": "UnpackException",
    "msgpack.FormatError": "ValueError UnpackException",
    "msgpack.StackError": "ValueError UnpackException",
    "msgpack.ExtraData": "ValueError",
}
"""The exceptions of those libraries, with their bases. A class that one adds is never named."""

_FIRST_LEVEL = {"PicklableError": WITH_PICKLABLE_ERRORS}
"""The bases that results name only from some level on."""

_PAIRS = frozenset((name, base) for base, names in SUBCLASSES.items() for name in names.split())


def error_names(kind: type[Exception], level: int) -> list[str]:
    """Return the names of an exception's class and of its bases below `Exception`, at a level."""
    classes: list[type] = [*kind.__mro__[: kind.__mro__.index(Exception)]]
    named = set(_named(kind, level))
    if level >= WITH_OWN_ERRORS and DecodeError in named and ValueError not in classes:
        classes.insert(classes.index(MsgspecError) + 1, ValueError)  # msgspec 0.21 has added it
        named.add(ValueError)
    return [one.__name__ for one in classes if one in named]


def _named(kind: type, level: int) -> Iterator[type]:
    name, bases, is_named = kind.__name__, kind.__bases__, True
    package = kind.__module__.partition(".")[0]
    if package == "zraft":
        bases = tuple(one for one in kind.__mro__ if (name, one.__name__) in _PAIRS)
        is_named = level >= _FIRST_LEVEL.get(name, FIRST.number)
    elif package in {"msgspec", "msgpack"} and level >= WITH_OWN_ERRORS:
        listed = OF_LIBRARIES.get(f"{package}.{name}")
        is_named = listed is not None
        if listed is not None:
            bases = tuple(one for one in kind.__mro__[1:] if one.__name__ in listed.split())
    if is_named:
        yield kind
    for base in bases:
        yield from _named(base, level)
