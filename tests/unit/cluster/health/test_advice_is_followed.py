"""Each problem names the test that causes it and follows its advice."""

from pathlib import Path

import pytest

from zraft.cluster.health.problems.codes import CODES

TESTS = Path(__file__).parents[3]

NOTHING_TO_FOLLOW = {"members-changing": "it ends by itself, and the advice is to wait"}
FOLLOWED_IN = {
    "hosts/test_incidents.py": {
        "no-quorum": "test_the_quorum_is_lost",
        "link-broken": "test_a_rule_between_followers_costs_the_spare",
        "node-unreachable": "test_one_port_is_blocked",
        "client-port-closed": "test_one_port_is_blocked",
        "no-client-port": "test_the_client_ports_are_blocked",
        "node-stuck": "test_a_member_never_catches_up",
        "host-silent": "test_a_followers_host_is_lost",
        "node-hung": "test_a_node_hangs",
        "node-crashing": "test_a_node_keeps_crashing",
        "supervisor-down": "test_a_supervisor_is_dead",
        "too-many-clients": "test_the_descriptors_are_exhausted",
        "disk-filling": "test_a_disk_is_97_percent_full",
        "disk-full": "test_a_disk_is_full",
        "disk-unwritable": "test_a_file_system_turns_read_only",
        "disk-stalled": "test_a_disk_stalls_that_has_only_the_nodes_files",
        "remote-ports-closed": "test_firewalls_close_the_client_ports_to_other_hosts",
        "handshakes-failing": "test_a_certificate_is_renewed_by_another_ca",
        "name-unresolved": "test_one_host_cannot_resolve_a_name",
        "disk-slow": "test_a_sync_takes_120_ms",
        "file-lost": "test_the_mark_is_deleted",
        "snapshot-failing": "test_snapshots_keep_failing",
        "clock-off": "test_a_clock_is_ten_minutes_off",
        "gateway-down": "test_a_gateway_is_dead",
        "gateway-hung": "test_a_gateway_hangs",
        "gateway-crashing": "test_a_gateway_keeps_crashing",
        "certificate-expiring": "test_a_certificate_is_outside_its_time_or_nearly",
        "certificate-expired": "test_a_certificate_is_outside_its_time_or_nearly",
        "tls-files": "test_a_certificate_is_outside_its_time_or_nearly",
        "store-filling": "test_the_store_is_89_percent_full",
        "store-full": "test_the_store_is_full",
        "deploy-held": "test_new_code_reaches_only_one_node",
        "builds-differ": "test_new_code_reaches_only_one_node",
        "versions-differ": "test_an_upgrade_is_half_finished",
        "settings-differ": "test_a_setting_differs",
    },
    "cluster/lifecycle/test_bugs.py": {
        "node-bug": "test_a_bug_in_the_io_costs_a_restart_and_stays_visible",
    },
    "cluster/lifecycle/test_problem_advice.py": {
        "cluster-stopped": "test_what_an_operator_chose_is_undone",
        "node-stopped": "test_what_an_operator_chose_is_undone",
        "fault-injected": "test_what_an_operator_chose_is_undone",
        "no-contact": "test_a_lossy_link_or_a_slow_disk_is_repaired",
        "timeouts-grown": "test_a_lossy_link_or_a_slow_disk_is_repaired",
        "writes-stalled": "test_stalled_writes_go_on_once_large_messages_pass",
        "many-elections": "test_the_logs_show_the_elections",
        "sockets-lost": "test_the_sockets_return_with_a_login_and_without_a_restart",
        "node-down": "test_a_node_that_comes_back_without_its_data_is_replaced",
        "learner-down": "test_a_frozen_learner_is_not_called_running",
        "no-spare": "test_a_frozen_learner_is_not_called_running",
        "not-a-member": "test_an_interrupted_addition_is_finished",
        "backup-old": "test_an_old_backup_is_followed_by_a_new_one",
        "class-waiting": "test_a_restart_brings_a_class_that_waits_into_force",
    },
    "cluster/state/test_advice_for_classes.py": {
        "node-starting": "test_a_slow_start_is_waited_for",
        "node-behind": "test_a_slow_follower_catches_up_on_a_faster_host",
        "overloaded": "test_an_overload_ends_when_the_commands_are_faster",
        "migration-failed": "test_a_failed_migration_is_corrected_and_deployed",
        "worker-missing": "test_a_deploy_brings_back_a_worker_that_found_edited_code",
        "sqlite-differs": "test_a_deploy_loads_the_same_sqlite_everywhere",
        "results-differ": "test_a_deploy_ends_the_warning_of_a_node_whose_replay_differed",
        "states-differ": "test_a_node_that_diverges_stays_critical_after_it_has_stopped",
        "voter-awaited": "test_two_nodes_that_disagree_wait_until_the_third_starts",
    },
    "cluster/state/test_divergence_advice.py": {
        "results-unchecked": "test_a_deploy_ends_the_doubt_after_a_replay_without_a_digest",
    },
    "cluster/state/test_fatal_entries.py": {
        "command-running": "test_each_way_to_stop_is_found_and_nothing_else_is_skipped",
        "migration-running": "test_an_endless_migration_is_named_abandoned_at_a_stop_and_skipped",
    },
    "runbook/test_image_deploys.py": {
        "migration-awaited": "test_without_prepare_calls_wait_until_the_migration_has_run",
    },
    "runbook/test_returning_hosts.py": {
        "member-outdated": "test_an_outdated_host_is_purged_and_joins_again",
        "removed-host": "test_the_host_of_a_removed_member_is_stopped",
        "unknown-key": "test_status_tells_a_machine_that_its_key_is_unknown",
    },
    "runbook/test_addresses.py": {
        "access-outdated": "test_an_outdated_access_file_is_named_and_renewed",
    },
    "deploy/test_guide.py": {
        "address-shared": "test_a_member_may_move_to_the_address_of_a_lost_one",
    },
    "deploy/test_memory.py": {
        "memory-low": "test_nodes_warn_while_keys_can_be_deleted_and_the_named_quota_is_safe",
        "quota-too-large": "test_nodes_warn_while_keys_can_be_deleted_and_the_named_quota_is_safe",
        "out-of-memory": "test_a_node_that_its_rlimit_ends_comes_back_as_advised",
    },
    "deploy/test_production.py": {
        "classes-missing": "test_status_and_doctor_warn_of_an_environment_without_the_class",
    },
    "etcd/test_process.py": {
        "etcd-insecure": "test_up_turns_it_on_and_off_while_the_nodes_run",
    },
}


def test_each_code_is_listed_once():
    followed = [code for tests in FOLLOWED_IN.values() for code in tests]
    assert sorted([*followed, *NOTHING_TO_FOLLOW]) == sorted(CODES)


@pytest.mark.parametrize("path", FOLLOWED_IN)
def test_the_named_tests_exist(path):
    source = (TESTS / path).read_text()
    assert [name for name in FOLLOWED_IN[path].values() if f"\ndef {name}(" not in source] == []
