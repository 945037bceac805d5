"""Says which nodes have let their election timeouts grow, and why."""

from __future__ import annotations

from collections.abc import Iterable

from zraft.protocol.node import GrownTimeouts, NodeStatus


def timeout_warnings(statuses: Iterable[NodeStatus]) -> list[str]:
    """Return one sentence about the nodes whose timeouts have grown, or none."""
    grown = {status.name: status.grown_timeouts for status in statuses if status.grown_timeouts}
    if not grown:
        return []
    longest = max(grown.values(), key=lambda timeouts: timeouts.max_ms)
    warning = (
        f"the election timeouts of {', '.join(grown)} have grown to "
        f"{longest.min_ms}–{longest.max_ms}ms, because no majority is fast: {_cause(longest)}"
    )
    return [warning]


def _cause(timeouts: GrownTimeouts) -> str:
    """Name each cause that makes up a quarter or more of the time for a vote."""
    syncs_ms = 2 * timeouts.sync_ms
    causes = []
    if 3 * syncs_ms >= timeouts.round_trip_ms:
        causes.append(f"a sync takes up to {timeouts.sync_ms}ms")
    if 3 * timeouts.round_trip_ms >= syncs_ms:
        causes.append(f"a round trip takes {timeouts.round_trip_ms}ms")
    return ", and ".join(causes)
