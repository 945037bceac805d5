"""What every kind of fault shares: how it is shown, and whether the cluster allows it."""

import msgspec

from zraft.advice import suggest
from zraft.cluster.connect.supervisors.record import recorded_config
from zraft.errors import ControlError
from zraft.protocol.node import FaultSpec
from zraft.topology.paths import ClusterFile


class FaultView(FaultSpec, frozen=True, kw_only=True):
    """The current state of a fault.

    `missed`: running nodes that have not acknowledged the fault (or its end) yet. `silent`: nodes
    that may never receive it, because the supervisors of their hosts do not answer.
    """

    id: str
    age_ms: int
    left_ms: int | None
    hits: int
    missed: list[str] = msgspec.field(default_factory=list)
    silent: list[str] = msgspec.field(default_factory=list)
    replaced: list[str] = msgspec.field(default_factory=list)


def check_allowed(cluster: ClusterFile) -> None:
    """Raise ControlError if the cluster was started with `--no-faults`."""
    if recorded_config(cluster).testing.faults == "refused":
        raise ControlError(
            f'the nodes of "{cluster.name}" refuse faults',
            why='they were started with testing.faults = "refused" (--no-faults)',
            try_=suggest("cluster down") + ", then " + suggest("cluster up --faults"),
        )
