"""The exception hierarchy of zraft, with the exit code of each error.

    ZraftError
    ├─ ConfigError                          exit 78
    ├─ ProtocolError                        malformed or oversized data
    │  ├─ DecodeError   ├─ VersionError   └─ TooLargeError
    ├─ ControlError                         unknown node, fault, argument
    │  └─ NotLeader                         only a leader can do that: exit 6
    ├─ SupervisorError                      start timeout; lock held: exit 75
    │  └─ NotRunning                        no such cluster, or it is not running: exit 3
    ├─ StorageError                         the disk refused: exit 74
    │  ├─ CorruptLogError                   data on disk is damaged: exit 65
    │  ├─ ForeignDataError                  the directory belongs to another member: exit 65
    │  │  └─ OutdatedDataError              it lacks votes or acknowledged entries: exit 65
    │  │     └─ CopiedDataError             because it is a copy: exit 75
    │  └─ LockedError                       another process uses the directory: exit 75
    ├─ LevelError                           the log needs a newer version of zraft: exit 78
    ├─ ChangedResultError                   this node's code changes results of the past: exit 78
    ├─ MissedDeployError                    this process is older than the last deploy: exit 1
    ├─ DivergedError                        this replica's state differs from the others: exit 70
    ├─ ContradictedError                    a leader lacks entries that are committed here: exit 70
    ├─ MachineError                         the state machine broke its contract: exit 70
    ├─ LockLost                             a lock or a leadership was lost while in use: exit 7
    │  └─ NotHeld                           the lock is not held; also a ControlError
    ├─ TimedOut                             no job arrived, or a barrier stayed closed: exit 6
    └─ RequestError                         a client request failed
       ├─ Unavailable        not applied, safe to retry
       ├─ Unsupported        not applied: unknown to this cluster, or not allowed
       ├─ OutcomeUnknown     may be applied; retry only with the same request id
       ├─ Busy               not applied; retry later
       ├─ SessionExpired     not run now; whether it ran before is no longer known
       ├─ Withdrawn          not applied, and never will be
       ├─ Full               not applied: the store has no room for it
       ├─ Compacted          the requested revision was compacted
       ├─ LockBusy           another client holds the lock
       ├─ Conflict  ├─ NotFound  ├─ MembershipRefused  └─ InvalidCommand

A message says what happened, why, and what to try. These three parts are separate, so that the
command line can print them separately. Broken invariants are not in this tree: they are asserts,
which stop the node with exit code 70.
"""

__lazy_modules__ = ["typing"]  # only annotations need it, and it would slow `import zraft`

import contextlib
import os
from collections.abc import Iterable, Sequence
from typing import ClassVar

from zraft._pickling import PicklableError
from zraft.advice import Advisor, Text, suggest

EXIT_DATA = 65  # corrupt, wiped or foreign data
EXIT_SOFTWARE = 70  # a broken invariant
EXIT_IO = 74  # the disk refused
EXIT_LOCKED = 75  # another process holds the lock
EXIT_CONFIG = 78  # configuration

HOPELESS_EXITS = frozenset({EXIT_DATA, EXIT_SOFTWARE, EXIT_LOCKED, EXIT_CONFIG})
"""Exit codes that a restart cannot fix, so the supervisor does not restart the node."""

Steps = Sequence[Text] | Text
"""What to try: one line, or several."""


class ZraftError(PicklableError):
    """Base class of all errors: `what` happened, `why`, and what to `try_` next.

        try:
            client.kv.put("x", "1")
        except zraft.ZraftError as error:
            print(error.what, error.why, *error.try_)

    `str(error)` has all three parts. `exit_code` is what the command line exits with. `code` is a
    stable, machine-readable name; it never changes once published. `passes` marks a transient
    error: the same request may succeed a moment later.
    """

    code: ClassVar[str] = "error"
    exit_code: ClassVar[int] = 1
    passes: bool = False
    section = ""  # for zraft's own code: that of the settings which a supervisor has refused
    # The replicated result of a user's command that raises has all attributes but such ones.
    __advice__: tuple[Text, ...] | None = None
    __advisor__ = Advisor()

    def __init__(self, what: str, *, why: str = "", try_: Steps = ()) -> None:
        self.what = what
        self.why = why
        steps = (try_,) if isinstance(try_, Text) else (*try_,)
        self.try_: tuple[str, ...] = (*map(self.__advisor__.render, steps),)
        if steps != self.try_:
            self.advice = steps
        super().__init__(what)

    @property
    def advice(self) -> tuple[Text, ...]:
        """For zraft's own code: the values from which `try_` is rendered."""
        return self.try_ if self.__advice__ is None else self.__advice__

    @advice.setter
    def advice(self, steps: Iterable[Text]) -> None:
        self.__advice__ = (*steps,)
        self.render_advice(self.__advisor__)

    def render_advice(self, advisor: Advisor) -> None:
        """Make the commands in `try_` act on a cluster, unless another one was given before."""
        if advisor.cluster and not self.__advisor__.cluster:
            self.__advisor__ = advisor
        self.try_ = (*filter(None, map(self.__advisor__.render, self.advice)),)

    def reworded(self, what: str, why: str, try_: Steps) -> ZraftError:
        """Return an error with other words, whose advice is about the same cluster."""
        error = ZraftError(what, why=why, try_=try_)
        error.render_advice(self.__advisor__)
        return error

    def __str__(self) -> str:
        parts = [self.what]
        if self.why:
            parts.append(f"why: {self.why}")
        parts.extend(f"try: {line}" for line in self.try_)
        return "\n".join(parts)


class ConfigError(ZraftError):
    """A setting is unknown or breaks a rule, or a class cannot be replicated.

    A client also raises this if it lacks the keys for a cluster over tcp. Repeating the call does
    not help.
    """

    code = "config"
    exit_code = EXIT_CONFIG


class ProtocolError(ZraftError):
    """A frame or a record breaks the protocol."""

    code = "protocol"


class DecodeError(ProtocolError):
    """Bytes do not decode to the expected shape.

    `maybe_applied` is true if they are the result of a command, which has therefore run.
    """

    code = "protocol.decode"
    maybe_applied: bool = False


class VersionError(ProtocolError):
    """The data has a format version that requires a newer zraft."""

    code = "protocol.version"


class TooLargeError(ProtocolError):
    """A frame, a key or a request exceeds its limit; nothing was sent.

    Use a shorter key, or split the value over several keys. This is not a `RequestError`.
    """

    code = "protocol.too_large"
    exit_code = 2


class ControlError(ZraftError):
    """A call names an unknown node, fault or argument, or uses an object in the wrong way.

    Examples are an option that is out of range, and a client that is closed. Correct the call.
    """

    code = "usage"
    exit_code = 2


class NotLeader(ControlError):
    """The operation requires the leader, and this node is not the leader; nothing was done."""

    code = "not_leader"
    exit_code = 6


class SupervisorError(ZraftError):
    """The supervisor or a node could not be started or stopped in time."""

    code = "supervisor"

    def __init__(
        self,
        what: str,
        *,
        why: str = "",
        try_: Steps = (),
        exit_code: int | None = None,
    ) -> None:
        super().__init__(what, why=why, try_=try_)
        if exit_code is not None:
            self.exit_code = exit_code  # type: ignore[misc]  # a process's own code, passed on


class NotRunning(SupervisorError):
    """There is no such cluster, or it is not running.

    Start the cluster with `zraft cluster up`, or check its name and `$ZRAFT_CLUSTER`. A client with
    `lazy=True` can be made before its cluster exists.
    """

    code = "not_running"
    exit_code = 3


class StorageError(ZraftError):
    """A write, sync or read of the disk failed. The node stops and does not retry."""

    code = "storage"
    exit_code = EXIT_IO


class CorruptLogError(StorageError):
    """Data on disk is damaged. Carries the file and the byte offset."""

    code = "storage.corrupt"
    exit_code = EXIT_DATA

    def __init__(
        self,
        what: str,
        *,
        path: str,
        offset: int,
        why: str = "",
        try_: Steps = (),
    ) -> None:
        super().__init__(f"{path}: {what} at byte offset {offset}", why=why, try_=try_)
        self.path = path
        self.offset = offset


class ForeignDataError(StorageError):
    """A data directory is empty, has lost a file, or belongs to another cluster or member."""

    code = "storage.foreign"
    exit_code = EXIT_DATA


class OutdatedDataError(ForeignDataError):
    """The data directory was rolled back to an older state: its member must not vote again."""

    code = "storage.outdated"


class CopiedDataError(OutdatedDataError):
    """The data directory is a copy, and another process has already run as this member."""

    code = "storage.copied"
    exit_code = EXIT_LOCKED


class StateFilesError(StorageError):
    """The files of a durable machine failed. This stops the node, and is never a result."""

    code = "storage.state"
    _remedy: ClassVar[Text] = "check the disk and its free space; the log has all writes"

    @classmethod
    def of(cls, directory: object, why: str) -> StateFilesError:
        """Return the error for a machine's directory."""
        return cls(f"the state's files in {directory} cannot be used", why=why, try_=cls._remedy)


class UnusableStateError(StateFilesError):
    """The files of a durable machine are damaged, stale, another node's, or ahead of the log."""

    code = "storage.state_unusable"
    exit_code = EXIT_DATA
    _remedy = suggest("node replace NODE", note="takes the state from the other nodes")

    @classmethod
    def of(cls, directory: object, why: str) -> StateFilesError:
        """Add what helps a single node, which has no quorum for a replacement."""
        error = super().of(directory, why)
        error.advice += (
            "if they are no majority: " + suggest("backup restore FILE", cluster="NEW"),
            "without a backup: "
            + suggest("doctor DIR --new-cluster NEW --accept-loss", cluster=""),
        )
        return error


class LockedError(StorageError):
    """Another process holds the lock of the data directory."""

    code = "storage.locked"
    exit_code = EXIT_LOCKED


class LevelError(ZraftError):
    """The replicated state has a level that this version does not support; see `machine.levels`."""

    code = "level"
    exit_code = EXIT_CONFIG


class ChangedResultError(ZraftError):
    """This node's code computes other results than those that stand. It has answered none of them.

    Its data is whole, so it runs again once the change of its code or environment is undone.
    """

    code = "changed_result"
    exit_code = EXIT_CONFIG


class MissedDeployError(ZraftError):
    """A deploy has ended without this process. Its supervisor starts a new one."""

    code = "missed_deploy"


class ContradictedError(ZraftError):
    """A leader lacks entries that this member knows to be committed.

    Its directory is whole, and may be their last copy. So this is no exit 65, after which a member
    is to be replaced.
    """

    code = "raft.contradicted"
    exit_code = EXIT_SOFTWARE


class DivergedError(ZraftError):
    """This replica's state differs from the others. It stops, because its replies would be wrong.

    Its class or state machine was edited without a deploy, or is not deterministic, or memory or
    disk changed a byte.

    `index` is the first entry after which it differs; if `exact` is False, it may have differed
    before.
    """

    code = "diverged"
    exit_code = EXIT_SOFTWARE

    def __init__(self, index: int, compared: int, *, exact: bool) -> None:
        since = f"from index {index} on" if exact else f"at index {index} or before"
        super().__init__(
            f"the state of this node differs from the others {since}",
            why=f"digests were compared at index {compared}: the state machine is not"
            " deterministic, or memory or disk changed a byte",
            try_=(
                suggest("node inspect NAME wal", index=f"{max(1, index - 2)}..{index + 2}"),
                "if the command there uses a clock, random numbers or the environment, fix it",
                "otherwise start the node again: it rebuilds its state from its log",
            ),
        )
        self.index = index
        self.compared = compared
        self.exact = exact


class MachineError(ZraftError):
    """A state machine broke its contract outside a command: in `snapshot` or `restore`."""

    code = "machine"
    exit_code = EXIT_SOFTWARE


class LockLost(ZraftError):
    """A lock was lost while in use. Another client may already have held it for some time.

    `check`, the end of a `with` block and a fenced command raise this, also for an election, a
    lease or a job. Stop the work that the lock protects. Then acquire the lock again, perhaps with
    a longer `ttl`. This is not a `RequestError`.
    """

    code = "lock_lost"
    exit_code = 7


class NotHeld(LockLost, ControlError):
    """This client does not hold the lock: it is waiting, released it, or never requested it."""

    code = "not_held"


class TimedOut(ZraftError):
    """The cluster is available, but a wait for a job or a barrier timed out.

    You can wait again. A wait for a lock raises `LockBusy` instead, and a request that gets no
    answer raises `Unavailable` or `OutcomeUnknown`. This is not Python's `TimeoutError`.
    """

    code = "timed_out"
    exit_code = 6


class RequestError(ZraftError):
    """A client's request did not succeed. Catch this for all failures of requests.

        try:
            client.kv.put("x", "1")
        except zraft.RequestError as error:
            print(error.retryable, error.maybe_applied)

    `retryable`: you can safely send the same request again. `maybe_applied`: it may have been
    applied. `leader_hint`: the name of the node to ask instead, if known. `request_id`: the id to
    name in a report, as the command line prints it.
    """

    code = "request"
    retryable: ClassVar[bool] = False
    maybe_applied: ClassVar[bool] = False

    def __init__(
        self,
        what: str,
        *,
        why: str = "",
        try_: Steps = (),
        leader_hint: str | None = None,
        request_id: str | None = None,
    ) -> None:
        super().__init__(what, why=why, try_=try_)
        self.leader_hint = leader_hint
        self.request_id = request_id


class Unavailable(RequestError):
    """No leader, no quorum, or no node reached: not applied, safe to retry.

    The client has already retried until its `timeout`. `zraft cluster status` shows the cause.
    """

    code = "unavailable"
    exit_code = 6
    retryable = True


class Unsupported(RequestError):
    """The node does not support or does not allow the request; nothing was done.

    Typically a member runs an older version of zraft or of your class, or a setting such as
    `reads.lease` is off. `try_` says what to change.
    """

    code = "unsupported"
    exit_code = 2


class OutcomeUnknown(RequestError):
    """The write was sent, but it is unknown whether it was or will be applied.

    Do not simply send the write again, because it could be applied twice. Pass `request_id` to
    `client.resolve` or `client.repeat`. A client repeats writes safely, and raises this only when
    its `timeout` ends. With `once=False` it raises this at once, and you can only read the data.
    """

    code = "unknown_outcome"
    exit_code = 7
    maybe_applied = True


class Busy(RequestError):
    """The node has reached its limit of pending requests: not applied, retry later.

    Send fewer requests at a time, or wait a moment before the next attempt.
    """

    code = "busy"
    exit_code = 6
    retryable = True


class Full(RequestError):
    """The store has no room for what the write adds; nothing changed.

    Delete keys or revoke leases, or raise the setting `store.max_bytes`.
    """

    code = "full"
    exit_code = 6


class Compacted(RequestError):
    """The requested revision was compacted. `oldest` is the oldest revision still available.

    If a watch raises this, it has missed changes. Read the keys again, and watch from the revision
    after that read.
    """

    code = "compacted"
    exit_code = 4
    oldest: int = 0


class Conflict(RequestError):
    """A condition of the request was false; nothing changed.

    `kv.cas` and transactions do not raise this. They report a false condition in their result.
    """

    code = "conflict"
    exit_code = 5


class LockBusy(Conflict):
    """Another client holds the lock. `owner` is the name that the holder gave.

    Entering a lock, an election or a semaphore raises this when its `timeout` is over.
    """

    code = "lock_busy"
    owner: str = ""


class NotFound(RequestError):
    """The key does not exist.

    `client.kv[key]` raises this, whereas `client.kv.get(key)` returns None.
    """

    code = "not_found"
    exit_code = 4


class SessionExpired(RequestError):
    """The session has ended; whether the command ran before that is unknown.

    Read the data back before you write again, in a new session.
    """

    code = "session_expired"
    exit_code = 7
    maybe_applied = True


class Withdrawn(RequestError):
    """The write was withdrawn by a `resolve` of its request id. It will never be applied."""

    code = "withdrawn"
    exit_code = 5


class MembershipRefused(RequestError):
    """The membership change is not allowed now; nothing changed."""

    code = "membership_refused"
    exit_code = 5


class InvalidCommand(RequestError):
    """The state machine refused the command: it is malformed, or applying it failed.

    `why` has the reason. Sending the same request again does not help.
    """

    code = "invalid_command"
    exit_code = 2


class PermissionDenied(InvalidCommand):
    """The caller's user lacks a right that the request needs; nothing changed.

    An admin can grant the right with `zraft user` or `zraft role`.
    """

    code = "permission_denied"


def did_you_mean(word: str, known: Sequence[str]) -> str | None:
    """Return the known word that is closest to a typo; None if nothing is close."""
    import difflib

    close = difflib.get_close_matches(word, known, n=1, cutoff=0.6)
    return close[0] if close else None


def say_last_words(text: str) -> None:
    """Write this process's exit reason to stderr, which may be a file on a full disk.

    This is unbuffered and ignores failures. The exit code must give the reason, not say that the
    reason could not be written (Python exits with 120 if it cannot flush stderr).
    """
    with contextlib.suppress(OSError):
        os.write(2, text.encode(errors="backslashreplace"))
