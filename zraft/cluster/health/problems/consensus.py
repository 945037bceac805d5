"""The checks of the quorum, the network and replication."""

from collections import Counter
from collections.abc import Iterator

from zraft.advice import Text, suggest
from zraft.cluster.health.conditions import backlog_text, lacks_restored_state
from zraft.cluster.health.problems.facts import Facts, Finding
from zraft.cluster.health.quorum import heard_by
from zraft.cluster.health.replicas import opinions
from zraft.cluster.health.stuck import stuck_ms, stuck_text
from zraft.cluster.health.voters import spare_text, weak_spot
from zraft.protocol.node import CALL_FAULTS, DISK_FAULTS, GrownTimeouts, NodeStatus
from zraft.text import join_and, plural

MAX_ELECTIONS = 3
UNPLANNED = "leader.unplanned_changes"
MAX_WRITE_WAIT_MS = 2_000  # hundreds of times the usual, but before clients give up
CATCH_UP_MS = 3_600_000  # for a member that joins
PREPARATION_MS = 900_000  # for the snapshot that a member waits for
OUTDATED = "an earlier {}, since replaced; its host has an outdated copy"

_DELAYS = (
    "no-contact node-stuck node-behind writes-stalled many-elections timeouts-grown overloaded"
)
_FAILURES = "disk-slow snapshot-failing node-down node-hung learner-down node-crashing"
_EFFECTS_OF_FAULTS: dict[str, str] = {
    **dict.fromkeys(DISK_FAULTS, f"{_DELAYS} {_FAILURES}"),
    **dict.fromkeys((*CALL_FAULTS, "track-writes"), ""),
    "clock": f"{_DELAYS} clock-off",
}


def is_alone(facts: Facts) -> bool:
    """Return whether hosts are silent, and at most one is not."""
    silent = {facts.hosts.get(name) for name in facts.silent if facts.rows[name].state == "unknown"}
    return bool(silent) and len({*facts.hosts.values()} - silent) <= 1


def _quorum(facts: Facts) -> Iterator[Finding]:
    quorum = facts.quorum
    may_run = any(row.pid is not None or row.state == "unknown" for row in facts.rows.values())
    if not (facts.answers or may_run):
        yield Finding("cluster-stopped", [], "none of the cluster's nodes is running")
        if any(row.desired == "up" for row in facts.rows.values()):
            text = "no node runs, although no operator has stopped them all"
            yield Finding("no-quorum", [], text)
    elif quorum.verdict == "unconfirmed" and quorum.stuck and facts.leader is not None:
        yield Finding("writes-stalled", quorum.stuck, quorum.why, "cluster")
    elif quorum.verdict != "ok":
        text = f"{quorum.why}; no other host answers" if is_alone(facts) else quorum.why
        yield Finding("no-quorum", _excused(facts), text, "cluster", _way_back(facts))
    if facts.refusal is not None:
        others = [name for name in facts.silent if name not in facts.own]
        why, advice = facts.refusal
        yield Finding("access-outdated", others, why, "cluster", advice)
    voters = facts.newest.voters if facts.newest else []
    if text := weak_spot(voters, facts.hosts):
        yield Finding("no-spare", [], text)
    elif 0 < len(voters) <= 2:
        text = f"with {plural(len(voters), 'voter')}, none may fail"
        yield Finding("no-spare", [], text, advice="for more: " + suggest("node add"))


def _way_back(facts: Facts) -> Text:
    """Return better advice for a lost quorum than that of the table, if there is any."""
    rows = [facts.rows[name] for name in facts.silent]
    if (
        rows
        and all(row.desired == "down" for row in rows)
        and len(facts.quorum.answering) < facts.quorum.need
    ):
        return suggest("node start", *facts.silent)
    if is_alone(facts) and "listens" not in facts.silences.values():
        return (
            "bring back the other hosts; if they have new addresses: "
            + suggest("host find ADDRESS...")
            + "; if they were replaced: "
            + suggest("cluster renew CODE")
        )
    return ""


def _excused(facts: Facts) -> list[str]:
    """Return the voters that are starting or that only others hear, if they would make a quorum."""
    names = [
        name
        for name in facts.silent
        if facts.kind_of(name) in {"voter", None}
        if heard_by(name, facts.statuses)
        or (facts.rows[name].state == "starting" and not facts.rows[name].restarts)
    ]
    return names if len(names) + len(facts.quorum.group) >= facts.quorum.need else []


def _contact(facts: Facts) -> Iterator[Finding]:
    if (leader := facts.leader) is None:
        return
    apart = {*facts.quorum.apart}
    for opinion in opinions(facts.members):
        if (opinion.leader, opinion.term) != (leader.name, leader.term):
            apart.update(opinion.nodes)
    for name in sorted(apart):
        yield Finding("no-contact", [name], f"the leader has no contact with {name}")


def is_alive(name: str, facts: Facts) -> bool:
    """Return whether a node answers this machine, or there is evidence that it answers others."""
    if facts.statuses[name] is not None or name in facts.accepting:
        return True
    row = facts.rows[name]
    links = {peer.connected for one in facts.answers for peer in one.peers if peer.name == name}
    # Idle links to a node that hangs stay up for longer than busy ones.
    is_reached = facts.silences.get(name) == "listens"
    is_half_cut = row.state == "unknown" and links == {True, False} and not is_reached
    return is_half_cut or (
        row.state in {"running", "unknown"} and bool(heard_by(name, facts.statuses))
    )


def _unresolved(observer: str, facts: Facts) -> list[str]:
    """Return the members whose host names a node's host cannot resolve."""
    if observer in facts.own:
        return [name for name, silence in facts.silences.items() if silence == "unresolved"]
    return facts.rows[observer].unresolved


def _names(facts: Facts) -> Iterator[Finding]:
    """A name that has gone with its host, as in Kubernetes, is no cause."""
    for name in facts.members:
        blind = [
            observer
            for observer, status in facts.members.items()
            if status is not None and name in _unresolved(observer, facts)
            if not any(peer.connected for peer in status.peers if peer.name == name)
        ]
        if not facts.own and facts.silences.get(name) == "unresolved":
            blind.append("this machine")
        if blind and is_alive(name, facts):
            host, where = facts.hosts.get(name), facts.hosts.get(blind[0], blind[0])
            text = f"{join_and(blind)} cannot resolve {host}, the host of {name}"
            advice = f"on {where}: correct the name server or /etc/hosts; getent hosts {host}"
            nodes = [one for one in (name, *blind) if one in facts.members]
            yield Finding("name-unresolved", nodes, text, name, advice)


def _links(facts: Facts) -> Iterator[Finding]:
    alive = {name for name in facts.members if is_alive(name, facts)}
    broken = sorted(
        (one.name, peer.name)
        for one in facts.answers
        for peer in one.peers
        if not peer.connected and {one.name, peer.name} <= alive
        if peer.name not in _unresolved(one.name, facts)
    )
    while broken:
        # A node with several broken links is their cause.
        pairs = sorted({tuple(sorted(link)) for link in broken})
        ((hub, count),) = Counter(name for pair in pairs for name in pair).most_common(1)
        links = [link for link in broken if hub in link]
        broken = [link for link in broken if hub not in link]
        nodes = [hub] if count > 1 else sorted(links[0])
        text = join_and([f"{a} cannot reach {b} at {facts.address(b, 'peer')}" for a, b in links])
        if facts.quorum.verdict == "ok":
            text += f"; {spare_text(facts.quorum.spare)}"
        yield Finding("link-broken", nodes, text, ":".join(nodes))


def _ports(facts: Facts) -> Iterator[Finding]:
    if names := facts.lost_sockets:
        yield Finding("sockets-lost", names, f"the sockets of {join_and(names)} were deleted")
    closed = {name: f"{name} ({facts.address(name, 'client')})" for name in facts.closed_ports}
    text = "this machine cannot connect to the client port of"
    crowded = [*_crowded(facts)]
    yield from crowded
    blocked = closed.keys() - {name for one in crowded for name in one.nodes}
    remote = [one.name for one in facts.answers if one.name not in facts.own]
    if closed and len(closed) == len(facts.answers):
        yield Finding("no-client-port", [], f"{text} {join_and([*closed.values()])}")
        return
    if {*remote} <= blocked and len({facts.hosts.get(name) for name in remote}) >= 2:
        # It explains nothing away: an alert may look for the code of each port.
        yield Finding("remote-ports-closed", [], f"{text} {join_and([*closed.values()])}")
    yield from (Finding("client-port-closed", [name], f"{text} {closed[name]}") for name in closed)


def _crowded(facts: Facts) -> Iterator[Finding]:
    for status in facts.answers:
        counters = status.counters
        limit = counters.get("connections.max_clients", 0)
        if counters.get("connections.refused") and counters["connections.open"] >= limit:
            text = f"{status.name} refuses new clients: its limit on open files allows {limit}"
            yield Finding(
                "too-many-clients", [status.name], text, stops=facts.on_host_of(status.name)
            )


def _elections(facts: Facts) -> Iterator[Finding]:
    nodes = [*facts.statuses]  # the cause may be on any of them
    changes = max((one.recent.get(UNPLANNED, 0) for one in facts.answers), default=0)
    if changes > MAX_ELECTIONS:
        text = f"the leader has changed {changes} times in 15 minutes"
        yield Finding("many-elections", nodes, text, "cluster")
    if grown := {one.name: one.grown_timeouts for one in facts.answers if one.grown_timeouts}:
        longest = max(grown.values(), key=lambda timeouts: timeouts.max_ms)
        text = (
            f"the election timeouts of {', '.join(grown)} have grown to {longest.min_ms}–"
            f"{longest.max_ms}ms, because no majority is fast: {_why_grown(longest)}"
        )
        yield Finding("timeouts-grown", nodes, text, "cluster")


def _why_grown(timeouts: GrownTimeouts) -> str:
    """Name each cause that makes up a quarter or more of the time for a vote."""
    syncs_ms = 2 * timeouts.sync_ms
    causes = []
    if 3 * syncs_ms >= timeouts.round_trip_ms:
        causes.append(f"a sync takes up to {timeouts.sync_ms}ms")
    if 3 * timeouts.round_trip_ms >= syncs_ms:
        causes.append(f"a round trip takes {timeouts.round_trip_ms}ms")
    return ", and ".join(causes)


def _load(facts: Facts) -> Iterator[Finding]:
    leader = facts.leader
    if leader and facts.quorum.verdict == "ok" and leader.write_wait_ms > MAX_WRITE_WAIT_MS:
        text = (
            f"{leader.name} holds {plural(leader.waiting, 'request')},"
            f" and its oldest write has waited {leader.write_wait_ms // 1000} s"
        )
        yield Finding("overloaded", [*facts.statuses], text, "cluster")


def _progress(facts: Facts) -> Iterator[Finding]:
    leader = facts.leader
    for status in facts.answers:
        name = status.name
        if elapsed_ms := stuck_ms(status, leader):
            text = f"{name} is {stuck_text(elapsed_ms)}"
            if leader is not None and leader.preparation is not None:  # a restart would not help
                code = "node-starting" if elapsed_ms < PREPARATION_MS else "node-behind"
                text += f"; {leader.name} is {leader.preparation.what}"
                advice = suggest("logs tail", leader.name) + " shows how far that is"
                yield Finding(code, [name], text, advice=advice)
            else:
                yield Finding("node-stuck", [name], text)
        elif behind := backlog_text(status):
            is_new = (
                facts.kind_of(name) in {"joining", "learner"} and status.uptime_ms < CATCH_UP_MS
            )
            is_replaying = status.applied < (status.restored_index or 0)
            is_starting = is_new or is_replaying or lacks_restored_state(status)
            code = "node-starting" if is_starting else "node-behind"
            yield Finding(code, [name], f"{name} has {behind}")


def is_outdated(status: NodeStatus, leader: NodeStatus | None) -> bool:
    """Return whether a node takes itself for a voter, but another member has its name by now."""
    named = {p.member_id for p in leader.peers if p.name == status.name} if leader else set()
    return any(named) and status.member_id not in named and status.name in status.voters


def _members(facts: Facts) -> Iterator[Finding]:
    newest, leader = facts.newest, facts.leader
    if newest is not None and newest.joining:
        text = f"{join_and(newest.joining)} will vote after catching up"
        yield Finding("members-changing", newest.joining, text)
    elif (newest and newest.outgoing) or (leader and not leader.config_committed):
        yield Finding("members-changing", [], "a change of the members is not committed yet")
    for status in facts.answers:
        name = status.name
        if name not in facts.members and not status.removed:
            yield Finding("not-a-member", [name], f"{name} is not a member yet")
        if is_outdated(status, leader):
            yield Finding("member-outdated", [name], f"{name} is {OUTDATED.format(name)}")
        if status.strangers:
            text = (
                f"{name} keeps refusing an unknown key from {', '.join(status.strangers)}; "
                "if its host was put back to an image, the cluster may have gone on without it"
            )
            yield Finding("unknown-key", [name], text)
    for name in sorted({name for status in facts.answers for name in status.returned}):
        text = f"{name} was removed, but its host keeps trying to connect"
        yield Finding("removed-host", [], f"{text}; it is refused, and does no harm")
    yield from (Finding("address-shared", [], text) for text in facts.shared_addresses)


def _faults(facts: Facts) -> Iterator[Finding]:
    faults: dict[tuple[str, str], set[str]] = {}
    for status in facts.answers:
        for fault in status.all_faults:
            faults.setdefault((fault.id, fault.kind), set()).update([status.name, *fault.peers])
    for name in facts.silent:
        for key in facts.rows[name].faults.items():
            faults.setdefault(key, set()).add(name)
    for (fault_id, kind), nodes in faults.items():
        text = f"the fault {fault_id} ({kind}) is in force"
        explains = _EFFECTS_OF_FAULTS.get(kind, f"{_DELAYS} link-broken")
        yield Finding("fault-injected", [*nodes], text, explains=explains)


CHECKS = (
    _quorum,
    _contact,
    _names,
    _links,
    _ports,
    _elections,
    _load,
    _progress,
    _members,
    _faults,
)
