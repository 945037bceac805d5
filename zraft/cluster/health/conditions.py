"""Conditions over the nodes' statuses, such as "has a leader" or "converged". Pure functions.

The leader's configuration defines the voters. During a joint configuration, a majority is needed in
both sets. A status without a configuration counts every node as a voter.
"""

import re
from collections.abc import Callable, Collection, Iterable, Sequence

import msgspec

from zraft.advice import suggest
from zraft.cluster.health.quorum import Electorate, answering, assess_quorum
from zraft.cluster.health.quorum import Statuses as Statuses  # noqa: PLC0414
from zraft.core.model import LEAP
from zraft.errors import ControlError
from zraft.inputs.units import rounded_size
from zraft.protocol.node import NodeStatus
from zraft.protocol.supervisor import NodeRow, ProcessState

ETCD = "etcd"
"""The one condition that is about this host's processes: see `closed_gateways`."""
MAX_BEHIND = 1000
"""How many committed entries a node that keeps up may have to apply, however long that takes."""
MAX_BEHIND_MS = 1000
"""How old its state may be if there are more."""


class Leadership(msgspec.Struct, frozen=True):
    """A leader that a majority of the voters follows, itself included if it is one."""

    leader: str
    term: int
    followers: list[str]


def leadership(statuses: Statuses) -> Leadership | None:
    """Return the leader that a majority of its voters agrees on, if there is one.

    `statuses` has a key for every node; None counts as a node that does not answer.
    """
    found: Leadership | None = None
    for name, status in statuses.items():
        if status is None or status.role != "leader":
            continue
        followers = [
            other
            for other, seen in statuses.items()
            if seen is not None
            and other != name
            and (seen.leader, seen.term) == (name, status.term)
        ]
        agreed = Electorate.of(status, statuses).is_quorum([name, *followers])
        if agreed and (found is None or status.term > found.term):
            found = Leadership(name, status.term, followers)
    return found


def leader_status(statuses: Statuses) -> NodeStatus | None:
    """Return the status of the leader that a majority of its voters follows, or None."""
    found = leadership(statuses)
    return statuses[found.leader] if found is not None else None


def members(leader: NodeStatus, statuses: Statuses) -> set[str]:
    """Return the names of all nodes that receive the log."""
    if not leader.voters:
        return set(statuses)
    return {*leader.voters, *leader.outgoing, *leader.learners}


def has_stable_members(leader: NodeStatus) -> bool:
    """Return whether no membership change is in progress."""
    return leader.config_committed and not leader.outgoing


def catch_up_index(leader: NodeStatus) -> int:
    """Return the index that a node must apply to have caught up with this leader.

    After a restart, a leader's commit index is too low until it commits an entry of its own term.
    That commits the log with which it started.
    """
    return max(leader.commit, min(leader.restored_index or 0, leader.last_index))


def settled_index(status: NodeStatus) -> int:
    """Return the last entry that a node has applied, and whose results it has found to stand."""
    return status.applied if status.settled_index is None else status.settled_index


def backlog(status: NodeStatus) -> int:
    """Return how many entries a node has yet to apply, or 0 if it keeps up.

    Under heavy load, a healthy follower is thousands of entries behind, but only for milliseconds.
    """
    goal = _known_commit(status)
    if lacks_restored_state(status):  # that counts as one entry, and the skipped indices as none
        return goal % LEAP + 1
    behind = goal - status.applied
    is_replaying = status.applied < (status.restored_index or 0)
    is_recent = status.staleness_ms is not None and status.staleness_ms <= MAX_BEHIND_MS
    return behind if behind > MAX_BEHIND and (is_replaying or not is_recent) else 0


def lacks_restored_state(status: NodeStatus) -> bool:
    """Return whether a node of a restored cluster has yet to load its first snapshot."""
    return status.applied // LEAP < _known_commit(status) // LEAP


def _known_commit(status: NodeStatus) -> int:
    return max(catch_up_index(status), status.told_commit)


def backlog_text(status: NodeStatus) -> str:
    """Say what a node has yet to do; empty if it keeps up."""
    if lacks_restored_state(status):
        return "a snapshot to load"
    return f"{behind} entries to apply" if (behind := backlog(status)) else ""


def preparation_text(statuses: Statuses) -> str:
    """Say what the nodes do before a snapshot can be sent; empty if none is being prepared."""
    return "; ".join(
        f"{name} is {status.preparation.what}{written_text(status)}"
        for name, status in answering(statuses).items()
        if status.preparation is not None
    )


def written_text(status: NodeStatus) -> str:
    """Say how far a node is with its snapshot, as the end of a phrase; empty if it writes none."""
    size_bytes = status.counters.get("snapshot.writing_bytes")
    return f", {rounded_size(size_bytes)} so far" if size_bytes else ""


def may_recover(row: NodeRow, within_ms: int) -> bool:
    """Return whether an unresponsive node may recover within `within_ms` without intervention."""
    if row.until_ms is not None:  # a timed kill, stop or pause is undone
        return row.until_ms < within_ms
    coming: set[ProcessState] = {"starting", "running", "stopping", "backoff", "unknown"}
    return row.desired == "up" and row.state in coming


def last_contacts(name: str, statuses: Statuses) -> list[tuple[int, str, bool]]:
    """Return how long ago which peer has heard a node, and whether that is only a lower bound."""
    return [
        # Until a node answers a new leader, that leader counts from its election.
        (peer.contact_ms, other, peer.match_index == 0)
        for other, status in answering(statuses).items()
        for peer in status.peers
        if peer.name == name and peer.contact_ms is not None
    ]


def last_heard(name: str, statuses: Statuses) -> str:
    """Describe the most recent contact of any peer with a node; empty if none reports one."""
    if not (heard := last_contacts(name, statuses)):
        return ""
    ago_ms, other, is_bound = min(heard)
    at_least = "at least " if is_bound else ""
    return f"{other} last heard {name} {at_least}{ago_ms / 1000:.1f} s ago"


# ------------------------------------------------------------------------------------ conditions


_Condition = Callable[[Statuses, str], str]


def check_conditions(conditions: Sequence[str], nodes: int) -> None:
    """Raise ControlError (exit 2) for a condition that is unknown or can never hold."""
    for condition in conditions:
        match = _UP.fullmatch(condition)
        if match is not None and int(match[1]) > nodes:
            raise ControlError(f"{condition} can never hold: there are {nodes} nodes")
        if condition != ETCD and not any(
            pattern.fullmatch(condition) for pattern, _ in _CONDITIONS
        ):
            raise ControlError(
                f'"{condition}" is not a condition',
                why=f"the conditions are {WORDS}",
                try_=suggest("cluster wait --for leader --for up=3"),
            )


def unmet(condition: str, statuses: Statuses) -> str:
    """Return why a condition does not hold, empty when it does."""
    for pattern, evaluate in _CONDITIONS:
        if match := pattern.fullmatch(condition):
            return evaluate(statuses, match[1] if match.re.groups else "")
    raise AssertionError(condition)  # `check_conditions` refused it


def closed_gateways(rows: Iterable[NodeRow]) -> str:
    """Return why these nodes' etcd ports are not all open; stopped and paused ones do not count."""
    states = {row.name: row.etcd.state for row in rows if row.etcd and row.desired == "up"}
    if not states:
        return "no node of this host serves the etcd API"
    closed = [name for name, state in states.items() if state != "running"]
    return f"the etcd port of {', '.join(closed)} is not open" if closed else ""


def _up(statuses: Statuses, wanted: str) -> str:
    count = len(answering(statuses))
    return f"{count} of {len(statuses)} nodes answer" if count < int(wanted) else ""


def _leader(statuses: Statuses, _wanted: str) -> str:
    if leadership(statuses) is not None:
        return ""
    answers = answering(statuses)
    if not answers:
        return "no node answers"
    views = ", ".join(
        f"{name}: {status.leader or 'no leader'} in term {status.term}"
        for name, status in answers.items()
    )
    tally = Electorate.newest(statuses).tally(answers)
    return f"no leader that {tally.need} of {len(tally.voters)} follow ({views})"


def _no_leader(statuses: Statuses, _wanted: str) -> str:
    found = leadership(statuses)
    return f"{found.leader} leads term {found.term}" if found is not None else ""


def _given_leader(condition: Callable[[NodeStatus, Statuses, str], str]) -> _Condition:
    """Return a condition that also needs a leader."""

    def why_unmet(statuses: Statuses, wanted: str) -> str:
        leader = leader_status(statuses)
        return _leader(statuses, "") if leader is None else condition(leader, statuses, wanted)

    return why_unmet


def _another_leader(leader: NodeStatus, _statuses: Statuses, wanted: str) -> str:
    return f"{wanted} leads term {leader.term}" if leader.name == wanted else ""


def _quorum(statuses: Statuses, _wanted: str) -> str:
    return assess_quorum(statuses, leader_status(statuses)).why


def lost_quorum(statuses: Statuses, up: Collection[str]) -> str:
    """Return why the nodes in `up` are not a quorum; empty if they are."""
    tally = Electorate.newest(statuses).tally(up)
    return f"{tally.have} of {len(tally.voters)} voters answer" if tally.margin < 0 else ""


def _term(statuses: Statuses, wanted: str) -> str:
    term = max((status.term for status in answering(statuses).values()), default=0)
    return f"the term is {term}" if term < int(wanted) else ""


def _index(leader: NodeStatus, _statuses: Statuses, wanted: str) -> str:
    return f"the commit index is {leader.commit}" if leader.commit < int(wanted) else ""


def _converged(leader: NodeStatus, statuses: Statuses, _wanted: str) -> str:
    counted = members(leader, statuses)
    for name, status in answering(statuses).items():
        if name not in counted:
            continue
        if (status.leader, status.term) != (leader.name, leader.term):
            return f"{name} follows {status.leader or 'no leader'} in term {status.term}"
        indices = (status.commit, status.applied, status.last_index)
        if indices != (leader.last_index,) * 3:
            return (
                f"{name} has commit {status.commit}, applied {status.applied}, last "
                f"{status.last_index}; the leader's last is {leader.last_index}"
            )
    return ""


def _voters(leader: NodeStatus, _statuses: Statuses, wanted: str) -> str:
    if not has_stable_members(leader):
        return "a change of membership is under way"
    if len(leader.voters) != int(wanted):
        return f"the voters are {', '.join(leader.voters)}"
    return ""


def _learner_caught_up(leader: NodeStatus, statuses: Statuses, wanted: str) -> str:
    if wanted not in members(leader, statuses):
        return f"{wanted} is not a member"
    peer = next((peer for peer in leader.peers if peer.name == wanted), None)
    if peer is None:  # it leads
        return ""
    match = peer.match_index or 0
    return f"{wanted} has {match} of {leader.commit} entries" if match < leader.commit else ""


def _faults(statuses: Statuses, wanted: str) -> str:
    found = {
        fault.id if fault.rule is not None else f"{name}-{fault.id}"
        for name, status in answering(statuses).items()
        for fault in status.all_faults
    }
    if len(found) == int(wanted):
        return ""
    return f"{len(found)} faults are in force" + (f" ({', '.join(sorted(found))})" if found else "")


def may_hold_data(statuses: Statuses) -> bool:
    """Return False only if a leader shows that nothing was ever written to the built-in store."""
    leader = leader_status(statuses)
    return leader is None or leader.applied < leader.last_index or leader.revision != 1


_UP = re.compile(r"up=(\d{1,3})")
_CONDITIONS: tuple[tuple[re.Pattern[str], _Condition], ...] = (
    (_UP, _up),
    (re.compile("leader"), _leader),
    (re.compile("no-leader"), _no_leader),
    (re.compile(r"leader!=(\S+)"), _given_leader(_another_leader)),
    (re.compile("quorum"), _quorum),
    (re.compile(r"term>=(\d{1,18})"), _term),
    (re.compile(r"index>=(\d{1,18})"), _given_leader(_index)),
    (re.compile("converged"), _given_leader(_converged)),
    (re.compile(r"voters=(\d{1,3})"), _given_leader(_voters)),
    (re.compile(r"learner-caught-up=(\S+)"), _given_leader(_learner_caught_up)),
    (re.compile(r"faults=(\d{1,5})"), _faults),
)
WORDS = (
    "leader, no-leader, leader!=NAME, quorum, converged, up=N, voters=N, term>=N, index>=N, "
    "learner-caught-up=NAME, faults=N, etcd"
)
