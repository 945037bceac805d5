"""What a cluster's supervisor and its users say to each other: values, no bytes, no sockets.

One request is one frame of JSON, sent by a DEALER that asks one thing at a time; so is an answer.
Nodes' control sockets (`zraft.protocol.node`) work the same way. A request to a node has one
answer. A request to the supervisor has any number of `Progress` answers, followed by exactly one
other answer. A request that takes long (start, stop, kill) is answered when it is done, not when it
was accepted.

The supervisor writes `StateFile` to `supervisor/state.json` *before* it acts. The next supervisor
continues from there, and `table` reads it when no supervisor runs.

The supervisor does not trust the shape of a request: if one does not decode, the answer is a
`ControlFailure`. Unknown fields are ignored, so that either side can be newer. `Hello` and its
answer carry the versions.
"""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec

from zraft.protocol.node import ControlFailure, FaultKind, FaultRule, FaultSpec
from zraft.topology.addresses import Known

SUPERVISOR_CONTROL_VERSION = 1

MAX_PIECES_BYTES = 64 << 10
"""The limit for all pieces of files in one answer."""

FULL_DISK_BYTES = 4 << 20
"""A disk with less room counts as full: the log keeps that much filled ahead of its writes."""

STOPPING = "supervisor.stopping"
"""The code of a refusal: this supervisor is about to end, and the next one takes the request."""

Action = Literal["kill", "stop", "start", "restart", "pause", "resume"]
Desired = Literal["up", "down", "paused"]
ProcessState = Literal[
    "down",  # no process, and none wanted
    "starting",  # spawned, but has not said that it is ready
    "running",
    "stopping",  # told to end, but still there
    "paused",  # SIGSTOP confirmed
    "backoff",  # crashed; the next start is at a known time
    "fatal",  # not started again until someone asks for it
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
    reason: str = ""  # "killed", "stopped", "crashed", what exit.json says, …
    expected: bool = False  # someone had asked for it
    wall_ms: int = 0  # wall clock, ms since the epoch: for people
    stderr_tail: str = ""  # what this process wrote to its err file, at most the last 2 KiB


class NodeRow(msgspec.Struct, frozen=True, kw_only=True):
    """A node as the supervisor sees it: the process, not its part in Raft."""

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
    progress: str = ""  # what it does while it loads its data: "loading its snapshot, 40 %"
    progress_mark: int = 0  # grows while that advances
    disk_free_bytes: int | None = None  # on the disk of its directory; None if unknown

    @property
    def disk_is_full(self) -> bool:
        """Whether its disk has less room than a node needs to go on writing its log."""
        return self.disk_free_bytes is not None and self.disk_free_bytes < FULL_DISK_BYTES


class ActionResult(msgspec.Struct, frozen=True, kw_only=True):
    """What an action did to one node. `failure` is None if it was done, or was not necessary."""

    name: str
    action: Action
    changed: bool  # False: it was not necessary, or it failed
    pid: int | None = None  # the process that it was done to; for start and restart, the new one
    signal: str | None = None  # "SIGKILL", when a signal was sent
    mono_ns: int | None = None  # CLOCK_MONOTONIC just before the signal or request was sent
    ended_mono_ns: int | None = None  # when the end of the process was seen
    incarnation: int | None = None  # of the new process (start, restart)
    exit_code: int | None = None
    message: str = ""
    failure: ControlFailure | None = None


class NodeRecord(msgspec.Struct, frozen=True, kw_only=True):
    """What the next supervisor must know about a node. Times are CLOCK_BOOTTIME, ms.

    `halted`: it is down because all of its host are (`cluster down`), so `host run` starts it.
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
    """Ask who holds this socket, and which version it is."""

    version: str
    control_version: int = SUPERVISOR_CONTROL_VERSION


class GetTable(msgspec.Struct, tag="table", frozen=True):
    """The rows of all nodes."""


class Up(msgspec.Struct, tag="up", frozen=True, kw_only=True):
    """Create the cluster if it is new, and start every node."""

    name: str
    nodes: int | None = None
    transport: Literal["ipc", "tcp"] | None = None
    settings: dict[str, dict[str, int | bool | str]] | None = None
    ephemeral: bool = False
    restart: bool | None = None
    restore: str | None = None
    host: str = ""  # the address of this host for others; empty: as it is recorded
    port: int = 0  # the first one; 0: as it is recorded, or free
    listen: str | None = None  # where to listen, if not at `host`; None: as it is recorded
    http: str | None = None  # HOST:PORT or "off"; None: as it is recorded
    timeout_ms: int = 30_000
    extends: bool = False  # the timeout does not run while a node loads its data


class Act(msgspec.Struct, tag="act", frozen=True, kw_only=True):
    """Do something to processes. `for_ms`: undo it after that time (kill, stop, pause)."""

    action: Action
    names: list[str]
    for_ms: int | None = None
    signal: str | None = None  # kill only; default SIGKILL
    timeout_ms: int = 30_000
    extends: bool = False  # as in `Up`


class Down(msgspec.Struct, tag="down", frozen=True, kw_only=True):
    """Stop every node, remove the sockets, end. `now`: SIGKILL; `purge`: delete all data."""

    now: bool = False
    purge: bool = False


class Serve(msgspec.Struct, tag="serve", frozen=True):
    """Answer over HTTP at HOST:PORT from now on, as `Up.http` says it; no node is touched.

    The answer is the table.
    """

    http: str


class Retire(msgspec.Struct, tag="retire", frozen=True):
    """End the supervisor and leave the nodes alone: a newer supervisor takes over."""


class AddMember(msgspec.Struct, tag="add-member", frozen=True, kw_only=True):
    """Create a node and start it: record, directory, process. Raft does not know it yet.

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
    """Hold a network fault. Answered when it is in force in every running node.

    With an `owner_pid`, it ends with that process, and within two seconds after the supervisor
    ends. Processes on other hosts can't be watched: their faults have a `lease` that the owner
    renews. A partition replaces existing ones, unless `add` is set. Without an `id` it gets the
    next one; if several hosts hold the same fault, whoever asks them chooses it.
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
    """Prolong the faults of an owner on another host. The answer has those that are still held."""

    lease: str


class GetFaults(msgspec.Struct, tag="get-faults", frozen=True):
    """Ask which faults are held."""


class AskToJoin(msgspec.Struct, tag="ask-to-join", frozen=True, kw_only=True):
    """Ask, with the key of an invitation, what a new host needs to know. It changes nothing.

    The supervisor first connects back: to the first port of `address`, where the new host has to
    answer a `Hello` under its `key`. So an address that others can't reach never gets into the log.
    """

    address: str
    key: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{64}$")]


class Piece(msgspec.Struct, frozen=True, array_like=True):
    """A part of a file: `name` is below the cluster's directory, as `n1/log.jsonl`.

    With an `inode` it is the part of that file, even if it was renamed meanwhile.
    """

    name: str
    inode: int
    offset: int
    limit: int


class ReadFiles(msgspec.Struct, tag="read-files", frozen=True, kw_only=True):
    """Ask which files there are, and for pieces of them: `MAX_PIECES_BYTES` altogether.

    `below` names directories, as `n1/wal`; without any, those of all nodes and the supervisor.
    """

    below: list[str] = []
    pieces: list[Piece] = []


MemberRequest = AddMember | ReplaceMember | DropMember
SupervisorRequest = (
    Hello
    | GetTable
    | Up
    | Act
    | Down
    | Serve
    | Retire
    | MemberRequest
    | PutFault
    | HealFaults
    | RenewFaults
    | GetFaults
    | AskToJoin
    | ReadFiles
)


# ------------------------------------------------------------------------------------- answers


class HelloReply(msgspec.Struct, tag="hello-reply", frozen=True):
    """Identity of a running supervisor."""

    version: str
    control_version: int
    pid: int
    directory: str  # real path; empty: this host has no cluster yet
    foreground: bool = False
    mono_ns: int = 0  # what its clock shows, for whoever asks from another host
    life: str = ""  # random: no other process ever says the same


class TableReply(msgspec.Struct, tag="table-reply", frozen=True):
    """The rows, in the order of the cluster file."""

    rows: list[NodeRow]


class Progress(msgspec.Struct, tag="progress", frozen=True, kw_only=True):
    """One step of a long request, as it happens."""

    step: Literal["created", "spawned", "ready", "recovering", "failed", "adopted", "warning"]
    name: str = ""
    pid: int | None = None
    elapsed_ms: int = 0
    message: str = ""


class UpReply(msgspec.Struct, tag="up-reply", frozen=True, kw_only=True):
    """Every node is ready or was given up. Only the nodes know whether there is a leader."""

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
    """The node is there and runs (or the reason why not), or it is gone."""

    name: str
    member_id: str
    changed: bool  # False: it was not necessary
    pid: int | None = None
    data: str = ""  # the name of the directory that was kept aside; "" if there is none
    failure: ControlFailure | None = None


class DownReply(msgspec.Struct, tag="down-reply", frozen=True, kw_only=True):
    """No node process is left; the supervisor ends right after this, unless it `stays`."""

    stopped: list[str]  # ended in order
    killed: list[str]  # had to be killed
    foreign: list[str] = []  # not ours: left alone
    purged: bool = False
    stays: bool = False


class RetireReply(msgspec.Struct, tag="retire-reply", frozen=True):
    """The supervisor ends right after this; its nodes stay."""


class HeldFault(msgspec.Struct, frozen=True):
    """A fault that the supervisor holds; `hits` of all nodes, at most half a second old."""

    rule: FaultRule
    hits: int = 0
    owner_pid: int = 0


class FaultsReply(msgspec.Struct, tag="faults-reply", frozen=True, kw_only=True):
    """The faults are as requested. `missed`: running nodes that have not answered yet."""

    faults: list[HeldFault]  # put: the new one; heal: those that ended; get: all of them
    replaced: list[HeldFault] = []
    missed: list[str] = []
    now_ms: int = 0  # what the host's clock shows, which the times of the rules are of


class JoinOffer(msgspec.Struct, tag="join-offer", frozen=True, kw_only=True):
    """The answer to `AskToJoin`. `base`: names and member ids, as `ClusterFile.base` has them."""

    name: str
    cluster_id: str
    base: list[tuple[str, int]]
    settings: dict[str, dict[str, int | bool | str]]
    known: Known


class FileEntry(msgspec.Struct, frozen=True, array_like=True):
    """A file as it is now."""

    name: str
    inode: int
    size: int
    modified_ns: int  # wall clock


class FilesReply(msgspec.Struct, tag="files-reply", frozen=True, kw_only=True):
    """The files, and the pieces in the order of the request. A piece is shorter than asked for
    where the file ends, or the answer is full.

    The clocks let whoever asks place lines of this host among those of others.
    """

    files: list[FileEntry]
    pieces: list[bytes]
    mono_ns: int
    wall_ns: int
    boot_ns: int  # the wall time of the last boot


SupervisorReply = (
    HelloReply
    | TableReply
    | Progress
    | UpReply
    | ActReply
    | MemberReply
    | DownReply
    | RetireReply
    | FaultsReply
    | JoinOffer
    | FilesReply
    | ControlFailure
)
