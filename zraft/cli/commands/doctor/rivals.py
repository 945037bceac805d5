"""The words for survivors whose logs contradict each other, for the diagnosis and the recovery."""

from __future__ import annotations

from typing import TYPE_CHECKING

from zraft.cli.output import join_and

if TYPE_CHECKING:
    from zraft.storage.survivors import SurvivorComparison


def rivals_text(finding: SurvivorComparison) -> str:
    """Return which survivors hold which history, and whether a log has entries of both."""
    rivals = [one.member.name for one in finding.rivals]
    others = [one.member.name for one in finding.survivors if one not in finding.rivals]
    text = f"the committed entries of {join_and(rivals)} differ from those of {join_and(others)}"
    if not finding.rejoined_index:
        return text
    return (
        f"{text}. From index {finding.rejoined_index} on, one side has appended entries of the"
        " other, so its state may mix both"
    )
