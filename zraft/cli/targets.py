"""The nodes that a command acts on. Targets are resolved right before the command acts.

Every command reports which nodes it chose, because "leader" may mean another node a moment later.
"""

from collections.abc import Sequence
from typing import Annotated

from zraft.cli.options import CommandContext
from zraft.cli.parameters import argument, option
from zraft.cluster.connect.targets import ResolvedTargets as ResolvedTargets  # noqa: PLC0414
from zraft.cluster.connect.targets import select
lazy from zraft.cluster.control import Cluster

Targets = Annotated[
    list[str],
    argument(
        "TARGET...", "Nodes by name or role: n1,n3 · leader · followers · down · random:2 · all …"
    ),
]
ExpectTerm = Annotated[
    int | None, option("N", "Act only if this is the current term; otherwise exit 5.")
]
Seed = Annotated[int | None, option("N", "Choose the same random targets again.")]


def resolve_targets(
    run: CommandContext, targets: Sequence[str], expect_term: int | None, seed: int | None
) -> ResolvedTargets:
    """Ask all nodes and resolve the targets."""
    return select(Cluster.open(run.cluster, run.environ), targets, expect_term, seed)
