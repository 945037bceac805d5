"""Every question about a majority, answered from the nodes' statuses. Pure functions.

Never count nodes: a learner has no vote, and a joint configuration needs two majorities. Ask
`Electorate` whether some nodes are enough, and `assess_quorum` whether they can communicate.

A node that answers an operator may still be cut off from other nodes. So there are three verdicts,
and the first two require evidence:

    ok            a leader and a majority of the voters have been in contact recently, and none of
                  them is stuck
    lost          no voter has a link in both directions to enough others that answer
    unconfirmed   neither: an election is under way, messages get lost or arrive too late, or
                  voters are stuck

Links are not transitive, because Raft does not forward messages. But one voter that reaches a
majority is enough, even if those nodes cannot reach each other: it can lead them.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Literal, NamedTuple

from zraft.cluster.health.stuck import stuck_ms, stuck_peers
from zraft.protocol.node import CUTS, NodeStatus
from zraft.storage.state_directories import STATE_DIRECTORY

Statuses = Mapping[str, NodeStatus | None]
Verdict = Literal["ok", "lost", "unconfirmed"]

SEARCH_LIMIT = 2_500
"""How many possible leaders `_tolerance` examines. That decides every case of up to nine voters."""


class Tally(NamedTuple):
    """How many of one set of voters are present, and how many must be."""

    have: int
    need: int
    voters: Sequence[str]

    @property
    def margin(self) -> int:
        """How many more are present than needed; negative if too few are."""
        return self.have - self.need


class Electorate(NamedTuple):
    """The members whose votes count."""

    voters: Sequence[str]
    outgoing: Sequence[str] = ()  # the old voters, in a joint configuration

    @classmethod
    def of(cls, status: NodeStatus | None, nodes: Collection[str] = ()) -> Electorate:
        """Return the one that a node reports. If it reports none, all `nodes` count as voters."""
        if status is None or not status.voters:
            return cls([*nodes])
        return cls(status.voters, status.outgoing)

    @classmethod
    def newest(cls, statuses: Statuses) -> Electorate:
        """Return the one in the most up-to-date log, for when there may be no leader to ask."""
        answers = filter(None, statuses.values())
        newest = max(answers, key=lambda one: (one.last_term, one.config_index), default=None)
        return cls.of(newest, statuses)

    @property
    def sets(self) -> list[Sequence[str]]:
        """The sets of voters that each need a majority."""
        return [self.voters, self.outgoing] if self.outgoing else [self.voters]

    def voting(self, nodes: Collection[str]) -> list[str]:
        """Return those of the nodes that have a vote."""
        return [name for name in nodes if name in self.voters or name in self.outgoing]

    def tally(self, nodes: Collection[str]) -> Tally:
        """Count the voters among the nodes; in a joint configuration, those of the weaker set."""
        present = frozenset(nodes)
        tallies = [Tally(len(present.intersection(one)), majority(one), one) for one in self.sets]
        return min(tallies, key=lambda tally: tally.margin)

    def margin(self, nodes: Collection[str]) -> int:
        """Return how many voters the nodes can lose and stay a quorum; negative if too few."""
        return self.tally(nodes).margin

    def is_quorum(self, nodes: Collection[str]) -> bool:
        """Return whether the nodes are enough to elect a leader and to commit."""
        return self.margin(nodes) >= 0


class Quorum(NamedTuple):
    """A quorum verdict and its counts; in a joint configuration, those of the weaker set."""

    verdict: Verdict
    group: list[str]  # the voters that are in contact with the leader, or at best could be with one
    answering: list[str]  # the voters that answer the operator
    need: int
    voters: int
    stuck: Sequence[str] = ()  # the voters among `answering` that take no entries
    spare: int = 0  # how many more voters may fail before writes stop, whichever they are

    @property
    def apart(self) -> list[str]:
        """The voters that answer the operator and are not stuck, but are outside the group."""
        return [name for name in self.answering if name not in (*self.group, *self.stuck)]

    @property
    def why(self) -> str:
        """Return why the verdict is not `ok`; empty if it is."""
        answer = f"{len(self.answering)} of {self.voters} voters answer"
        if self.verdict == "ok":
            return ""
        if len(self.answering) < self.need:
            return answer
        if self.verdict == "lost":
            return f"{answer}, but no {self.need} of them can talk to each other"
        if self.stuck:
            return f"{answer}, but no entries reach {', '.join(self.stuck)}"
        return f"{answer}, but no leader is in contact with {self.need} of them"


def answering(statuses: Statuses) -> dict[str, NodeStatus]:
    """Return the statuses of the nodes that have answered."""
    return {name: status for name, status in statuses.items() if status is not None}


def majority(voters: Collection[object]) -> int:
    """Return how many voters a decision needs."""
    return len(voters) // 2 + 1


def minority(voters: Collection[object]) -> int:
    """Return how many voters a decision can do without."""
    return len(voters) - majority(voters)


def count_text(have: int, voters: int, nodes: int) -> str:
    """Return `1 of 3 nodes`, or `1 of 3 voters` if some nodes do not count."""
    return f"{have} of {voters} {'nodes' if voters == nodes else 'voters'}"


def quorum_answers(statuses: Statuses) -> bool:
    """Return whether the nodes that answer are a quorum, whether or not they reach each other."""
    return Electorate.newest(statuses).is_quorum(answering(statuses))


def has_lost_state(status: NodeStatus) -> bool:
    """Return whether a node has lost its snapshot, or the files of a database."""
    path = Path(status.lost_file)
    return path.suffix == ".snap" or path.parent.parts[-2:] == (status.name, STATE_DIRECTORY)


def can_start_again(status: NodeStatus) -> bool:
    """Return whether a node has lost no file, or only one that its start can do without."""
    if not has_lost_state(status):
        return not status.lost_file
    is_checkpoint = status.counters.get("snapshot.lacks_files")  # None without a database
    if status.lost_file.endswith(".snap"):  # a database's files would be ahead of the replay
        return status.first_index == 1 and is_checkpoint is None
    # Only a checkpoint needs those files.
    return not (is_checkpoint and status.snapshot_index)


def assess_quorum(statuses: Statuses, leader: NodeStatus | None) -> Quorum:
    """Return the verdict. `leader` is the one that a majority names, which may be out of date."""
    answers = answering(statuses)
    electorate = Electorate.of(leader, statuses) if leader else Electorate.newest(statuses)
    broken = {frozenset(link) for status in answers.values() for link in _broken_links(status)}

    def linked(hub: str) -> set[str]:
        return {name for name in answers if name == hub or {hub, name} not in broken}

    verdict: Verdict = "ok"
    spare = 0
    stuck = {name for name, status in answers.items() if stuck_ms(status, leader)}
    group = set() if leader is None else _followers(leader, answers) & linked(leader.name) - stuck
    if electorate.is_quorum(group):
        # After a power cut, only these would be left.
        sound = [name for name in electorate.voting(group) if can_start_again(answers[name])]
        spare = max(0, _tolerance(electorate, {hub: linked(hub) for hub in sound}))
    else:
        group = max(map(linked, electorate.voting(answers)), key=electorate.margin, default=set())
        verdict = "unconfirmed" if electorate.is_quorum(group) else "lost"
    tally = electorate.tally(group)
    return Quorum(
        verdict,
        group=[name for name in tally.voters if name in group],
        answering=[name for name in tally.voters if name in answers],
        need=tally.need,
        voters=len(tally.voters),
        stuck=[name for name in tally.voters if name in stuck],
        spare=spare,
    )


def _tolerance(electorate: Electorate, reach: Mapping[str, set[str]]) -> int:
    """Return how many of these voters may fail, so that one of the rest still reaches a quorum.

    The leader may be among them, so the links between its followers count too. Trying every set
    of failures takes exponential time. This search needs one step unless many links are broken.
    At `SEARCH_LIMIT` it returns what it has proved, which may be too few but never too many.
    """

    @cache
    def margins(alive: frozenset[str]) -> dict[str, int]:
        return {hub: electorate.margin(alive & reach[hub]) for hub in alive}

    @cache
    def survives(alive: frozenset[str], failures: int) -> bool:
        if margins.cache_info().currsize * len(reach) > SEARCH_LIMIT:
            return False
        # Each of these can lead unless it fails itself, so the worst case takes them all.
        safe = {hub for hub, margin in margins(alive).items() if margin >= failures}
        if safe:
            return len(safe) > failures or survives(alive - safe, failures - len(safe))
        return failures > 0 and all(survives(alive - {one}, failures - 1) for one in sorted(alive))

    most = electorate.margin(reach)
    return next((count for count in range(most) if not survives(frozenset(reach), count + 1)), most)


def failure_tolerance(status: NodeStatus) -> int | None:
    """Return how many more voters may fail, in a leader's own view; None for other nodes."""
    if status.role != "leader":
        return None
    return max(0, _margin_without(status, _silent_peers(status) | stuck_peers(status)))


def failed_voters(leader: NodeStatus) -> list[str]:
    """Return the voters that are down, cut off or stuck, in a leader's own view."""
    gone = {peer.name for peer in leader.peers if not peer.connected}
    failed = gone | _silent_peers(leader) | stuck_peers(leader)
    return [name for name in leader.voters if name in failed]


def in_contact(leader: NodeStatus, statuses: Statuses) -> set[str]:
    """Return the leader, and the members that answer, reach it, and take its entries."""
    answers = answering(statuses)
    broken = {frozenset(link) for status in answers.values() for link in _broken_links(status)}
    following = (_followers(leader, answers) & answers.keys()) - stuck_peers(leader)
    return {name for name in following if {leader.name, name} not in broken}


def awaiting_snapshot(leader: NodeStatus) -> list[str]:
    """Return the followers that acknowledge no write until a snapshot has reached them."""
    return [peer.name for peer in leader.peers if peer.state == "snapshot"]


def missing_links(voters: Sequence[str], nodes: Collection[str], statuses: Statuses) -> str:
    """Return the broken links that keep each of these nodes from leading the voters, as a phrase.

    It is empty if one of them reaches a majority. A node that does not answer counts as linked.
    """
    present = {*voters} & {*nodes}
    answers = {name: status for name in present if (status := statuses.get(name))}
    links = {frozenset(link) for status in answers.values() for link in _broken_links(status)}
    broken = [link for link in links if link <= answers.keys()]
    for hub in present:
        if Electorate(voters).is_quorum([one for one in present if {hub, one} not in broken]):
            return ""
    return "; ".join(sorted(f"{' and '.join(sorted(link))} are not connected" for link in broken))


def is_in_contact(status: NodeStatus) -> bool:
    """Return whether a node reports contact with its leader or, as leader, with a majority."""
    if status.role != "leader":
        return status.leader is not None and not _is_overdue(status, status.last_contact_ms)
    return _margin_without(status, _silent_peers(status)) >= 0


def heard_by(name: str, statuses: Statuses) -> list[str]:
    """Return the nodes that are in contact with this one, as its leader or as its followers."""
    return [
        status.name
        for status in filter(None, statuses.values())
        for peer in status.peers
        if peer.name == name and peer.connected and status.leader in {name, status.name}
        if is_in_contact(status) and not _is_overdue(status, peer.contact_ms)
    ]


def _margin_without(leader: NodeStatus, failed: set[str]) -> int:
    electorate = Electorate.of(leader, [leader.name])
    return electorate.margin({*electorate.voters, *electorate.outgoing} - failed)


def _is_overdue(status: NodeStatus, silence_ms: int | None) -> bool:
    """Return whether a silence is longer than a node's longest election timeout."""
    return silence_ms is not None and 0 < status.election_max_ms < silence_ms


def _silent_peers(leader: NodeStatus) -> set[str]:
    return {peer.name for peer in leader.peers if _is_overdue(leader, peer.contact_ms)}


def _followers(leader: NodeStatus, answers: Mapping[str, NodeStatus]) -> set[str]:
    """Return the leader, and the followers that are in contact with it in both directions."""
    followers = {
        name
        for name, status in answers.items()
        if (status.leader, status.term) == (leader.name, leader.term)
        and not _is_overdue(status, status.last_contact_ms)
    }
    return {leader.name} | (followers - _silent_peers(leader))


def _broken_links(status: NodeStatus) -> Iterator[tuple[str, str]]:
    """Yield the links that a node reports as down in at least one direction.

    A real cut shows as a missing connection: a node drops one whose frames are not acknowledged.
    """
    yield from ((status.name, peer.name) for peer in status.peers if not peer.connected)
    for fault in status.faults:
        rule = fault.rule
        if rule is None:  # an `Isolate` set directly on this node
            peers = fault.peers or [peer.name for peer in status.peers]
            yield from ((status.name, peer) for peer in peers)
        elif rule.kind in CUTS or (rule.kind == "drop" and rule.rate >= 1 and not rule.messages):
            yield from rule.links
