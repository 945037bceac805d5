"""What a destination holds. Only names are read."""

from __future__ import annotations

import msgspec

from zraft.cluster.backup.continuous.chains import chains_in, time_after_now_ms
from zraft.cluster.backup.continuous.destinations import Destination


class ChainSummary(msgspec.Struct, frozen=True, kw_only=True):
    """One chain."""

    name: str
    cluster_id: str
    first_time: str
    last_time: str
    age_ms: int  # of its newest file; negative if the follower's clock was ahead of this one
    revision: int
    files: int
    whole: bool  # no file is missing before the newest


class ListResult(msgspec.Struct, frozen=True, kw_only=True):
    """All chains, the one that ends last at the end."""

    ok: bool  # a whole chain is fresh enough, if that was asked
    destination: str
    chains: list[ChainSummary]


def list_chains(destination: Destination, max_age_ms: int | None = None) -> ListResult:
    """List a destination. Raises StorageError."""
    found = chains_in(destination.paths())
    now_ms = time_after_now_ms()
    chains = [
        ChainSummary(
            name=chain.last.chain,
            cluster_id=chain.last.cluster_id,
            first_time=chain.files[0].time,
            last_time=chain.last.time,
            age_ms=now_ms - chain.last.time_ms,
            revision=chain.last.revision,
            files=len(chain.files),
            whole=chain.missing is None,
        )
        for chain in found
    ]
    # A time far in the future is not fresh: it would satisfy the check until it has come.
    ok = max_age_ms is None or any(one.whole and abs(one.age_ms) <= max_age_ms for one in chains)
    return ListResult(ok=ok, destination=destination.name, chains=chains)
