"""The requests of a node's control socket, and their replies: values, not bytes.

They are tagged msgspec structs, encoded as JSON: here, being readable matters more than being fast.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec

from zraft.topology.addresses import Known

CONTROL_VERSION = 1

KeyLifeMs = Annotated[int, msgspec.Meta(ge=0, le=1 << 42)]
"""How long a key may last: its end, in log time, has to be a number on the wire as well."""
KeyUses = Annotated[int, msgspec.Meta(ge=0, le=64)]
"""How many hosts may join with an invitation, if they are limited."""


class Whoami(msgspec.Struct, tag="whoami", frozen=True):
    """Ask which node holds this socket."""


class GetStatus(msgspec.Struct, tag="status", frozen=True):
    """Everything `cluster status` shows of one node."""


class Stop(msgspec.Struct, tag="stop", frozen=True):
    """Stop in order: step down, answer what can be answered, sync, close, exit 0."""


class Campaign(msgspec.Struct, tag="campaign", frozen=True):
    """Run for election now, without a pre-vote.

    This ends the current term, whoever wins. Nodes that hear from a leader refuse (thesis §4.2.3).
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
    """Remove every network fault of this node. Those that the supervisor holds come back."""


FaultKind = Literal[
    "partition", "isolate", "one-way", "drop", "delay", "duplicate", "reorder", "corrupt"
]


CUTS: frozenset[FaultKind] = frozenset({"partition", "isolate", "one-way"})
"""The kinds that let nothing through. The others change messages: `zraft.faults.kinds`."""


class FaultSpec(msgspec.Struct, frozen=True, kw_only=True):
    """What a network fault does, and on which links: directed pairs (from, to) of names.

    Every struct about a fault extends this one: the request for a fault, the rule for the nodes,
    and the view for users.
    """

    kind: FaultKind
    links: list[tuple[str, str]]
    groups: list[list[str]] = []  # partition: who can talk to whom; isolate: who is cut off
    rate: float = 1.0  # of the messages
    delay_ms: int = 0
    jitter_ms: int = 0
    normal: bool = False  # the jitter is a standard deviation, not a bound
    messages: list[str] = []  # append, append-reply, vote, vote-reply, …; empty: all of them
    seed: int = 0
    by: str = "cli"

    def fields(self) -> dict[str, Any]:
        """Return these fields, to create another struct that extends this one."""
        return {name: getattr(self, name) for name in FaultSpec.__struct_fields__}


class FaultRule(FaultSpec, frozen=True, kw_only=True):
    """A network fault that the supervisor holds.

    Times are CLOCK_BOOTTIME of the host in ms, so a delayed message cannot prolong a fault.
    """

    id: str
    since_ms: int = 0
    until_ms: int | None = None  # None: until healed
    lease_until_ms: int | None = None  # unless renewed; None: no lease


class SetFaults(msgspec.Struct, tag="set-faults", frozen=True):
    """All faults of the supervisor that concern this node. Replaces the last list.

    A known fault stays in force, with its hits and its draws; only its times change.
    """

    faults: list[FaultRule]


class CrashAt(msgspec.Struct, tag="crash-at", frozen=True):
    """Kill yourself (SIGKILL) when you next pass this point; an empty one disarms."""

    point: str


class ChangeSpec(msgspec.Struct, frozen=True, kw_only=True):
    """One step of a change of membership. `member_id`: 16 hex digits; only `add` needs it.

    With tcp, `add` also says where the node is, and the public key of its host in hex digits.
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
    """Let a host in: add its node, which is promoted once it has caught up. Leader only.

    Asked with the key of an invitation, which counts the use. It can be repeated: a member id that
    is in already gets the same answer. `address` and `key` are as in the log: where the node is,
    and its host's public key in hex digits. Without a `name`, it gets the first free one of n1,
    n2, … With `replace`, it takes the place and the name of that member, whose key is refused from
    then on.
    """

    member_id: str  # 16 hex digits
    address: str
    key: str
    name: str = ""
    replace: str = ""


class ChangeHostKey(msgspec.Struct, tag="change-host-key", frozen=True, kw_only=True):
    """Give a host's members another key; both are 64 hex digits. Leader only, on another host.

    Only that host may ask, with either key. The answer is `Accepted`, also if it is so already.
    """

    old: str
    new: str


class NewKey(msgspec.Struct, frozen=True, kw_only=True):
    """A key to let in; `role` is one of `zraft.topology.keys.Role`, but not `host`."""

    key: str  # 64 hex digits
    role: str
    label: str
    for_ms: KeyLifeMs = 0  # 0: until it is revoked
    uses: KeyUses = 0  # of an invitation; 0: any number


class ChangeKeys(msgspec.Struct, tag="change-keys", frozen=True, kw_only=True):
    """Let keys in, and revoke others, for good. Leader only; the answer is `Accepted`."""

    add: list[NewKey] = []
    revoke: list[str] = []  # 64 hex digits each


class GetKnown(msgspec.Struct, tag="known", frozen=True):
    """Ask what this node knows of members, addresses and keys. Any role may ask."""


class Locate(msgspec.Struct, tag="locate", frozen=True, kw_only=True):
    """Say where another member is now. It would say so itself if it knew where anybody is."""

    name: str
    address: str  # as in the log


class TransferLeadership(msgspec.Struct, tag="transfer-leadership", frozen=True, kw_only=True):
    """Transfer leadership to `to` or, if that is empty, to the voter with most of the log.

    The answer is `Accepted` once the transfer has started; the following terms show the outcome.
    """

    to: str = ""


class TakeSnapshot(msgspec.Struct, tag="take-snapshot", frozen=True):
    """Start a snapshot now. The answer is `Accepted`, with the index that it will cover."""


class Trace(msgspec.Struct, tag="trace", frozen=True):
    """Trace messages in this mode for a while, because somebody looks: see docs/EVENTS.md.

    It only adds to what `logging.trace` says, up to 1,000 events a second, and ends by itself.
    """

    mode: Literal["auto", "full"]
    for_ms: int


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
    | TransferLeadership
    | TakeSnapshot
    | Trace
)


class ControlDone(msgspec.Struct, tag="done", frozen=True):
    """It was done; `message` says what, for people."""

    message: str = ""


class Accepted(msgspec.Struct, tag="accepted", frozen=True, kw_only=True):
    """It has started; `index` and `term` name the entry or the state that it concerns."""

    index: int
    term: int
    message: str = ""


class ControlFailure(msgspec.Struct, tag="error", frozen=True):
    """It was not done. Has the parts of a `ZraftError`."""

    code: str
    message: str
    why: str = ""
    try_: list[str] = msgspec.field(default_factory=list, name="try")
    exit_code: int = 2
    passes: bool = False  # try again: the obstacle goes away on its own


class JoinReply(msgspec.Struct, tag="join-reply", frozen=True):
    """The host's node is in the leader's newest configuration, under this name."""

    name: str
    index: int
    term: int


class KnownReply(msgspec.Struct, tag="known-reply", frozen=True):
    """The answer to `GetKnown`, as of the last entry that this node has applied."""

    known: Known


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
    """What a node knows about a peer; match, next and state only on a leader."""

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
    snapshot_offset: int | None = None  # bytes that it has of a snapshot, while one is sent to it
    snapshot_bytes: int | None = None
    round_trip_us: int | None = None  # the shortest one of late; None if it was not measured yet
    clock_ahead_us: int | None = None  # its host's wall clock against this one's


class FaultStatus(msgspec.Struct, frozen=True):
    """A network fault in force in a node. `rule` is None if only this node was told."""

    kind: str
    peers: list[str]
    hits: int
    left_ms: int | None
    id: str = ""
    rule: FaultRule | None = None


class FaultsSet(msgspec.Struct, tag="faults-set", frozen=True):
    """The answer to `SetFaults`: the hits of each fault, by its id."""

    hits: dict[str, int]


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
    last_contact_ms: int | None  # since the leader was heard; None if never, or on a leader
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
    lease_ms: int | None = None  # left of a leader's lease; None if it has none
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
    told_commit: int = 0  # the highest commit index that it heard of: it may be behind that
    mono_ns: int = 0  # what the clocks of its host show, for whoever asks from another one
    now_ms: int = 0
    store_bytes: int = 0  # what the built-in store takes, by its formula
    store_max_bytes: int = 0  # how much it may take; 0 below level 4, or for another machine
    class_version: int = 0  # of a replicated class, in force
    newest_class_version: int = 0  # that this node has
    election_max_ms: int = 0  # the longest silence that it tolerates; 0 before 0.5.0
    store_reclaimable_bytes: int = 0  # of store_bytes: what yields to writes, from level 5 on


NodeReply = (
    ControlDone
    | Accepted
    | ControlFailure
    | WhoamiReply
    | NodeStatus
    | FaultsSet
    | JoinReply
    | KnownReply
)
