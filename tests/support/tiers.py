"""The three tiers of tests, and which a run takes (`--tier`); see docs/internals/testing.md."""

from __future__ import annotations

import subprocess
import zlib
from pathlib import Path

import pytest

TIERS = ("quick", "slow", "thorough")
PARTS = 16  # CI runs one such part of the thorough tests
ROOT = Path(__file__).parents[2]

VITAL = (
    "tests/degraded/test_matrix.py::test_the_cluster_serves_",
    "tests/cluster/storage/test_durability.py::test_no_acknowledged_write_is_lost[8]",
    "tests/cluster/storage/test_backups.py::test_a_cluster_is_restored_",
    "tests/cluster/lifecycle/test_deploy.py::test_a_deploy_repairs_the_node_",
    "tests/releases/test_class_results.py::test_commands_have_the_same_results_",
    "tests/releases/test_replicated_bytes.py::test_the_same_entries_give_the_same_results_",
    "tests/etcd/test_same_as_etcd.py::test_answers_and_events_are_those_of_etcd[0]",
)
"""How the ids of the tests begin that CI always runs, whatever they cost."""


def tier_of(item: pytest.Item) -> str:
    """Return a test's highest mark, unless it is vital; one without a mark is quick."""
    if item.nodeid.startswith(VITAL):
        return "slow"
    return next((tier for tier in TIERS[:0:-1] if item.get_closest_marker(tier)), TIERS[0])


def group_of(item: pytest.Item) -> str:
    """Return what a test is chosen by: its id, or its file if it shares a fixture with others.

    So those that share a cluster start it in one part only, and keep their order. A file whose
    tests would be too long for one part opts out with `IN_ANY_ORDER`.
    """
    if getattr(item.module, "IN_ANY_ORDER", False):
        return item.nodeid
    definitions = item._fixtureinfo.name2fixturedefs
    shares = any(found[-1].scope == "module" for found in definitions.values())
    return item.nodeid.partition("::")[0] if shares else item.nodeid


def part_of(text: str) -> int:
    """Return the part, from 1, that a test's id or a commit's hash stands for."""
    return zlib.crc32(text.encode()) % PARTS + 1


def part_of_commit() -> int:
    """Return the part that this commit runs, so that successive commits cover all of them."""
    words = ["git", "rev-parse", "HEAD"]
    return part_of(
        subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    )


class Tiers:
    """A plugin that deselects what lies above a tier, except for one part of the thorough tests."""

    def __init__(self, tier: str, part: int | None) -> None:
        self._tiers = TIERS[: TIERS.index(tier) + 1]
        self._part = part

    def takes(self, item: pytest.Item) -> bool:
        """Return whether a test belongs to this run."""
        tier = tier_of(item)
        return tier in self._tiers or (tier == TIERS[-1] and part_of(group_of(item)) == self._part)

    def pytest_collection_modifyitems(
        self, config: pytest.Config, items: list[pytest.Item]
    ) -> None:
        config.hook.pytest_deselected(items=[item for item in items if not self.takes(item)])
        items[:] = filter(self.takes, items)

    def pytest_terminal_summary(self, terminalreporter) -> None:
        if self._part is not None:
            terminalreporter.write_line(
                f"This run had part {self._part} of the {PARTS} parts of the thorough tests."
                f" To repeat it: scripts/test --ci --part {self._part}"
            )
