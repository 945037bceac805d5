"""The supervisor's control protocol: request and reply types, without encoding or sockets.

Each request and reply is one frame of JSON, sent over a DEALER with one request in flight. The
nodes' control sockets (`zraft.protocol.node`) work the same way. A request to a node has one reply.
A request to the supervisor has any number of `Progress` replies, followed by exactly one other
reply. A long request (start, stop, kill) is answered when it completes, not when it is accepted.

The supervisor writes `StateFile` to `supervisor/state.json` *before* it acts. The next supervisor
continues from there, and `table` reads it when no supervisor runs.

A request that does not decode is answered with a `ControlFailure`. Unknown fields are ignored, so
that either side can be newer. `Hello` and its reply carry the versions.
"""

from typing import Annotated, Literal

import msgspec

from zraft.protocol.node import ControlFailure, FaultKind, FaultRule, FaultSpec, PowerLoss
from zraft.topology.addresses import KnownMembers

SUPERVISOR_CONTROL_VERSION = 1

MAX_PIECES_BYTES = 64 << 10
"""The limit on the file data in one reply."""

FULL_DISK_BYTES = 4 << 20
"""A disk with less free space counts as full: the log preallocates that much."""

STOPPING = "supervisor.stopping"
"""The error code of a supervisor that is about to exit; retry with the next one."""

UNUSABLE_FILE = "the etcd API cannot use"
"""The start of the error about a TLS file. Of a gateway's error, a supervisor has only the text."""

Action = Literal["kill", "stop", "start", "restart", "pause", "resume"]
Step = Literal["created", "spawned", "ready", "recovering", "failed", "adopted", "warning"]
RottingFile = Literal["wal", "snapshot"]
Desired = Literal["up", "down", "paused"]
ProcessState = Literal[
    "down",  # no process, and none wanted
    "starting",  # spawned, but has not reported readiness
    "running",
    "stopping",  # asked to stop, but still running
    "paused",  # SIGSTOP confirmed
    "backoff",  # crashed; the next start is at a known time
    "fatal",  # not restarted until an operator starts it
    "foreign",  # a process that is not our node holds the lock of its directory
    "unknown",  # on another host, whose supervisor does not answer
]

ALIVE: frozenset[ProcessState] = frozenset({"starting", "running", "stopping", "paused"})
"""The states of a node that has a process of ours."""


class LastExit(msgspec.Struct, frozen=True, kw_only=True):
    """How a node's last process ended. `code` and `signal` are None if that was not observed."""

    pid: int
    code: int | None = None
    signal: str | None = None  # "SIGKILL"
    reason: str = ""  # "killed", "stopped", "crashed", the reason in exit.json, …
    expected: bool = False  # the exit was requested
    wall_ms: int = 0  # wall clock, ms since the epoch; for display only
    stderr_tail: str = ""  # what this process wrote to its err file, at most the last 2 KiB
    power_loss: PowerLoss | None = None  # if its power was cut while its writes were tracked
    out_of_memory: bool = False
    timeout: str = ""  # the setting for which the supervisor killed it
    may_restart: bool = False  # a bug that casts no doubt on the node's data
    is_superseded: bool = False  # a later process has served since this failure


class NodeMemory(msgspec.Struct, frozen=True, kw_only=True):
    """The tightest limit on a node's memory."""

    source: str  # "cgroup", "RLIMIT_DATA", "RLIMIT_AS" or "machine"
    limit_bytes: int
    room_bytes: int  # the node's share of it
    used_bytes: int
    fitting_quota_bytes: int  # the largest `store.max_bytes` that is safe with that share


class Validity(msgspec.Struct, frozen=True):
    """When a certificate is valid, in seconds since the epoch."""

    what: str  # 'the certificate "db1" in /etc/zraft/tls.pem'
    from_s: int
    until_s: int


class GatewayRow(msgspec.Struct, frozen=True, kw_only=True):
    """The status of a node's etcd gateway."""

    url: str
    state: ProcessState
    pid: int | None = None
    restarts: int = 0  # after crashes, by this supervisor
    message: str = ""  # why its last process failed
    insecure: bool = False  # the setting `etcd.insecure`
    is_hung: bool = False  # it runs, but serves no connection
    recent_crashes: int = 0  # as in `NodeRow`
    certificates: list[Validity] = []  # those that its clients depend on
    tls_warnings: list[str] = []
    other_authorities: list[Validity] = []  # CAs that some clients may depend on
    handshake_error: str = ""  # the last one, while all handshakes fail and it serves no client

    @property
    def has_unusable_file(self) -> bool:
        """Whether its last process failed because of a TLS file."""
        return UNUSABLE_FILE in self.message


class KeptCopy(msgspec.Struct, frozen=True):
    """What a host has last heard from `backup follow`."""

    age_ms: int
    every_ms: int  # how often the copy is to grow


class NodeRow(msgspec.Struct, frozen=True, kw_only=True):
    """The status of a node's process as the supervisor sees it, without any Raft state."""

    name: str
    desired: Desired
    state: ProcessState
    pid: int | None = None  # of the node, or of the foreign process
    incarnation: int | None = None
    restarts: int = 0  # by the supervisor, since the last "start"
    restart: bool = True  # False: a crash is final (--no-restart)
    until_ms: int | None = None  # ms left until a timed pause, kill or stop is undone
    retry_ms: int | None = None  # ms left until the next start (backoff)
    message: str = ""  # why fatal or foreign
    last_exit: LastExit | None = None
    progress: str = ""  # while it loads its data: "loading its snapshot, 40 %"
    progress_mark: int = 0  # increases while loading advances
    disk_free_bytes: int | None = None  # on the disk of its directory; None if unknown
    etcd: GatewayRow | None = None  # None: its host has no gateways
    memory: NodeMemory | None = None  # None without a process, and off Linux
    start_warning: str = ""  # "will not start again: …", if its service lacks the user's classes
    disk_used_percent: int | None = None  # of its bytes, as `df` counts
    inodes_used_percent: int | None = None
    recent_crashes: int | None = None  # within an hour, and since an operator last started it
    backup_age_ms: int | None = None  # None: its host knows of no backup
    copy: KeptCopy | None = None
    faults: dict[str, str] = {}  # the kinds of the faults of its disk and clock, by id
    disk_error: str = ""  # of the last trial write to its disk: "EROFS"
    disk_wait_ms: int = 0  # for how long the current trial write has not returned
    unresolved: list[str] = []  # the members whose host names its host cannot resolve
    is_asked: bool = True  # False: its state is unknown, because the key may not ask for it

    @property
    def disk_is_full(self) -> bool:
        """Whether its disk has less free space than a node needs to keep writing its log."""
        if self.disk_error in {"ENOSPC", "EDQUOT"}:  # blocks may count as free, and be unusable
            return True
        return self.disk_free_bytes is not None and self.disk_free_bytes < FULL_DISK_BYTES

    @property
    def current_exit(self) -> LastExit | None:
        """The last exit, unless a later process has served. Only this one can be a cause."""
        last = self.last_exit
        if last is None or last.is_superseded or self.state in {"running", "paused"}:
            return None
        return last


class ActionResult(msgspec.Struct, frozen=True, kw_only=True):
    """What an action did to one node. `failure` is None if it was done, or was not necessary."""

    name: str
    action: Action
    changed: bool  # False: it was not necessary, or it failed
    pid: int | None = None  # the affected process; for start and restart, the new one
    signal: str | None = None  # "SIGKILL", when a signal was sent
    mono_ns: int | None = None  # CLOCK_MONOTONIC just before the signal or request was sent
    ended_mono_ns: int | None = None  # when the end of the process was seen
    incarnation: int | None = None  # of the new process (start, restart)
    exit_code: int | None = None
    message: str = ""
    failure: ControlFailure | None = None
    has_host_failed: bool = False  # the failure is the whole host's, and so names no node
    power_loss: PowerLoss | None = None  # of a power cut; None if its writes were not tracked
    lost: str = ""  # a warning, if the node has stopped without a file it needs


class NodeRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The persisted state of one node, for the next supervisor. Times are CLOCK_BOOTTIME, ms.

    `halted`: it was stopped with its whole host (`cluster down`), so `host run` starts it.
    """

    desired: Desired
    halted: bool = False
    until_ms: int | None = None
    restart: bool = True
    restarts: int = 0
    attempts: int = 0  # consecutive crashes, which increase the delay before the next start
    crashes_ms: list[int] = []
    fatal: str = ""
    last_exit: LastExit | None = None


class StateFile(msgspec.Struct, frozen=True, kw_only=True):
    """`supervisor/state.json`. Its times are only valid during the boot `boot_id`."""

    format: int
    boot_id: str
    nodes: dict[str, NodeRecord]


# ------------------------------------------------------------------------------------ requests


class Hello(msgspec.Struct, tag="hello", frozen=True):
    """Request the identity and version of the supervisor behind this socket."""

    version: str
    control_version: int = SUPERVISOR_CONTROL_VERSION


class GetTable(msgspec.Struct, tag="table", frozen=True):
    """Request the process status of all nodes."""


class GetSettings(msgspec.Struct, tag="settings", frozen=True):
    """Request the settings in this host's cluster file."""


class Up(msgspec.Struct, tag="up", frozen=True, kw_only=True):
    """Create the cluster if it is new, and start every node.

    None, 0 and "" mean the recorded value, or the default for a new cluster.

    Other `settings` than the recorded ones are refused while a node runs. Otherwise they replace
    those; only a missing `testing.faults` keeps its value.
    """

    name: str
    nodes: int | None = None
    transport: Literal["ipc", "tcp"] | None = None
    settings: dict[str, dict[str, int | bool | str]] | None = None
    ephemeral: bool = False  # a temporary directory, removed at `down`
    restart: bool | None = None  # False: --no-restart; None: the setting supervisor.restart
    restore: str | None = None  # the path of a backup: a new cluster begins with its state
    restore_revision: int = 0  # at which its store begins; 0: the leader chooses one of 15 digits
    restore_users: bool = False  # of a snapshot of etcd
    restore_converted: str = ""  # a temporary backup of that snapshot, which saves converting it
    restore_secret: str = ""  # which signs the tokens of the users in that backup, in hex
    host: str = ""  # the address at which other hosts reach this one; a new cluster has one node
    port: int = 0  # the first of its ports
    listen: str | None = None  # the address to listen on, if it differs from `host`
    http: str | None = None  # the HTTP listen address: HOST:PORT or "off"
    etcd: dict[str, str | bool] = {}  # `etcd` settings that override the others: {"listen": "0"}
    timeout_ms: int = 30_000
    extends: bool = False  # the timeout does not run while a node loads its data
    accept_replay: bool = False  # stopped nodes forget which results their logs had


class Act(msgspec.Struct, tag="act", frozen=True, kw_only=True):
    """Apply an action to node processes. `for_ms`: undo a kill, stop or pause after that time."""

    action: Action
    names: list[str]
    for_ms: int | None = None
    signal: str | None = None  # kill only; default SIGKILL
    timeout_ms: int = 30_000
    extends: bool = False  # as in `Up`
    accept_replay: bool = False  # start only; as in `Up`
    power_cut: bool = False  # kill only: the nodes lose unsynced writes, if those are tracked


class Down(msgspec.Struct, tag="down", frozen=True, kw_only=True):
    """Stop every node, remove the sockets, exit. `now`: SIGKILL; `purge`: delete all data."""

    now: bool = False
    purge: bool = False
    cluster_id: str = ""  # the cluster that is meant: the supervisor of another refuses to purge


class Serve(msgspec.Struct, tag="serve", frozen=True):
    """Serve HTTP at HOST:PORT from now on, as with `Up.http`, without affecting any node.

    The reply is a `TableReply`.
    """

    http: str


class RecordBackup(msgspec.Struct, tag="record-backup", frozen=True):
    """Record that the state at `index`, which is `age_ms` old, is in a finished backup.

    The reply is a `TableReply`.
    """

    index: Annotated[int, msgspec.Meta(ge=0)]
    age_ms: Annotated[int, msgspec.Meta(ge=0, le=1 << 42)]
    every_ms: Annotated[int, msgspec.Meta(ge=0)] = 0  # of a continuous copy: how often it grows


class Retire(msgspec.Struct, tag="retire", frozen=True):
    """Exit and leave the nodes running, so that a newer supervisor can take over."""


class CheckClasses(msgspec.Struct, tag="check-classes", frozen=True, kw_only=True):
    """Load the installed classes in a new process, as the next node would.

    This changes nothing, except that it deletes their outdated bytecode.
    """

    against: str = ""  # a node: the classes must fit those that its log has recorded
    held: bool = False  # they start from a held snapshot, so their commands may differ
    timeout_ms: int = 60_000


class AddMember(msgspec.Struct, tag="add-member", frozen=True, kw_only=True):
    """Record a node, create its directory and start it. It is not a Raft member yet.

    The sender chooses the id, so that repeating the request continues with the same node. Without a
    `name`, the node gets the first free one of n1, n2, …
    """

    member_id: str  # 16 hex digits
    name: str = ""
    timeout_ms: int = 30_000


class ReplaceMember(msgspec.Struct, tag="replace-member", frozen=True, kw_only=True):
    """Give a node that is down a new directory and a new id; keep the old directory aside."""

    name: str
    old_id: str
    member_id: str
    timeout_ms: int = 30_000


class DropMember(msgspec.Struct, tag="drop-member", frozen=True, kw_only=True):
    """Stop a node and delete its record; keep its directory aside, or delete it with `purge`.

    Only for a member that is no longer in the log. The sender must make sure of that.
    """

    name: str
    member_id: str
    purge: bool = False
    timeout_ms: int = 30_000


class PutFault(FaultSpec, tag="put-fault", frozen=True, kw_only=True):
    """Inject a fault. Answered when it is in effect in every running node.

    With an `owner_pid`, it ends with that process, and within two seconds after the supervisor
    exits. Processes on other hosts cannot be monitored, so their faults have a `lease` that the
    owner renews. A partition replaces existing ones, unless `add` is set. Without an `id` it gets
    the next one; for a fault that spans several hosts, the sender chooses the id.
    """

    id: str = ""
    owner_pid: int = 0
    lease: str = ""
    for_ms: int | None = None
    add: bool = False


class HealFaults(msgspec.Struct, tag="heal-faults", frozen=True, kw_only=True):
    """End the faults with these ids, or of this kind; without either, all of them."""

    ids: list[str] = []
    kind: FaultKind | None = None


class RenewFaults(msgspec.Struct, tag="renew-faults", frozen=True):
    """Renew the faults of an owner on another host. The reply lists those still active."""

    lease: str


class GetFaults(msgspec.Struct, tag="get-faults", frozen=True):
    """Request the active faults."""


class RecordCalls(msgspec.Struct, tag="record-calls", frozen=True):
    """Record the calls that reach this host, until the cluster stops. Answered like a fault."""


class RotFile(msgspec.Struct, tag="rot-file", frozen=True, kw_only=True):
    """Flip one bit in the log or the newest snapshot of a node that is down. It stays flipped."""

    name: str
    file: RottingFile
    by: str = "cli"
    seed: int = 0  # 0: a random one


class ShortenLog(msgspec.Struct, tag="shorten-log", frozen=True, kw_only=True):
    """Permanently remove at least the last `entries` from the log of a node that is down.

    With `roll_back`, the rest of its directory is made to fit, as in an older image.
    """

    name: str
    entries: Annotated[int, msgspec.Meta(ge=1)]
    roll_back: bool = False


class AskToJoin(msgspec.Struct, tag="ask-to-join", frozen=True, kw_only=True):
    """Request, with an invitation's key, what a new host needs in order to join. Changes nothing.

    The supervisor first connects back to the first port of `address`, where the new host must
    answer a `Hello` using its `key`. So an unreachable address never enters the log.
    """

    address: str
    key: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{64}$")]


class Piece(msgspec.Struct, frozen=True, array_like=True):
    """A byte range of a file. `name` is relative to the cluster's directory: `n1/log.jsonl`.

    With an `inode` it refers to that file, even if the file was renamed.
    """

    name: str
    inode: int
    offset: int
    limit: int


class ReadFiles(msgspec.Struct, tag="read-files", frozen=True, kw_only=True):
    """Request directory listings and byte ranges, up to `MAX_PIECES_BYTES` in total.

    `below` names directories, as `n1/wal`; without any, those of all nodes and the supervisor.
    """

    below: list[str] = []
    pieces: list[Piece] = []


MemberRequest = AddMember | ReplaceMember | DropMember
SupervisorRequest = (
    Hello
    | GetTable
    | GetSettings
    | Up
    | Act
    | Down
    | Serve
    | RecordBackup
    | Retire
    | CheckClasses
    | MemberRequest
    | PutFault
    | HealFaults
    | RenewFaults
    | GetFaults
    | RecordCalls
    | RotFile
    | ShortenLog
    | AskToJoin
    | ReadFiles
)


# ------------------------------------------------------------------------------------- replies


class HelloReply(msgspec.Struct, tag="hello-reply", frozen=True):
    """Identity of a running supervisor."""

    version: str
    control_version: int
    pid: int
    directory: str  # real path; empty: this host has no cluster yet
    foreground: bool = False
    mono_ns: int = 0  # its monotonic clock, for callers on other hosts
    life: str = ""  # a random id, unique to this process
    doubt: str = ""  # why its directory may be a copy of a host's; empty if nothing suggests that
    host: str = ""  # the address of `host run --host`
    environment: str = ""  # `sys.prefix`, also of the nodes that it starts
    is_service: bool = False  # it is `host run`


class TableReply(msgspec.Struct, tag="table-reply", frozen=True):
    """The rows, in the order of the cluster file."""

    rows: list[NodeRow]


class Progress(msgspec.Struct, tag="progress", frozen=True, kw_only=True):
    """One step of a long request, as it happens."""

    step: Step
    name: str = ""
    pid: int | None = None
    elapsed_ms: int = 0
    message: str = ""


class UpReply(msgspec.Struct, tag="up-reply", frozen=True, kw_only=True):
    """Every node is ready or has failed permanently. There may not be a leader yet."""

    created: bool
    started: list[str]
    already_running: list[str]
    left_paused: list[str]
    rows: list[NodeRow]
    warnings: list[str] = []


class ActReply(msgspec.Struct, tag="act-reply", frozen=True):
    """One result per name, in the order of the request."""

    results: list[ActionResult]


class MemberReply(msgspec.Struct, tag="member-reply", frozen=True, kw_only=True):
    """The outcome of adding, replacing or dropping a node."""

    name: str
    member_id: str
    changed: bool  # False: it was not necessary
    pid: int | None = None
    data: str = ""  # the name of the directory that was kept aside; "" if there is none
    failure: ControlFailure | None = None


class DownReply(msgspec.Struct, tag="down-reply", frozen=True, kw_only=True):
    """No node process is left; the supervisor ends right after this, unless it `stays`."""

    stopped: list[str]  # stopped gracefully
    killed: list[str]  # had to be killed
    foreign: list[str] = []  # not ours: left alone
    purged: bool = False
    stays: bool = False
    kept: list[str] = []  # paths that a purge left alone: not its cluster's, or behind a link
    lost: dict[str, str] = {}  # `ActionResult.lost` of the nodes that have one


class SettingsReply(msgspec.Struct, tag="settings-reply", frozen=True):
    """The settings of a host, by section."""

    settings: dict[str, dict[str, object]]


class ClassesReply(msgspec.Struct, tag="classes-reply", frozen=True, kw_only=True):
    """The classes can be loaded."""

    build: dict[str, str] = {}  # the parts of `zraft.machine.build.Build`
    shape: int = 0  # the fingerprint of their names, versions and types
    borrowed: dict[str, str] = {}  # modules that come from another environment, with its directory
    versions: dict[str, int] = {}  # the newest of each class
    migrating: list[str] = []  # the databases with scripts that the node `against` has not run
    is_ahead: bool = False  # one of those converts rows, and methods need that
    directories: list[str] = []  # from which they were loaded
    warnings: list[str] = []  # of what their import does


class RetireReply(msgspec.Struct, tag="retire-reply", frozen=True):
    """The supervisor exits right after this reply; its nodes keep running."""


class HeldFault(msgspec.Struct, frozen=True):
    """An active fault, with the `hits` of all nodes as of at most half a second ago."""

    rule: FaultRule
    hits: int = 0
    owner_pid: int = 0


class FaultsReply(msgspec.Struct, tag="faults-reply", frozen=True, kw_only=True):
    """The faults are as requested. `missed`: running nodes that have not answered yet."""

    faults: list[HeldFault]  # put: the new one; heal: those that ended; get: all of them
    replaced: list[HeldFault] = []
    missed: list[str] = []
    now_ms: int = 0  # the host's clock, to which the rules' times refer
    node_faults: list[HeldFault] = []  # like `faults`, which has only those of links
    call_faults: list[HeldFault] = []

    @property
    def all_faults(self) -> list[HeldFault]:
        """The faults of links, of nodes and of calls."""
        return [*self.faults, *self.node_faults, *self.call_faults]


class FlippedBit(msgspec.Struct, tag="rot-reply", frozen=True, kw_only=True):
    """The bit that was flipped. The same `seed` chooses it again in the same file."""

    name: str
    path: str  # on the node's host
    offset: int
    bit: int
    seed: int


class ShortenedLog(msgspec.Struct, tag="shorten-reply", frozen=True, kw_only=True):
    """Where the log ends now, and the index of its last entry before and now."""

    name: str
    path: str  # on the node's host
    offset: int
    index_before: int
    last_index: int


class JoinOffer(msgspec.Struct, tag="join-offer", frozen=True, kw_only=True):
    """The answer to `AskToJoin`. `base`: names and member ids, as `ClusterFile.base` has them."""

    name: str
    cluster_id: str
    base: list[tuple[str, int]]
    settings: dict[str, dict[str, int | bool | str]]
    known: KnownMembers
    etcd: dict[str, int | bool | str] = {}  # 0.15.0 reads these three only apart from `settings`
    replication: dict[str, int | bool | str] = {}  # its keys above format 1
    newest: dict[str, dict[str, int | bool | str]] = {}  # those of other sections

    def all_settings(self) -> dict[str, dict[str, int | bool | str]]:
        """Return the settings, in whichever of the four fields they came."""
        merged: dict[str, dict[str, int | bool | str]] = {}
        apart = {"etcd": self.etcd, "replication": self.replication}
        for sections in (self.settings, self.newest, apart):
            for name, values in sections.items():
                if values:
                    merged.setdefault(name, {}).update(values)
        return merged


class FileEntry(msgspec.Struct, frozen=True, array_like=True):
    """One file in a directory listing."""

    name: str
    inode: int
    size: int
    modified_ns: int  # wall clock


class FilesReply(msgspec.Struct, tag="files-reply", frozen=True, kw_only=True):
    """The listings, and the byte ranges in the order of the request.

    A range is shorter than requested if the file ends or the reply is full. The clock readings let
    the caller order this host's log lines among those of other hosts.
    """

    files: list[FileEntry]
    pieces: list[bytes]
    mono_ns: int
    wall_ns: int
    boot_ns: int  # the wall time of the last boot


SupervisorReply = (
    HelloReply
    | TableReply
    | SettingsReply
    | Progress
    | UpReply
    | ActReply
    | MemberReply
    | DownReply
    | RetireReply
    | ClassesReply
    | FaultsReply
    | FlippedBit
    | ShortenedLog
    | JoinOffer
    | FilesReply
    | ControlFailure
)
