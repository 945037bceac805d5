"""Resolving targets, which select nodes by name or role, against the nodes' current statuses.

    n1 · n1,n3 · leader · follower · followers · candidate · up · down · all · random[:K]
    minority · majority · leader+K · !WORD (all but those)

A `majority` is a quorum, and a `minority` leaves one. Like the other words, both include learners.

"leader" may be another node a moment later, so callers always report the names, and `check_term`
makes an action conditional on the term.
"""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from zraft.advice import suggest
from zraft.cluster.health.quorum import Electorate, count_text, majority, minority
from zraft.errors import Conflict, ControlError, Unavailable, did_you_mean
from zraft.protocol.node import NodeStatus
from zraft.protocol.supervisor import NodeRow

if TYPE_CHECKING:
    from zraft.cluster.control import Cluster

WORDS = (
    "leader",
    "follower",
    "followers",
    "candidate",
    "up",
    "down",
    "all",
    "random",
    "minority",
    "majority",
)
GRAMMAR = "n1  n1,n3  leader  follower(s)  candidate  up  down  all  random:2  minority  leader+1"


class NodeView(NamedTuple):
    """A node's state for target resolution. `alive`: it has a process, even if paused."""

    name: str
    up: bool
    alive: bool
    role: str | None = None
    term: int = 0
    is_voter: bool = True
    is_outgoing: bool = False  # one of the old voters, in a joint configuration


class ResolvedTargets(NamedTuple):
    """The nodes that a target resolved to, and the state of the cluster at that moment."""

    cluster: Cluster
    target: str
    names: list[str]
    nodes: list[NodeView]
    statuses: Mapping[str, NodeStatus | None]

    @property
    def leader(self) -> str | None:
        """Return the leader before the action."""
        return leader_of(self.nodes)

    @property
    def term(self) -> int:
        """Return the term before the action."""
        return current_term(self.nodes)

    def described(self, name: str) -> str:
        """Return what is known about a node, for a sentence: `leader of term 4`."""
        status = self.statuses.get(name)
        return "" if status is None else f"{status.role} of term {status.term}"


def select(
    cluster: Cluster, targets: Sequence[str], expect_term: int | None = None, seed: int | None = 0
) -> ResolvedTargets:
    """Ask all nodes, and resolve the targets. Raises as `resolve` and `check_term`."""
    statuses = cluster.statuses()
    nodes = views(statuses, cluster.table())
    check_term(expect_term, nodes)
    names = resolve(targets, nodes, random.Random(seed))
    return ResolvedTargets(cluster, ",".join(targets), names, nodes, statuses)


def views(statuses: Mapping[str, NodeStatus | None], rows: Mapping[str, NodeRow]) -> list[NodeView]:
    """Return the state of every node, in cluster order."""
    voters, outgoing = Electorate.newest(statuses)
    result = []
    for name, status in statuses.items():
        row = rows.get(name)
        up = status is not None
        alive = up or (row is not None and row.pid is not None)
        role, term = (None, 0) if status is None else (status.role, status.term)
        result.append(NodeView(name, up, alive, role, term, name in voters, name in outgoing))
    return result


def electorate_of(nodes: Sequence[NodeView]) -> Electorate:
    """Return the nodes whose votes count."""
    return Electorate(
        [node.name for node in nodes if node.is_voter],
        [node.name for node in nodes if node.is_outgoing],
    )


def leader_of(nodes: Sequence[NodeView]) -> str | None:
    """Return the leader of the highest term. An isolated leader of an older term does not count."""
    leaders = [node for node in nodes if node.role == "leader"]
    return max(leaders, key=lambda node: node.term).name if leaders else None


def resolve(words: Sequence[str], nodes: Sequence[NodeView], rng: random.Random) -> list[str]:
    """Return the names that the words match, each once, in the order of the cluster.

    `up`, `down` and `followers` may match no node.

    Raises:
        ControlError: a word is neither a node nor a role (exit 2).
        Unavailable: there is no such node now, for example no leader (exit 6).
    """
    chosen: set[str] = set()
    for word in words:
        for part in filter(None, (piece.strip() for piece in word.split(","))):
            chosen |= _resolve_word(part, nodes, rng)
    if not any(word.strip(", ") for word in words):
        raise ControlError("no target given", why=f"a target is one of {GRAMMAR}")
    return [node.name for node in nodes if node.name in chosen]


def needs_roles(words: Sequence[str], names: Sequence[str]) -> bool:
    """Return whether resolving the targets needs the nodes' statuses, not just their names."""
    parts = [part.strip() for word in words for part in word.split(",")]
    return any(part and part not in names for part in parts)


def current_term(nodes: Sequence[NodeView]) -> int:
    """Return the highest term that any node reports; 0 if no node answers."""
    return max((node.term for node in nodes), default=0)


def check_term(expected: int | None, nodes: Sequence[NodeView]) -> None:
    """Refuse to act when the term is not the expected one: Conflict (exit 5)."""
    term = current_term(nodes)
    if expected is not None and term != expected:
        raise Conflict(
            f"the current term is {term}, not {expected}; nothing was done",
            why="there was another election since you looked",
            try_=(suggest("cluster status"), f"repeat the command with --expect-term {term}"),
        )


def _resolve_word(word: str, nodes: Sequence[NodeView], rng: random.Random) -> set[str]:
    names = {node.name for node in nodes}
    if word in names:
        return {word}
    if word.startswith("!"):
        return names - _resolve_word(word[1:], nodes, rng)
    head, plus, extra = word.partition("+")
    if head == "leader" and plus:
        leader = _need_leader(nodes)
        others = sorted(node.name for node in nodes if node.up and node.name != leader)
        return {leader, *_sample(others, _count(word, extra), rng, word)}
    head, colon, extra = word.partition(":")
    if head == "random":
        running = sorted(node.name for node in nodes if node.up)
        return set(_sample(running, _count(word, extra) if colon else 1, rng, word))
    match word:
        case "all" | "*":
            return names
        case "up":
            return {node.name for node in nodes if node.up}
        case "down":
            return {node.name for node in nodes if not node.alive}
        case "leader":
            return {_need_leader(nodes)}
        case "followers" | "follower":
            followers = _followers(nodes)
            return set(followers if word == "followers" else _sample(followers, 1, rng, word))
        case "candidate":
            found = {n.name for n in nodes if n.role in {"candidate", "pre-candidate"}}
            if not found:
                raise Unavailable(
                    "no node is a candidate right now", try_=suggest("cluster status")
                )
            return found
        case "minority":
            return _minority(electorate_of(nodes), names, rng)
        case "majority":
            return _majority(electorate_of(nodes), names, rng)
        case _:
            raise _unknown(word, nodes)


def _minority(electorate: Electorate, names: set[str], rng: random.Random) -> set[str]:
    """Choose fewer than half of the nodes, without which the rest are still a quorum."""
    count = minority(names)
    chosen: set[str] = set()
    for name in [*rng.sample(sorted(names), count), *sorted(names)]:  # then those to fill up with
        if len(chosen) < count and electorate.is_quorum(names - {*chosen, name}):
            chosen.add(name)
    if not chosen:
        size = "one node" if len(names) == 1 else "fewer than three voters"
        raise ControlError(f"a cluster of {size} has no minority")
    return chosen


def _majority(electorate: Electorate, names: set[str], rng: random.Random) -> set[str]:
    """Choose more than half of the nodes, and further voters until they are a quorum."""
    chosen = {*rng.sample(sorted(names), majority(names))}
    while (tally := electorate.tally(chosen)).margin < 0:
        chosen.update(_sample(sorted(names & {*tally.voters} - chosen), 1, rng, "majority"))
    return chosen


def _followers(nodes: Sequence[NodeView]) -> list[str]:
    leader = leader_of(nodes)
    return sorted(node.name for node in nodes if node.role is not None and node.name != leader)


def _need_leader(nodes: Sequence[NodeView]) -> str:
    leader = leader_of(nodes)
    if leader is None:
        tally = electorate_of(nodes).tally([node.name for node in nodes if node.up])
        count = count_text(tally.have, len(tally.voters), len(nodes))
        raise Unavailable(
            "there is no leader right now",
            why=f"{count} answer; a quorum needs {tally.need}",
            try_=(suggest("cluster wait --for leader"), suggest("cluster status")),
        )
    return leader


def _count(word: str, digits: str) -> int:
    if not digits.isdecimal() or len(digits) > 20 or int(digits) == 0:
        raise ControlError(f'"{word}" needs a number of nodes', try_="random:2   or   leader+1")
    return int(digits)


def _sample(names: Sequence[str], count: int, rng: random.Random, word: str) -> list[str]:
    if count > len(names):
        raise Unavailable(
            f'"{word}" needs {count} nodes, but {len(names)} can be chosen',
            why=f"only {', '.join(names)} match right now" if names else "no node is up",
            try_=suggest("cluster status"),
        )
    return rng.sample(list(names), count)


def _unknown(word: str, nodes: Sequence[NodeView]) -> ControlError:
    names = [node.name for node in nodes]
    meant = did_you_mean(word, [*names, *WORDS])
    return ControlError(
        f'no node "{word}" (the nodes are {" ".join(names)})',
        why=f"a target is one of {GRAMMAR}",
        try_=f"did you mean {meant}?" if meant else suggest("node list"),
    )
