"""zraft: Raft for Python, one operating-system process per node.

These are the public names, with every type and error that they return or raise.
Importing this module is cheap: anything that needs ZeroMQ or MessagePack is imported on first use.
"""

from typing import TYPE_CHECKING

from zraft._version import __version__
from zraft.errors import (
    Busy,
    ChangedResultError,
    Compacted,
    ConfigError,
    Conflict,
    ContradictedError,
    ControlError,
    CopiedDataError,
    CorruptLogError,
    DecodeError,
    DivergedError,
    ForeignDataError,
    Full,
    InvalidCommand,
    LevelError,
    LockBusy,
    LockedError,
    LockLost,
    MachineError,
    MembershipRefused,
    MissedDeployError,
    NotFound,
    NotHeld,
    NotLeader,
    NotRunning,
    OutcomeUnknown,
    OutdatedDataError,
    PermissionDenied,
    ProtocolError,
    RequestError,
    SessionExpired,
    StateFilesError,
    StorageError,
    SupervisorError,
    TimedOut,
    TooLargeError,
    Unavailable,
    Unsupported,
    UnusableStateError,
    VersionError,
    Withdrawn,
    ZraftError,
)

if TYPE_CHECKING:
    from zraft.client.aio.barriers import AsyncBarrier, AsyncDoubleBarrier
    from zraft.client.aio.client import AsyncClient
    from zraft.client.aio.counters import AsyncCounter
    from zraft.client.aio.elections import AsyncElection
    from zraft.client.aio.jobs import AsyncLeaderJob
    from zraft.client.aio.kv import AsyncKvClient, AsyncTransaction
    from zraft.client.aio.leases import AsyncKeyLease, AsyncLease
    from zraft.client.aio.locks import AsyncLock
    from zraft.client.aio.parties import AsyncParty
    from zraft.client.aio.queues import AsyncDelivery, AsyncQueue
    from zraft.client.aio.requests import AsyncRepeat, AsyncSession
    from zraft.client.aio.shared_locks import AsyncReadWriteLock, AsyncSemaphore
    from zraft.client.aio.workers import AsyncQueueWorker
    from zraft.client.cache import Cache
    from zraft.client.engine.pending import FinishedRequest
    from zraft.client.recipes.periodic import Schedule
    from zraft.client.recipes.wait_queue import Participant
    from zraft.client.sync.barriers import Barrier, DoubleBarrier
    from zraft.client.sync.client import Client
    from zraft.client.sync.counters import Counter
    from zraft.client.sync.elections import Election
    from zraft.client.sync.jobs import LeaderJob
    from zraft.client.sync.kv import KvClient, Transaction
    from zraft.client.sync.leases import KeyLease, Lease
    from zraft.client.sync.locks import Lock
    from zraft.client.sync.parties import Party
    from zraft.client.sync.queues import Delivery, Queue
    from zraft.client.sync.requests import Repeat, Session
    from zraft.client.sync.shared_locks import ReadWriteLock, Semaphore
    from zraft.client.sync.workers import QueueWorker
    from zraft.client.values.job_info import JobId, JobInfo, QueueCounts
    from zraft.client.values.key_ranges import KeyRange
    from zraft.client.values.results import CallResult, ResolveResult
    from zraft.client.values.transactions import Branch, Conditions, KeyAttribute
    from zraft.cluster.control import Cluster
    from zraft.cluster.faults.faults import Faults
    from zraft.cluster.faults.views import FaultView
    from zraft.cluster.lifecycle.up import UpFailed
    from zraft.local import LocalCluster, start
    from zraft.machine.base import CommandError, Ctx, StateMachine
    from zraft.machine.database.base import Database
    from zraft.machine.database.connection import DatabaseConnection, DatabaseCursor
    from zraft.machine.durable.contract import DurableMachine
    from zraft.machine.kv.results import (
        CasResult,
        ChangesResult,
        CompactResult,
        DeleteResult,
        Event,
        GetResult,
        IncrResult,
        KeyValue,
        LeaseFacts,
        LeaseFactsResult,
        LeaseResult,
        LeaseSummary,
        PutResult,
        RangeResult,
        RenewResult,
        RevokeResult,
        TxnResult,
    )
    from zraft.machine.objects.classes import AsyncProxy, Replicated, command, query
    from zraft.machine.session_ops import WriteOutcome
    from zraft.protocol.client import Answer, Reply
    from zraft.protocol.node import CallSelector, PowerLoss
    from zraft.protocol.supervisor import FlippedBit, ShortenedLog

__all__ = [
    "Answer",
    "AsyncBarrier",
    "AsyncClient",
    "AsyncCounter",
    "AsyncDelivery",
    "AsyncDoubleBarrier",
    "AsyncElection",
    "AsyncKeyLease",
    "AsyncKvClient",
    "AsyncLeaderJob",
    "AsyncLease",
    "AsyncLock",
    "AsyncParty",
    "AsyncProxy",
    "AsyncQueue",
    "AsyncQueueWorker",
    "AsyncReadWriteLock",
    "AsyncRepeat",
    "AsyncSemaphore",
    "AsyncSession",
    "AsyncTransaction",
    "Barrier",
    "Branch",
    "Busy",
    "Cache",
    "CallResult",
    "CallSelector",
    "CasResult",
    "ChangedResultError",
    "ChangesResult",
    "Client",
    "Cluster",
    "CommandError",
    "CompactResult",
    "Compacted",
    "Conditions",
    "ConfigError",
    "Conflict",
    "ContradictedError",
    "ControlError",
    "CopiedDataError",
    "CorruptLogError",
    "Counter",
    "Ctx",
    "Database",
    "DatabaseConnection",
    "DatabaseCursor",
    "DecodeError",
    "DeleteResult",
    "Delivery",
    "DivergedError",
    "DoubleBarrier",
    "DurableMachine",
    "Election",
    "Event",
    "FaultView",
    "Faults",
    "FinishedRequest",
    "FlippedBit",
    "ForeignDataError",
    "Full",
    "GetResult",
    "IncrResult",
    "InvalidCommand",
    "JobId",
    "JobInfo",
    "KeyAttribute",
    "KeyLease",
    "KeyRange",
    "KeyValue",
    "KvClient",
    "LeaderJob",
    "Lease",
    "LeaseFacts",
    "LeaseFactsResult",
    "LeaseResult",
    "LeaseSummary",
    "LevelError",
    "LocalCluster",
    "Lock",
    "LockBusy",
    "LockLost",
    "LockedError",
    "MachineError",
    "MembershipRefused",
    "MissedDeployError",
    "NotFound",
    "NotHeld",
    "NotLeader",
    "NotRunning",
    "OutcomeUnknown",
    "OutdatedDataError",
    "Participant",
    "Party",
    "PermissionDenied",
    "PowerLoss",
    "ProtocolError",
    "PutResult",
    "Queue",
    "QueueCounts",
    "QueueWorker",
    "RangeResult",
    "ReadWriteLock",
    "RenewResult",
    "Repeat",
    "Replicated",
    "Reply",
    "RequestError",
    "ResolveResult",
    "RevokeResult",
    "Schedule",
    "Semaphore",
    "Session",
    "SessionExpired",
    "ShortenedLog",
    "StateFilesError",
    "StateMachine",
    "StorageError",
    "SupervisorError",
    "TimedOut",
    "TooLargeError",
    "Transaction",
    "TxnResult",
    "Unavailable",
    "Unsupported",
    "UnusableStateError",
    "UpFailed",
    "VersionError",
    "Withdrawn",
    "WriteOutcome",
    "ZraftError",
    "__version__",
    "command",
    "query",
    "start",
]

_NAMES = {
    "zraft.protocol.client": "Answer Reply",
    "zraft.client.aio.barriers": "AsyncBarrier AsyncDoubleBarrier",
    "zraft.client.aio.client": "AsyncClient",
    "zraft.client.aio.counters": "AsyncCounter",
    "zraft.client.aio.elections": "AsyncElection",
    "zraft.client.aio.jobs": "AsyncLeaderJob",
    "zraft.client.sync.jobs": "LeaderJob",
    "zraft.client.aio.kv": "AsyncKvClient AsyncTransaction",
    "zraft.client.aio.leases": "AsyncKeyLease AsyncLease",
    "zraft.client.aio.locks": "AsyncLock",
    "zraft.client.aio.parties": "AsyncParty",
    "zraft.client.aio.queues": "AsyncDelivery AsyncQueue",
    "zraft.client.aio.requests": "AsyncRepeat AsyncSession",
    "zraft.client.aio.shared_locks": "AsyncReadWriteLock AsyncSemaphore",
    "zraft.client.cache": "Cache",
    "zraft.client.recipes.periodic": "Schedule",
    "zraft.client.recipes.wait_queue": "Participant",
    "zraft.client.engine.pending": "FinishedRequest",
    "zraft.client.values.job_info": "JobId JobInfo QueueCounts",
    "zraft.client.values.key_ranges": "KeyRange",
    "zraft.client.values.results": "CallResult ResolveResult",
    "zraft.client.sync.barriers": "Barrier DoubleBarrier",
    "zraft.client.sync.client": "Client",
    "zraft.client.sync.counters": "Counter",
    "zraft.client.sync.elections": "Election",
    "zraft.client.sync.kv": "KvClient Transaction",
    "zraft.client.sync.leases": "KeyLease Lease",
    "zraft.client.sync.locks": "Lock",
    "zraft.client.sync.parties": "Party",
    "zraft.client.sync.queues": "Delivery Queue",
    "zraft.client.aio.workers": "AsyncQueueWorker",
    "zraft.client.sync.workers": "QueueWorker",
    "zraft.client.sync.requests": "Repeat Session",
    "zraft.client.sync.shared_locks": "ReadWriteLock Semaphore",
    "zraft.client.values.transactions": "Branch Conditions KeyAttribute",
    "zraft.cluster.control": "Cluster",
    "zraft.cluster.faults.faults": "Faults",
    "zraft.cluster.faults.views": "FaultView",
    "zraft.cluster.lifecycle.up": "UpFailed",
    "zraft.local": "LocalCluster start",
    "zraft.protocol.node": "CallSelector PowerLoss",
    "zraft.protocol.supervisor": "FlippedBit ShortenedLog",
    "zraft.machine.base": "CommandError Ctx StateMachine",
    "zraft.machine.database.base": "Database",
    "zraft.machine.database.connection": "DatabaseConnection DatabaseCursor",
    "zraft.machine.durable.contract": "DurableMachine",
    "zraft.machine.kv.results": (
        "CasResult ChangesResult CompactResult DeleteResult Event GetResult IncrResult KeyValue"
        " LeaseFacts LeaseFactsResult LeaseResult LeaseSummary PutResult RangeResult RenewResult"
        " RevokeResult TxnResult"
    ),
    "zraft.machine.objects.classes": "AsyncProxy Replicated command query",
    "zraft.machine.session_ops": "WriteOutcome",
}
_LAZY = {name: module for module, names in _NAMES.items() for name in names.split()}


if not TYPE_CHECKING:  # otherwise type checkers would accept any name

    def __getattr__(name: str) -> object:
        """Import a public name when it is first used (PEP 562)."""
        module = _LAZY.get(name)
        if module is None:
            raise AttributeError(f"module 'zraft' has no attribute {name!r}")
        from importlib import import_module

        try:
            value: object = getattr(import_module(module), name)
        except (ImportError, AttributeError) as error:
            import sys

            if sys.platform == "win32":
                raise ImportError(f"on Windows, zraft.{name} works only in WSL") from error
            raise
        globals()[name] = value
        return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
