"""Deprecated parts of the 0.1.0 client API, kept for compatibility."""

from __future__ import annotations

import warnings
from typing import NamedTuple

from zraft.client.values.results import CallResult


class AnswerOrigin(NamedTuple):
    """Where an answer came from; see `Answer`. `revision` is the store's, 0 if it is not known."""

    node: str
    via: str
    member_id: int
    cluster_id: str
    term: int
    index: int  # type: ignore[assignment]  # a field, not tuple.index
    revision: int
    staleness_ms: int | None = 0


Info = AnswerOrigin  # its name up to 0.5.0


def info_of(answer: CallResult, cluster: bytes, revision: int) -> AnswerOrigin:
    """Return the origin of an answer."""
    return AnswerOrigin(
        answer.node,
        answer.via,
        answer.member_id,
        cluster.hex(),
        answer.term,
        answer.index,
        revision,
        answer.staleness_ms,
    )


def warn(old: str, instead: str, stacklevel: int = 3) -> None:
    """Warn at the line that called our caller."""
    warnings.warn(f"{old} is deprecated; use {instead}", DeprecationWarning, stacklevel=stacklevel)


def old_timeout(timeout_s: float) -> float:
    """Return the value of the keyword `timeout_s`, with a warning."""
    warn("timeout_s", "timeout", stacklevel=4)
    return timeout_s
