"""zraft: Raft for Python, one operating-system process per node.

These are the public names, with every type and error that they return or raise.
Importing this module is cheap: anything that needs ZeroMQ or MessagePack is imported on first use.
"""

# `X as X` tells type checkers that a name is public. The playground's copy omits the lazy ones.
from zraft._version import __version__ as __version__
from zraft.errors import Busy as Busy
from zraft.errors import ChangedResultError as ChangedResultError
from zraft.errors import Compacted as Compacted
from zraft.errors import ConfigError as ConfigError
from zraft.errors import Conflict as Conflict
from zraft.errors import ContradictedError as ContradictedError
from zraft.errors import ControlError as ControlError
from zraft.errors import CopiedDataError as CopiedDataError
from zraft.errors import CorruptLogError as CorruptLogError
from zraft.errors import DecodeError as DecodeError
from zraft.errors import DivergedError as DivergedError
from zraft.errors import ForeignDataError as ForeignDataError
from zraft.errors import Full as Full
from zraft.errors import InvalidCommand as InvalidCommand
from zraft.errors import LevelError as LevelError
from zraft.errors import LockBusy as LockBusy
from zraft.errors import LockedError as LockedError
from zraft.errors import LockLost as LockLost
from zraft.errors import MachineError as MachineError
from zraft.errors import MembershipRefused as MembershipRefused
from zraft.errors import MissedDeployError as MissedDeployError
from zraft.errors import NotFound as NotFound
from zraft.errors import NotHeld as NotHeld
from zraft.errors import NotLeader as NotLeader
from zraft.errors import NotRunning as NotRunning
from zraft.errors import OutcomeUnknown as OutcomeUnknown
from zraft.errors import OutdatedDataError as OutdatedDataError
from zraft.errors import PermissionDenied as PermissionDenied
from zraft.errors import ProtocolError as ProtocolError
from zraft.errors import RequestError as RequestError
from zraft.errors import SessionExpired as SessionExpired
from zraft.errors import StateFilesError as StateFilesError
from zraft.errors import StorageError as StorageError
from zraft.errors import SupervisorError as SupervisorError
from zraft.errors import TimedOut as TimedOut
from zraft.errors import TooLargeError as TooLargeError
from zraft.errors import Unavailable as Unavailable
from zraft.errors import Unsupported as Unsupported
from zraft.errors import UnusableStateError as UnusableStateError
from zraft.errors import VersionError as VersionError
from zraft.errors import Withdrawn as Withdrawn
from zraft.errors import ZraftError as ZraftError
lazy from zraft.client.aio.barriers import AsyncBarrier as AsyncBarrier
lazy from zraft.client.aio.barriers import AsyncDoubleBarrier as AsyncDoubleBarrier
lazy from zraft.client.aio.client import AsyncClient as AsyncClient
lazy from zraft.client.aio.counters import AsyncCounter as AsyncCounter
lazy from zraft.client.aio.elections import AsyncElection as AsyncElection
lazy from zraft.client.aio.jobs import AsyncLeaderJob as AsyncLeaderJob
lazy from zraft.client.aio.kv import AsyncKvClient as AsyncKvClient
lazy from zraft.client.aio.kv import AsyncTransaction as AsyncTransaction
lazy from zraft.client.aio.leases import AsyncKeyLease as AsyncKeyLease
lazy from zraft.client.aio.leases import AsyncLease as AsyncLease
lazy from zraft.client.aio.locks import AsyncLock as AsyncLock
lazy from zraft.client.aio.parties import AsyncParty as AsyncParty
lazy from zraft.client.aio.queues import AsyncDelivery as AsyncDelivery
lazy from zraft.client.aio.queues import AsyncQueue as AsyncQueue
lazy from zraft.client.aio.requests import AsyncRepeat as AsyncRepeat
lazy from zraft.client.aio.requests import AsyncSession as AsyncSession
lazy from zraft.client.aio.shared_locks import AsyncReadWriteLock as AsyncReadWriteLock
lazy from zraft.client.aio.shared_locks import AsyncSemaphore as AsyncSemaphore
lazy from zraft.client.aio.workers import AsyncQueueWorker as AsyncQueueWorker
lazy from zraft.client.cache import Cache as Cache
lazy from zraft.client.engine.pending import FinishedRequest as FinishedRequest
lazy from zraft.client.recipes.periodic import Schedule as Schedule
lazy from zraft.client.recipes.wait_queue import Participant as Participant
lazy from zraft.client.sync.barriers import Barrier as Barrier
lazy from zraft.client.sync.barriers import DoubleBarrier as DoubleBarrier
lazy from zraft.client.sync.client import Client as Client
lazy from zraft.client.sync.counters import Counter as Counter
lazy from zraft.client.sync.elections import Election as Election
lazy from zraft.client.sync.jobs import LeaderJob as LeaderJob
lazy from zraft.client.sync.kv import KvClient as KvClient
lazy from zraft.client.sync.kv import Transaction as Transaction
lazy from zraft.client.sync.leases import KeyLease as KeyLease
lazy from zraft.client.sync.leases import Lease as Lease
lazy from zraft.client.sync.locks import Lock as Lock
lazy from zraft.client.sync.parties import Party as Party
lazy from zraft.client.sync.queues import Delivery as Delivery
lazy from zraft.client.sync.queues import Queue as Queue
lazy from zraft.client.sync.requests import Repeat as Repeat
lazy from zraft.client.sync.requests import Session as Session
lazy from zraft.client.sync.shared_locks import ReadWriteLock as ReadWriteLock
lazy from zraft.client.sync.shared_locks import Semaphore as Semaphore
lazy from zraft.client.sync.workers import QueueWorker as QueueWorker
lazy from zraft.client.values.job_info import JobId as JobId
lazy from zraft.client.values.job_info import JobInfo as JobInfo
lazy from zraft.client.values.job_info import QueueCounts as QueueCounts
lazy from zraft.client.values.key_ranges import KeyRange as KeyRange
lazy from zraft.client.values.results import CallResult as CallResult
lazy from zraft.client.values.results import ResolveResult as ResolveResult
lazy from zraft.client.values.transactions import Branch as Branch
lazy from zraft.client.values.transactions import Conditions as Conditions
lazy from zraft.client.values.transactions import KeyAttribute as KeyAttribute
lazy from zraft.cluster.control import Cluster as Cluster
lazy from zraft.cluster.faults.faults import Faults as Faults
lazy from zraft.cluster.faults.views import FaultView as FaultView
lazy from zraft.cluster.lifecycle.up import UpFailed as UpFailed
lazy from zraft.local import LocalCluster as LocalCluster
lazy from zraft.local import start as start
lazy from zraft.machine.base import CommandError as CommandError
lazy from zraft.machine.base import Ctx as Ctx
lazy from zraft.machine.base import StateMachine as StateMachine
lazy from zraft.machine.database.base import Database as Database
lazy from zraft.machine.database.connection import DatabaseConnection as DatabaseConnection
lazy from zraft.machine.database.connection import DatabaseCursor as DatabaseCursor
lazy from zraft.machine.durable.contract import DurableMachine as DurableMachine
lazy from zraft.machine.kv.results import CasResult as CasResult
lazy from zraft.machine.kv.results import ChangesResult as ChangesResult
lazy from zraft.machine.kv.results import CompactResult as CompactResult
lazy from zraft.machine.kv.results import DeleteResult as DeleteResult
lazy from zraft.machine.kv.results import Event as Event
lazy from zraft.machine.kv.results import GetResult as GetResult
lazy from zraft.machine.kv.results import IncrResult as IncrResult
lazy from zraft.machine.kv.results import KeyValue as KeyValue
lazy from zraft.machine.kv.results import LeaseFacts as LeaseFacts
lazy from zraft.machine.kv.results import LeaseFactsResult as LeaseFactsResult
lazy from zraft.machine.kv.results import LeaseResult as LeaseResult
lazy from zraft.machine.kv.results import LeaseSummary as LeaseSummary
lazy from zraft.machine.kv.results import PutResult as PutResult
lazy from zraft.machine.kv.results import RangeResult as RangeResult
lazy from zraft.machine.kv.results import RenewResult as RenewResult
lazy from zraft.machine.kv.results import RevokeResult as RevokeResult
lazy from zraft.machine.kv.results import TxnResult as TxnResult
lazy from zraft.machine.objects.classes import AsyncProxy as AsyncProxy
lazy from zraft.machine.objects.classes import Replicated as Replicated
lazy from zraft.machine.objects.classes import command as command
lazy from zraft.machine.objects.classes import query as query
lazy from zraft.machine.session_ops import WriteOutcome as WriteOutcome
lazy from zraft.protocol.client import Answer as Answer
lazy from zraft.protocol.client import Reply as Reply
lazy from zraft.protocol.node import CallSelector as CallSelector
lazy from zraft.protocol.node import PowerLoss as PowerLoss
lazy from zraft.protocol.supervisor import FlippedBit as FlippedBit
lazy from zraft.protocol.supervisor import ShortenedLog as ShortenedLog

# Not assigned by name, because type checkers would take a list that they cannot read as empty.
globals()["__all__"] = [
    *sorted(name for name in globals() if name[0] != "_" and name not in {"advice", "errors"}),
    "__version__",
]
