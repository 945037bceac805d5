"""The three tiers of tests, and which a run takes (`--tier`); see docs/internals/hacking.md."""

import zlib
from collections import defaultdict
from pathlib import Path

import pytest

TIERS = ("quick", "slow", "thorough")
ROOT = Path(__file__).parents[2]

VITAL = (
    "tests/apps/test_layouts.py::test_the_project_of_the_guide",
    "tests/apps/test_own_tests.py::test_zraft_run_",
    (
        "tests/apps/test_web_servers.py"
        "::test_a_worker_that_is_killed_in_a_transaction_fails_no_other_request[django]"
    ),
    "tests/degraded/test_matrix.py::test_the_cluster_serves_beside_a_member_that_is[dead]",
    "tests/cluster/storage/test_durability.py::test_no_acknowledged_write_is_lost[8]",
    "tests/cluster/storage/test_backups.py::test_a_cluster_is_restored_",
    "tests/cluster/backups/test_commands.py::test_a_lost_cluster_comes_back_",
    "tests/cluster/backups/test_torture.py::test_each_fetch_from_a_folder_",
    "tests/cluster/lifecycle/test_deploy.py::test_a_deploy_repairs_the_node_",
    "tests/cluster/sqlite/test_faults.py::test_the_death_of_a_leader_",
    "tests/cluster/sqlite/test_faults.py::test_a_paused_writer_",
    "tests/cluster/sqlite/test_faults.py::test_a_commit_whose_replies_are_all_lost_",
    "tests/hosts/test_sqlite.py::test_transfers_go_on_",
    "tests/etcd/test_same_as_etcd.py::test_answers_and_events_are_those_of_etcd[0]",
)
"""How the ids of the tests begin that CI always runs, whatever they cost."""

SAMPLE = (
    "tests/cluster/cli/test_cli_locks.py::test_command_has_the_lock_and_its_token_",
    "tests/cluster/client/test_client_members.py::test_idle_clients_follow_the_members",
    "tests/cluster/faults/test_node_faults.py::test_a_node_with_a_rotten_log_",
    "tests/cluster/network/test_tcp.py::test_a_tcp_cluster_serves_fails_over_",
    "tests/cluster/raft/test_isolated_leader.py::test_what_an_isolated_leader_takes_",
    "tests/cluster/recipes/test_queue_commands.py::test_any_value_is_shown_",
    "tests/cluster/state/test_databases.py::test_it_is_added_to_a_running_store_",
    "tests/cluster/tools/test_tutorial.py::test_the_everyday_calls_",
    "tests/cluster/versions/test_upgrade.py::test_a_rolling_upgrade_with_a_class_",
    "tests/cluster/versions/test_wheel.py::test_the_wheel_has_",
    "tests/deploy/test_containers.py::test_three_pods_are_a_cluster_",
    (
        "tests/explore/test_planted_bugs.py"
        "::test_the_bug_is_found_and_its_counterexample_replays[no-up-to-date-check]"
    ),
    "tests/hosts/test_birth_and_joins.py::test_three_commands_make_a_cluster_",
    "tests/page/test_page.py::test_the_picture_cannot_lie[20]",
    (
        "tests/property/test_applied_batches.py"
        "::test_runs_equal_single_entries_and_the_release[KV-1-1]"
    ),
    "tests/runbook/test_lost_hosts.py::test_one_survivor_of_three_",
    "tests/unit/storage/test_wal_damage.py::test_one_changed_byte_of_the_last_batch_",
)
"""The same for one cheap thorough test of most other areas."""


def mark_other_cases(items: list[pytest.Item]) -> None:
    """Of each test with the mark `ci_cases(n)`, make all cases but `n` thorough.

    A hash of their names chooses them, so that a new case changes at most one of the choices.
    """
    cases = defaultdict(list)
    for item in items:
        if (marker := item.get_closest_marker("ci_cases")) and marked_tier(item) != "thorough":
            cases[item.nodeid.partition("[")[0], *marker.args].append(item)
    for (_, count), of_one_test in cases.items():
        of_one_test.sort(key=lambda item: zlib.crc32(item.name.encode()))
        for item in of_one_test[count:]:
            item.add_marker("thorough")


def marked_tier(item: pytest.Item) -> str:
    """Return a test's highest mark; one without a mark is quick."""
    return next((tier for tier in TIERS[:0:-1] if item.get_closest_marker(tier)), TIERS[0])


def tier_of(item: pytest.Item) -> str:
    """Return the tier in which a test runs: that of its mark, unless it is vital or sampled."""
    return "slow" if item.nodeid.startswith(VITAL + SAMPLE) else marked_tier(item)


class Tiers:
    """A plugin that deselects what lies above a tier."""

    def __init__(self, tier: str) -> None:
        self._tiers = TIERS[: TIERS.index(tier) + 1]

    def takes(self, item: pytest.Item) -> bool:
        """Return whether a test belongs to this run."""
        return tier_of(item) in self._tiers

    def pytest_collection_modifyitems(
        self, config: pytest.Config, items: list[pytest.Item]
    ) -> None:
        config.hook.pytest_deselected(items=[item for item in items if not self.takes(item)])
        items[:] = filter(self.takes, items)
