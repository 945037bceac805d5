"""The stages, in teaching order. Each has scenes, and each scene gets a new cluster."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from zraft.lab.judge.director import Director
from zraft.lab.judge.scenes import chance, cuts, kills, late, requests, votes


class Scene(NamedTuple):
    """A script, and the size of its cluster."""

    play: Callable[[Director], None]
    size: int = 3


class Stage(NamedTuple):
    """The scenes about one part of Raft."""

    number: int
    name: str
    scenes: tuple[Scene, ...]


STAGES = (
    Stage(1, "election", (Scene(votes.election), Scene(votes.two_candidates))),
    Stage(2, "replication", (Scene(requests.replication),)),
    Stage(3, "follower-cut", (Scene(cuts.follower_cut),)),
    Stage(4, "leader-cut", (Scene(cuts.leader_cut), Scene(cuts.read_first))),
    Stage(5, "minority", (Scene(cuts.minority, 5), Scene(cuts.read_first, 5))),
    Stage(
        6,
        "late-messages",
        (
            Scene(late.duplicates, 5),
            Scene(late.late_appends),
            Scene(late.late_acknowledgements),
            Scene(late.late_commit),
            Scene(late.reversed_answers),
            Scene(votes.late_votes),
            Scene(votes.late_rival),
            Scene(votes.missed_election),
            Scene(late.second_term, 5),
            Scene(late.echoes),
        ),
    ),
    Stage(
        7,
        "figure-8",
        (Scene(cuts.figure_8), Scene(cuts.older_entry_wins), Scene(cuts.first_entries_differ)),
    ),
    Stage(
        8,
        "restarts",
        (
            Scene(kills.restarts),
            Scene(kills.vote_and_restart),
            Scene(kills.win_and_restart),
            Scene(partial(votes.missed_election, restarts=True)),
            Scene(kills.acknowledge_and_restart),
            Scene(kills.confirm_and_restart),
        ),
    ),
    Stage(9, "random", (Scene(chance.random_faults, 5),)),
    Stage(10, "single-node", (Scene(requests.single_node, 1),)),
)
