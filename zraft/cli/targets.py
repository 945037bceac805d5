"""The nodes that a command acts on. Targets are resolved right before the command acts.

Every command reports which nodes it chose, because "leader" may mean another node a moment later.
"""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from zraft.cli.options import CommandContext
from zraft.cluster.connect.targets import (
    NodeView,
    check_term,
    current_term,
    leader_of,
    resolve,
    views,
)
from zraft.protocol.node import NodeStatus

if TYPE_CHECKING:
    from zraft.cluster.control import Cluster

Targets = Annotated[
    list[str],
    typer.Argument(
        metavar="TARGET...",
        help="Nodes by name or role: n1,n3 · leader · followers · down · random:2 · all …",
    ),
]
ExpectTerm = Annotated[
    int | None,
    typer.Option(
        "--expect-term", metavar="N", help="Act only if this is the current term; otherwise exit 5."
    ),
]
Seed = Annotated[
    int | None, typer.Option("--seed", metavar="N", help="Choose the same random targets again.")
]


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


def resolve_targets(
    run: CommandContext, targets: Sequence[str], expect_term: int | None, seed: int | None
) -> ResolvedTargets:
    """Ask all nodes and resolve the targets."""
    from zraft.cluster.control import Cluster

    cluster = Cluster.open(run.cluster, run.environ)
    statuses = cluster.statuses()
    nodes = views(statuses, cluster.table())
    check_term(expect_term, nodes)
    names = resolve(targets, nodes, random.Random(seed))
    return ResolvedTargets(cluster, ",".join(targets), names, nodes, statuses)
