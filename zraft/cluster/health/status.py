"""The result of `cluster status`: all nodes side by side, and the cluster's problems. Pure.

A value that no node has reported is None, never a guess.
"""

from collections.abc import Sequence

from msgspec import UNSET, Struct, UnsetType, field
from msgspec.structs import replace

from zraft.advice import Text
from zraft.cluster.health import objects, replicas
from zraft.cluster.health.conditions import backlog, backlog_text
from zraft.cluster.health.failures import lost_file_text
from zraft.cluster.health.objects import ObjectState
from zraft.cluster.health.problems.codes import Problem, State
from zraft.cluster.health.problems.consensus import OUTDATED, is_alone, is_outdated
from zraft.cluster.health.problems.evaluate import Unchecked, evaluate
from zraft.cluster.health.problems.facts import Facts
from zraft.cluster.health.quorum import Verdict
from zraft.cluster.health.stuck import stuck_ms, stuck_text
from zraft.cluster.health.voters import ALONE, weak_spot
from zraft.protocol.node import NodeStatus, PeerStatus, RunningEntry
from zraft.protocol.results import Result
from zraft.protocol.supervisor import GatewayRow, LastExit, NodeMemory


class NodeSummary(Struct, kw_only=True):
    """One node. A field that `NodeStatus` or `NodeRow` has too means the same here."""

    name: str
    up: bool = False
    host: str | None
    member: str | None  # see `Facts.kind_of`
    note: str
    # From its supervisor
    pid: int | None
    state: str
    desired: str
    restarts: int
    start_warning: str | None
    progress: str | None
    disk_free_bytes: int | None
    disk_full: bool
    memory: NodeMemory | None
    etcd: GatewayRow | None
    last_exit: LastExit | None
    # From the node, if it is up
    role: str | None = None
    term: int | None = None
    leader: str | None = None
    voted_for: str | None = None
    commit: int | None = None
    applied: int | None = None
    last_index: int | None = None
    last_term: int | None = None
    persisted_index: int | None = None
    lag: int | None = None  # entries behind the leader
    backlog: int | None = None
    stuck_ms: int | None = None
    timer_ms: int | None = None
    last_contact_ms: int | None = None
    uptime_s: float | None = None
    incarnation: int | None = None
    state_hash: str | None = None
    revision: int | None = None
    auth_enabled: bool | None = None
    running_entry: RunningEntry | None = None  # only a long one
    lost_file: str | None = None
    member_id: str | None = None
    removed: bool | None = None
    version: str | None = None
    waiting: int | None = None
    parked: int | None = None
    peers: list[PeerStatus] = []
    counters: dict[str, int] = {}


class QuorumCount(Struct):
    """How many of the voters are in contact, and how many must be."""

    have: int
    need: int
    voters: int
    ok: bool


class Contact(Struct):
    """The evidence for that count; see `Quorum`."""

    verdict: Verdict
    why: str
    answering: list[str]
    apart: list[str]


class Members(Struct):
    """The newest known configuration, committed or not."""

    index: int
    committed: bool
    voters: list[str]
    outgoing: list[str]
    learners: list[str]
    joining: list[str]


class FaultSummary(Struct, kw_only=True):
    """An active fault. What does not apply to its kind is unset; see `FaultSpec` for the terms."""

    id: str
    kind: str
    key: str | UnsetType | None = UNSET
    prefix: str | UnsetType | None = UNSET
    call: str | UnsetType | None = UNSET
    lease: int | UnsetType | None = UNSET
    nth: int | UnsetType | None = UNSET
    times: int | UnsetType = UNSET
    groups: list[list[str]] | UnsetType = UNSET
    nodes: list[str] | UnsetType = UNSET
    links: list[str]
    link: str | UnsetType = UNSET  # if there is only one
    on: Sequence[str] | UnsetType = UNSET
    rate: float | UnsetType = UNSET
    messages: list[str] | UnsetType = UNSET
    seed: int | UnsetType | None = UNSET
    delay_ms: int | UnsetType = UNSET
    jitter_ms: int | UnsetType = UNSET
    dist: str | UnsetType = UNSET
    clock_rate: float | UnsetType = UNSET
    jump_ms: int | UnsetType = UNSET
    only: str | UnsetType | None = UNSET
    by: str
    age_s: float
    expires_s: float | None
    hits: int
    where: str
    params: str


class Status(Result, tag="zraft.cluster.status/1", kw_only=True):
    """A cluster at one moment. It is `ok` if any node answers."""

    cluster: str
    status: State
    problems: list[Problem[Text]]
    term: int | None
    leader: str | None
    leader_since_s: float | None
    quorum: QuorumCount
    contact: Contact
    failure_tolerance: int
    commit: int | None
    agree: bool
    opinions: list[replicas.Opinion]
    state: replicas.StateComparison
    level: replicas.Levels
    class_: replicas.ClassVersions | None = field(name="class")
    objects: list[ObjectState]
    held_ms: int | None
    builds: dict[str, list[str]]
    store: replicas.StoreUsage
    settings: replicas.SettingsComparison
    configuration: Members | None
    nodes: list[NodeSummary]
    weak_spot: str
    unchecked: list[Unchecked]
    # Texts of problems, under the keys that the manual names
    key_warnings: list[str]
    timeout_warnings: list[str]
    # These need more than the facts, so `observe` adds them.
    faults: list[FaultSummary] = field(default_factory=list)
    cut_off: list[str] = field(default_factory=list)
    tls_warnings: list[str] = field(default_factory=list)


def status_of(facts: Facts) -> Status:
    """Return the status of a cluster."""
    health = evaluate(facts)
    answers, leader, quorum = facts.answers, facts.leader, facts.quorum
    opinions, members = replicas.opinions(facts.members), _members(facts.newest)
    since_ns = leader.leader_since_mono_ns if leader else None
    voters = members.voters if members else []

    def texts(*codes: str) -> list[str]:
        return [one.text for one in (*health.problems, *health.effects) if one.code in codes]

    return Status(
        ok=bool(answers),
        cluster=facts.cluster,
        status=health.state,
        problems=health.problems,
        term=leader.term if leader else max((one.term for one in answers), default=None),
        leader=leader.name if leader else None,
        leader_since_s=None if since_ns is None else round((facts.mono_ns - since_ns) / 1e9, 1),
        quorum=QuorumCount(len(quorum.group), quorum.need, quorum.voters, quorum.verdict == "ok"),
        contact=Contact(quorum.verdict, quorum.why, quorum.answering, quorum.apart),
        failure_tolerance=quorum.spare,
        commit=leader.commit if leader else max((one.commit for one in answers), default=None),
        agree=len(opinions) <= 1,
        opinions=opinions,
        state=replicas.compare_states(answers),
        level=replicas.levels(answers),
        class_=replicas.class_versions(answers),
        objects=objects.object_states(facts.statuses),
        held_ms=objects.held_ms(answers),
        builds=objects.nodes_by_build(answers),
        store=replicas.store_usage(answers),
        settings=replicas.compare_settings(answers),
        configuration=members,
        nodes=[_node(name, facts) for name in facts.statuses],
        weak_spot=ALONE if is_alone(facts) else weak_spot(voters, facts.hosts),
        unchecked=health.unchecked,
        key_warnings=texts("unknown-key", "removed-host"),
        timeout_warnings=texts("timeouts-grown"),
    )


def _members(one: NodeStatus | None) -> Members | None:
    if one is None or not one.voters:
        return None
    return Members(
        one.config_index, one.config_committed, one.voters, one.outgoing, one.learners, one.joining
    )


def _node(name: str, facts: Facts) -> NodeSummary:
    status, row, leader = facts.statuses[name], facts.rows[name], facts.leader
    node = NodeSummary(
        name=name,
        host=facts.hosts.get(name),
        member=facts.kind_of(name),
        note=_note(name, facts),
        pid=row.pid,
        state="running" if status else row.state,
        desired=row.desired,
        restarts=row.restarts,
        start_warning=row.start_warning or None,
        progress=row.progress or None,
        disk_free_bytes=row.disk_free_bytes,
        disk_full=row.disk_is_full,
        memory=row.memory,
        etcd=row.etcd,
        last_exit=None if status else row.last_exit,
    )
    if status is None:
        return node
    shared = {*NodeSummary.__struct_fields__} & {*NodeStatus.__struct_fields__}
    return replace(
        replace(node, **{key: getattr(status, key) for key in shared}),
        up=True,
        lag=None if leader is None else max(0, leader.last_index - status.last_index),
        backlog=backlog(status),
        stuck_ms=stuck_ms(status, leader),
        uptime_s=round(status.uptime_ms / 1000, 1),
        running_entry=status.running_entry if objects.long_entry_text(status) else None,
        lost_file=status.lost_file or None,
    )


def _note(name: str, facts: Facts) -> str:
    """Return what there is to say about one node, in a few words."""
    status, row = facts.statuses[name], facts.rows[name]
    if status is None:
        note = facts.why_silent(name)
    else:
        note = _progress_note(status, facts.leader) or row.start_warning
    slow = [fault_id for fault_id, kind in row.faults.items() if kind == "disk-slow"]
    if note and slow and (status or row.state in {"running", "starting"}):
        note += f"; its disk is slow (fault {', '.join(slow)})"
    if not note and row.state == "unknown" and row.is_asked:
        note = "its supervisor does not answer; the node does"
    return "; ".join(filter(None, [note, "disk full" if row.disk_is_full else ""]))


def _progress_note(status: NodeStatus, leader: NodeStatus | None) -> str:
    if is_outdated(status, leader):
        return OUTDATED.format(status.name)
    if status.lost_file:
        return f"{lost_file_text(status)}; see zraft doctor"
    if text := objects.long_entry_text(status):
        return text
    if elapsed_ms := stuck_ms(status, leader):
        return stuck_text(elapsed_ms)
    return f"catching up: {behind}" if (behind := backlog_text(status)) else ""
