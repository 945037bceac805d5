"""Requests and replies of a node's control socket.

They are tagged msgspec structs, encoded as JSON, because readability matters more than speed here.
"""

from typing import Annotated, Any, Literal, Self

import msgspec

from zraft.advice import Advice, Advisor, Command, Text, parts_of
from zraft.errors import ZraftError
from zraft.topology.addresses import KnownMembers

CONTROL_VERSION = 1

DIVERGENCE_CAUSES = (
    "a clock or uuid4 in a command or a default, the order of a set, or a setting of one host"
)
"""The common reasons why the nodes' states differ, for messages."""

KeyLifetimeMs = Annotated[int, msgspec.Meta(ge=0, le=1 << 42)]
"""The lifetime of a CURVE key, bounded so that its expiry in log time fits a wire integer."""
KeyUses = Annotated[int, msgspec.Meta(ge=0, le=64)]
"""The number of hosts that may join with one invitation; 0 means no limit."""


class Whoami(msgspec.Struct, tag="whoami", frozen=True):
    """Ask which node holds this socket."""


class GetStatus(msgspec.Struct, tag="status", frozen=True, omit_defaults=True):
    """Request the node's status, as shown by `cluster status`.

    With `brief`, a `BriefStatus` is enough.
    With `verify`, the node begins to read its whole snapshot, and then reports any damage as a lost
    file. With `repair`, it ends its pause after a failed repair.
    """

    brief: bool = False
    verify: bool = False
    repair: bool = False


class Stop(msgspec.Struct, tag="stop", frozen=True):
    """Shut down gracefully: step down, answer pending requests, sync, close, exit 0."""


class Campaign(msgspec.Struct, tag="campaign", frozen=True):
    """Run for election now, without a pre-vote.

    This ends the current term, whichever node wins. Nodes with a live leader refuse to vote (thesis
    §4.2.3).
    """


class StepDown(msgspec.Struct, tag="step-down", frozen=True):
    """Step down now; a follower answers with an error."""


class Block(msgspec.Struct, tag="block", frozen=True):
    """Block the loop for `ms` milliseconds (at most 10,000), to test a stall."""

    ms: int


class Isolate(msgspec.Struct, tag="isolate", frozen=True):
    """Drop everything to and from `peers` (names); an empty list means all peers."""

    peers: list[str] = []
    for_ms: int | None = None


class Heal(msgspec.Struct, tag="heal", frozen=True):
    """Remove every network fault of this node. The supervisor reinstalls those that it manages."""


FaultKind = Literal[
    "partition",
    "isolate",
    "one-way",
    "drop",
    "delay",
    "duplicate",
    "reorder",
    "corrupt",
    "disk-slow",
    "disk-full",
    "disk-error",
    "disk-rot",
    "track-writes",
    "clock",
    "lose-reply",
    "lose-request",
    "late-reply",
    "expire",
    "compact-watch",
    "cut-watch",
    "outage",
]
DiskOperation = Literal["read", "write", "sync"]
ClockName = Literal["loop", "wall"]

CUTS: frozenset[FaultKind] = frozenset({"partition", "isolate", "one-way"})
"""The kinds that block a link completely. For the others see `zraft.faults.kinds`."""

DISK_FAULTS: frozenset[FaultKind] = frozenset({"disk-slow", "disk-full", "disk-error"})
NODE_FAULTS: frozenset[FaultKind] = DISK_FAULTS | {"disk-rot", "track-writes", "clock"}
"""The kinds that act on nodes, not on links. Messages list them apart, as `node_faults`, because
0.4.3 cannot decode a message that has one of these kinds in a field that it knows."""

CALL_FAULTS: tuple[FaultKind, ...] = (
    "lose-reply",
    "lose-request",
    "late-reply",
    "expire",
    "compact-watch",
    "cut-watch",
    "outage",
)
"""The kinds that strike a program's calls. Messages list them apart too, as `call_faults`."""

MAX_CLOCK_RATE = 100
POWER_CUT = "power cut"
"""The reason for the exit of a node whose power was cut."""


class CallSelector(msgspec.Struct, frozen=True, kw_only=True):
    """Which calls a fault strikes: `times` from the `nth` on, or those that a `seed` chooses."""

    key: bytes = b""  # empty: any key
    prefix: bool = False
    call: str = ""  # put, txn, range, …; empty: any write
    nth: int = 1
    times: int = 1  # 0: until healed
    seed: int | None = None
    is_alone: bool = False  # the seed's plan has no other kind
    lease: int = 0  # one that was ended at once


class FaultSpec(msgspec.Struct, frozen=True, kw_only=True):
    """What a fault does, and on which `nodes` or `links`: directed pairs (from, to) of names.

    The fault request, the rule sent to nodes and the view shown to users all extend this struct.
    """

    kind: FaultKind
    links: list[tuple[str, str]]
    groups: list[list[str]] = []  # the sides of a partition, or the isolated nodes
    rate: float = 1.0  # the fraction of messages, or of disk operations, affected
    delay_ms: int = 0
    jitter_ms: int = 0
    normal: bool = False  # the jitter is a standard deviation, not a bound
    messages: list[str] = []  # append, append-reply, vote, vote-reply, …; empty: all of them
    seed: int = 0
    by: str = "cli"
    nodes: list[str] = []  # of a node fault, which has no links
    on: list[DiskOperation] = []
    clock_rate: float = 1.0
    jump_ms: int = 0
    only: ClockName | None = None  # the clock that it changes; None: both
    calls: CallSelector | None = None  # of a fault of calls, which has neither nodes nor links

    def fields(self) -> dict[str, Any]:
        """Return these fields, to create another struct that extends this one."""
        return {name: getattr(self, name) for name in FaultSpec.__struct_fields__}


class FaultRule(FaultSpec, frozen=True, kw_only=True):
    """A fault that the supervisor manages.

    Times are CLOCK_BOOTTIME of the host in ms, so a delayed message cannot prolong a fault.
    """

    id: str
    since_ms: int = 0
    until_ms: int | None = None  # None: until healed
    lease_until_ms: int | None = None  # unless renewed; None: no lease

    @property
    def end_ms(self) -> int | None:
        """When its time or its lease is up; None for never."""
        ends = (self.until_ms, self.lease_until_ms)
        return min((ms for ms in ends if ms is not None), default=None)

    def is_over(self, host_ms: int) -> bool:
        """Return whether it has ended by this time."""
        return self.end_ms is not None and self.end_ms <= host_ms

    def is_same(self, other: FaultRule) -> bool:
        """Return whether two faults are the same except for their times."""
        return (self.id, self.fields()) == (other.id, other.fields())


class PowerLoss(msgspec.Struct, frozen=True, kw_only=True):
    """What a node had not synced when its power was cut, and how much of that is lost."""

    unsynced_bytes: int  # in whole sectors
    lost_bytes: int
    unsynced_names: int  # files that were created, renamed or deleted
    lost_names: int


class SetFaults(msgspec.Struct, tag="set-faults", frozen=True):
    """Replace the supervisor's faults on this node with this list.

    A fault that is already active keeps its hit count and random state; only its times change.
    """

    faults: list[FaultRule]
    node_faults: list[FaultRule] = []


class CrashAt(msgspec.Struct, tag="crash-at", frozen=True):
    """Arm a crash point, at which the node kills itself (SIGKILL). An empty name disarms."""

    point: str


class ChangeSpec(msgspec.Struct, frozen=True, kw_only=True):
    """One step of a change of membership. `member_id`: 16 hex digits; only `add` needs it.

    With tcp, `add` also gives the node's address, and the public key of its host in hex digits.
    """

    kind: Literal["add", "add-learner", "promote", "demote", "remove"]
    name: str
    member_id: str = ""
    address: str = ""
    key: str = ""


class ChangeMembers(msgspec.Struct, tag="change-members", frozen=True, kw_only=True):
    """Change who votes and who is a learner; all steps are one change (Raft §6). Leader only.

    The answer is `Accepted` as soon as the entry is in the leader's log; `NodeStatus.config_index`
    and `config_committed` show whether it was committed. Otherwise it is a failure with the code
    `membership_refused` or `not_leader`.
    """

    changes: list[ChangeSpec]


class Join(msgspec.Struct, tag="join", frozen=True, kw_only=True):
    """Add a joining host's node as a learner, promoted once it has caught up. Leader only.

    The request is authenticated with an invitation key and counts as one use of it. It is
    idempotent: a member id that was already added gets the same reply. `address` and `key` (the
    host's public key in hex digits) have the same form as in the log. Without a `name`, the node
    gets the first free one of n1, n2, … With `replace`, it replaces that member and takes its name;
    the old member's key is refused from then on.
    """

    member_id: str  # 16 hex digits
    address: str
    key: str
    name: str = ""
    replace: str = ""
    level: int = 4  # the highest that the host can run


class ChangeHostKey(msgspec.Struct, tag="change-host-key", frozen=True, kw_only=True):
    """Replace the CURVE key (64 hex digits) of a host's members. Only for a leader on another host.

    Only the host itself may send this, with either key. The reply is `Accepted`, also if the key
    was already replaced.
    """

    old: str
    new: str


class NewKey(msgspec.Struct, frozen=True, kw_only=True):
    """A CURVE key to authorize; `role` is a `zraft.topology.keys.Role` other than `host`."""

    key: str  # 64 hex digits
    role: str
    label: str
    for_ms: KeyLifetimeMs = 0  # 0: until it is revoked
    uses: KeyUses = 0  # of an invitation; 0: any number


class ChangeKeys(msgspec.Struct, tag="change-keys", frozen=True, kw_only=True):
    """Authorize CURVE keys, and permanently revoke others. Leader only; replies `Accepted`."""

    add: list[NewKey] = []
    revoke: list[str] = []  # 64 hex digits each


class GetKnown(msgspec.Struct, tag="known", frozen=True):
    """Request this node's view of members, addresses and keys. Allowed for every role."""


class Locate(msgspec.Struct, tag="locate", frozen=True, kw_only=True):
    """Report another member's new address, for when that member cannot reach any peer itself."""

    name: str
    address: str  # as in the log


class Introduce(msgspec.Struct, tag="introduce", frozen=True):
    """Supply a newer list of members, to a node that knows none of their keys. Local only."""

    known: KnownMembers


class TransferLeadership(msgspec.Struct, tag="transfer-leadership", frozen=True, kw_only=True):
    """Transfer leadership to `to` or, if that is empty, to the voter with most of the log.

    The answer is `Accepted` once the transfer has started; the following terms show the outcome.
    """

    to: str = ""


class TakeSnapshot(msgspec.Struct, tag="take-snapshot", frozen=True):
    """Snapshot all that is applied. `Accepted` has the index that the file will cover at least."""


class GetRights(msgspec.Struct, tag="rights", frozen=True):
    """Ask for the access keys and the users, which a continuous copy stores when they change."""


class GetClasses(msgspec.Struct, tag="classes", frozen=True):
    """Ask what the log has recorded about each class in force, to check new code against it."""


class HoldClasses(msgspec.Struct, tag="hold-classes", frozen=True):
    """Hold the commands of the user's code for a deploy. Leader only, from level 8 on.

    `Accepted` names the entry; `NodeStatus.hold` shows when it is applied. If the cluster is held
    already, that hold stays, and its ten minutes begin again. From level 9 on, it then waits for
    processes that begin after this entry with one of the `builds`, if there are any.
    """

    builds: list[int] = []


class ReleaseClasses(msgspec.Struct, tag="release-classes", frozen=True):
    """End the hold, if there is one. Leader only.

    If the hold names builds, a quorum must run them; with `gives_up`, no member that answers may
    have restarted. Otherwise the members that answer must have one shape.

    The reply is `Accepted`. The leader first records the classes' shapes, and forgets this request
    if it loses its leadership. So repeat it until `NodeStatus.hold` is None.
    """

    gives_up: bool = False


class Trace(msgspec.Struct, tag="trace", frozen=True, omit_defaults=True):
    """Enable this trace mode for `for_ms`, for a live viewer: see docs/reference/events.md.

    It never traces less than `logging.trace`, and adds up to 1,000 events a second. With `folds`,
    it only keeps a steady load from being sampled.
    """

    mode: Literal["auto", "full"]
    for_ms: int
    folds: bool = False


NodeRequest = (
    Whoami
    | GetStatus
    | Stop
    | Campaign
    | StepDown
    | Block
    | Isolate
    | Heal
    | SetFaults
    | CrashAt
    | ChangeMembers
    | Join
    | ChangeHostKey
    | ChangeKeys
    | GetKnown
    | Locate
    | Introduce
    | TransferLeadership
    | TakeSnapshot
    | GetRights
    | GetClasses
    | HoldClasses
    | ReleaseClasses
    | Trace
)


class ControlDone(msgspec.Struct, tag="done", frozen=True):
    """Reply: the request succeeded. `message` is a human-readable summary."""

    message: str = ""


class Accepted(msgspec.Struct, tag="accepted", frozen=True, kw_only=True):
    """Reply: the operation has started. `index` and `term` identify its entry or state."""

    index: int
    term: int
    message: str = ""


class ControlFailure(msgspec.Struct, tag="error", frozen=True):
    """Reply: the request failed. The fields are those of a `ZraftError`."""

    code: str
    message: str
    why: str = ""
    try_: list[str] = msgspec.field(default_factory=list, name="try")
    exit_code: int = 2
    passes: bool = False  # the failure is transient: retry
    advice: list[tuple[str | Command, ...]] | None = None  # `try_` as values
    section: str = ""  # of the settings, if those were refused

    @classmethod
    def of(cls, error: ZraftError) -> Self:
        """Return the reply for an exception."""
        failure = cls(error.code, error.what, error.why, [], error.exit_code, error.passes)
        return msgspec.structs.replace(failure, section=error.section).with_advice(*error.advice)

    def with_advice(self, *steps: Text, advisor: Advisor = Advisor()) -> Self:
        """Return this failure with these things to try."""
        try_ = [*filter(None, map(advisor.render, steps))]
        return msgspec.structs.replace(self, try_=try_, advice=[*map(parts_of, steps)])

    @property
    def steps(self) -> list[Text]:
        """What to try, for the `try_` of an error."""
        if self.advice is not None:
            return [Advice(*parts) for parts in self.advice]
        return [*self.try_]


class JoinReply(msgspec.Struct, tag="join-reply", frozen=True):
    """Reply to `Join`: the node is in the leader's newest configuration, under this name."""

    name: str
    index: int
    term: int


class KnownReply(msgspec.Struct, tag="known-reply", frozen=True):
    """The answer to `GetKnown`, as of the last entry that this node has applied."""

    known: KnownMembers
    has_had_keys: bool = False  # also if all were revoked


class RightsReply(msgspec.Struct, tag="rights-reply", frozen=True, kw_only=True):
    """The answer to `GetRights`. All of it is as of the applied entry `index`."""

    index: int
    revision: int
    log_time_ms: int
    level: tuple[int, str]
    access: bytes  # the chunks of these two sections of a snapshot
    users: list[bytes]


class LoggedClass(msgspec.Struct, frozen=True):
    """The fields of `zraft.machine.levels.ClassVersion`, and how the node stores the class."""

    version: int
    commands: dict[str, int]
    schema: bytes
    name: str
    layouts: dict[str, bool] = {}  # see `ObjectMachine.layouts`
    methods: list[str] = []  # that the node has loaded; 0.15.0 sends none


class LoggedClasses(msgspec.Struct, tag="classes-reply", frozen=True):
    """The answer to `GetClasses`."""

    classes: list[LoggedClass]
    build: dict[str, str] = {}  # the parts of the build that the node runs


class WhoamiReply(msgspec.Struct, tag="whoami-reply", frozen=True):
    """Identity of a running node."""

    version: str
    control_version: int
    cluster: str
    cluster_id: str
    name: str
    member_id: str
    incarnation: int
    pid: int


class PeerStatus(msgspec.Struct, frozen=True):
    """A node's view of one peer. Match index, next index and state are set only on a leader."""

    name: str
    connected: bool
    contact_ms: int | None = None
    state: str | None = None
    match_index: int | None = None
    next_index: int | None = None
    inflight: int | None = None
    member_id: str = ""
    voter: bool = True
    joining: bool = False  # a learner that is promoted automatically
    snapshot_offset: int | None = None  # bytes received, during a snapshot transfer
    snapshot_bytes: int | None = None
    round_trip_us: int | None = None  # the recent minimum; None if not measured yet
    clock_ahead_us: int | None = None  # offset of its host's wall clock from this host's
    stuck_ms: int | None = None  # as in `NodeStatus`, in the view of a leader


class FaultStatus(msgspec.Struct, frozen=True):
    """An active fault in a node. `rule` is None if the supervisor does not manage it."""

    kind: str
    peers: list[str]
    hits: int
    left_ms: int | None
    id: str = ""
    rule: FaultRule | None = None


class FaultsSet(msgspec.Struct, tag="faults-set", frozen=True):
    """The answer to `SetFaults`: the hits of each fault, by its id."""

    hits: dict[str, int]


class HoldStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The hold that a node has applied."""

    index: int  # of the entry that began it
    elapsed_ms: int
    is_ready: bool  # it has compacted its log through the hold, so its code may change
    rollout_index: int = 0  # of the entry that names the wanted builds; 0 if none does


class RunningEntry(msgspec.Struct, frozen=True):
    """A long command or migration, in the middle of which a node answers."""

    index: int
    what: str  # such as "the command Shop.close_year"; without its arguments
    elapsed_ms: int


class Preparation(msgspec.Struct, frozen=True):
    """What a node does before a snapshot can be sent."""

    what: str  # such as "scanning its tables"
    mark: int = 0  # grows as the work advances, and starts from 0 with each attempt


class GrownTimeouts(msgspec.Struct, frozen=True):
    """Election timeouts that exceed the settings, and the delays of the member that causes it."""

    min_ms: int
    max_ms: int
    sync_ms: int
    round_trip_ms: int


class BriefStatus(msgspec.Struct, tag="brief-status-reply", frozen=True):
    """The fields of `NodeStatus` that a gateway polls."""

    term: int
    leader: str | None
    level: int
    store_bytes: int
    staleness_ms: int | None
    auth_version: int
    grown_timeouts: GrownTimeouts | None


class NodeStatus(msgspec.Struct, tag="status-reply", frozen=True):
    """One node's own view. Times in ms; `*_mono_ns` are CLOCK_MONOTONIC of the host."""

    name: str
    member_id: str
    cluster_id: str
    pid: int
    incarnation: int
    version: str
    role: str
    term: int
    voted_for: str | None
    leader: str | None
    commit: int
    applied: int
    last_index: int
    last_term: int
    persisted_index: int
    timer_ms: int | None  # until the election timeout; None on a leader
    last_contact_ms: int | None  # since the leader's last message; None if none, or on a leader
    uptime_ms: int
    state_hash: str | None
    revision: int | None
    leader_since_mono_ns: int | None
    election_started_mono_ns: int | None  # first pre-vote of the last attempt that it won
    waiting: int
    parked: int
    peers: list[PeerStatus]
    faults: list[FaultStatus]
    counters: dict[str, int]
    # The configuration in force: the newest one in this node's log, committed or not.
    config_index: int = 0
    config_committed: bool = True
    voters: list[str] = []
    outgoing: list[str] = []  # the old voters, while a change is in progress
    learners: list[str] = []
    joining: list[str] = []
    removed: bool = False  # a committed configuration has removed this node
    transfer_to: str | None = None
    lease_ms: int | None = None  # remaining time of the leader's lease; None if it has none
    staleness_ms: int | None = None  # of a stale read on this node now
    first_index: int = 1  # of the log in memory
    snapshot_index: int = 0
    snapshot_term: int = 0
    snapshot_bytes: int = 0
    snapshot_taking: bool = False
    snapshot_failure: str = ""  # why the last attempt failed
    restored_index: int | None = None  # the last entry that this process started with
    sessions: int = 0
    level: int = 1  # of the replicated state, in force
    newest_level: int = 1  # that this node can run
    told_commit: int = 0  # the highest commit index reported to it; `commit` may be lower
    mono_ns: int = 0  # the host's clocks, for callers on other hosts
    now_ms: int = 0
    store_bytes: int = 0  # the estimated size of the built-in store
    store_max_bytes: int = 0  # its quota; 0 below level 4, or for another state machine
    class_version: int = 0  # of a replicated class, in force
    newest_class_version: int = 0  # that this node has
    election_max_ms: int = 0  # its longest election timeout, as in force
    store_reclaimable_bytes: int = 0  # the part of store_bytes that writes can reclaim (level 5)
    largest_database_bytes: int = 0  # the part of store_bytes that one of `zraft.sqlite` takes
    node_faults: list[FaultStatus] = []
    stuck_ms: int = 0  # how long it has lacked entries and taken none
    lost_file: str = ""  # one that its next start reads, and that is deleted or known to be damaged
    has_digest: bool = True  # `state_hash` covers the machine's state
    settings: dict[str, dict[str, int | bool | str]] = {}
    objects: dict[str, int] = {}  # the version in force of each class beside the store
    loaded_objects: dict[str, int] = {}  # the newest version of each class that this node has
    objects_fingerprint: str = ""  # of their names, versions and types
    call_faults: list[FaultStatus] = []  # with the host's hits
    sqlite_version: str = ""  # if it has loaded a `Database`
    failed_migrations: list[str] = []  # as sentences, if this process has run them
    lost_file_is_damaged: bool = False
    strangers: list[str] = []  # IP addresses from which an unknown key keeps trying to connect
    auth_version: int = 0  # how often users or roles have changed
    auth_enabled: bool = False  # etcd's calls need credentials at every gateway
    auth_outdated: bool | None = None  # the log may have replaced those rights
    rights_digest: int = 0  # changes with the users and the access keys
    build: str = ""  # the fingerprint of the user's code and its environment, if there is any
    settled_index: int | None = None  # what it answers from
    hold: HoldStatus | None = None  # None unless the commands of the user's code are held
    grown_timeouts: GrownTimeouts | None = None
    returned: list[str] = []  # removed members whose hosts keep trying to connect
    running_entry: RunningEntry | None = None
    worker_problem: str = ""  # why a node with a database has no worker
    preparation: Preparation | None = None
    awaited_voters: list[str] = []  # the silent voters that could end its `dispute`
    code_warnings: list[str] = []  # what it could not check or reproduce; to follow its name
    snapshot_warning: str = ""  # why a low-level machine's snapshot is not known to be whole
    recent: dict[str, int] = {}  # see `zraft.node.admin.status.RecentCounts`
    write_wait_ms: int = 0  # of the oldest write that a leader has proposed and not applied
    waiting_classes: list[str] = []  # on a leader: their calls wait for a migration
    snapshot_verifying: bool = False  # see `GetStatus.verify`
    snapshot_is_lost: bool = False  # whichever file `lost_file` names
    build_tag: str = ""  # the ZRAFT_BUILD_TAG in its build, in quotes
    dispute: str = ""  # why it cannot settle a result; to follow its name
    odd_result: str = ""  # the last one that has differed in this process; to follow its name
    loading_ms: int = 0  # for which it read its directory, before `uptime_ms` began

    @property
    def all_faults(self) -> list[FaultStatus]:
        """The faults of its links, its disk, its clocks and its clients' calls."""
        return [*self.faults, *self.node_faults, *self.call_faults]


NodeReply = (
    ControlDone
    | Accepted
    | ControlFailure
    | WhoamiReply
    | NodeStatus
    | BriefStatus
    | FaultsSet
    | JoinReply
    | KnownReply
    | RightsReply
    | LoggedClasses
)
