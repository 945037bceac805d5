"""The words for survivors whose logs contradict each other, for the diagnosis and the recovery."""

from __future__ import annotations

from typing import TYPE_CHECKING

from zraft.cli.output import join_and

if TYPE_CHECKING:
    from zraft.storage.survivors import SurvivorComparison


def rivals_text(finding: SurvivorComparison) -> str:
    """Return which survivors hold committed entries that the best log lacks."""
    names = [one.member.name for one in finding.rivals]
    holds = f"{join_and(names)} {'holds' if len(names) == 1 else 'hold'} committed entries"
    return f"{holds} that {finding.best.member.name} lacks, although its term is not lower"
