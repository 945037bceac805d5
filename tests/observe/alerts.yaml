# When the alerts of configs/observe/alerts.yaml fire, and when they must not: `promtool test rules`.

rule_files:
  - ../../configs/observe/alerts.yaml

evaluation_interval: 5s

tests:
  - name: all nodes lose their leader at 20 s, n1 by ending
    interval: 5s
    input_series:
      - series: zraft_up{cluster="c", node="n1"}
        values: 1x3 0x20
      - series: zraft_up{cluster="c", node="n2"}
        values: 1x23
      - series: zraft_server_has_leader{cluster="c", node="n1"}
        values: 1x3 stale
      - series: zraft_server_has_leader{cluster="c", node="n2"}
        values: 1x3 0x20
    alert_rule_test:
      - eval_time: 25s
        alertname: ZraftNoLeader
      - eval_time: 30s
        alertname: ZraftNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c}
            exp_annotations:
              summary: Cluster c has no leader, so it takes no writes.
              description: >-
                Too few voters run or reach each other. `zraft cluster status -C c` shows which.
                On each host whose node is down, run `zraft cluster up -C c`.

  - name: all nodes are down
    interval: 5s
    input_series:
      - series: zraft_up{cluster="c", node="n1"}
        values: 0x10
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10s
        exp_samples:
          - labels: ALERTS{alertname="ZraftNoLeader", alertstate="firing", cluster="c", severity="critical"}
            value: 1

  - name: one node knows no leader, the others do
    interval: 5s
    input_series:
      - series: zraft_server_has_leader{cluster="c", node="n1"}
        values: 0x20
      - series: zraft_server_has_leader{cluster="c", node="n2"}
        values: 1x20
    promql_expr_test:
      - expr: ALERTS
        eval_time: 60s

  - name: n3 is silent while the leader changes; n2 is not
    interval: 15s
    input_series:
      - series: zraft_network_voter_silence_seconds{cluster="c", node="n1", to="n3"}
        values: 2+15x10 stale
      - series: zraft_network_voter_silence_seconds{cluster="c", node="n2", to="n3"}
        values: _x10 3+15x20
      - series: zraft_network_voter_silence_seconds{cluster="c", node="n1", to="n2"}
        values: 0.04x10 stale
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m45s
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: ALERTS{alertname="ZraftVoterDown", alertstate="firing", cluster="c", severity="warning", to="n3"}
            value: 1

  - name: n3 is stuck from 10 s on; n2 only for a moment
    interval: 5s
    input_series:
      - series: zraft_server_is_stuck{cluster="c", node="n2"}
        values: 0 1x3 0x20
      - series: zraft_server_is_stuck{cluster="c", node="n3"}
        values: 0 0 1x20
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 35s
      - expr: ALERTS
        eval_time: 40s
        exp_samples:
          - labels: ALERTS{alertname="ZraftNodeStuck", alertstate="firing", cluster="c", node="n3", severity="warning"}
            value: 1

  - name: n3 has lost a file from 10 s on; n2 replaces its own
    interval: 5s
    input_series:
      - series: zraft_server_has_lost_file{cluster="c", node="n2"}
        values: 0 1x3 0x20
      - series: zraft_server_has_lost_file{cluster="c", node="n3"}
        values: 0 0 1x20
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 35s
      - expr: ALERTS
        eval_time: 40s
        exp_samples:
          - labels: ALERTS{alertname="ZraftNodeLostFile", alertstate="firing", cluster="c", node="n3", severity="warning"}
            value: 1

  - name: 2 of 100 syncs of n1 take longer than a heartbeat of 50 ms, 1 of 200 of n2
    interval: 15s
    input_series:
      - series: zraft_server_heartbeat_interval_seconds{cluster="c", node="n1"}
        values: 0.05x40
      - series: zraft_server_heartbeat_interval_seconds{cluster="c", node="n2"}
        values: 0.05x40
      - series: zraft_disk_wal_fsync_duration_seconds_bucket{cluster="c", node="n1", le="0.032"}
        values: 0+98x40
      - series: zraft_disk_wal_fsync_duration_seconds_bucket{cluster="c", node="n1", le="0.128"}
        values: 0+100x40
      - series: zraft_disk_wal_fsync_duration_seconds_bucket{cluster="c", node="n1", le="+Inf"}
        values: 0+100x40
      - series: zraft_disk_wal_fsync_duration_seconds_bucket{cluster="c", node="n2", le="0.032"}
        values: 0+199x40
      - series: zraft_disk_wal_fsync_duration_seconds_bucket{cluster="c", node="n2", le="0.128"}
        values: 0+200x40
      - series: zraft_disk_wal_fsync_duration_seconds_bucket{cluster="c", node="n2", le="+Inf"}
        values: 0+200x40
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: ALERTS{alertname="ZraftSlowDisk", alertstate="firing", cluster="c", node="n1", severity="warning"}
            value: 1

  - name: a store that is nearly full is reported, one without a limit is not
    interval: 15s
    input_series:
      - series: zraft_mvcc_db_total_size_in_use_in_bytes{cluster="c", node="n1"}
        values: 79 81x9
      - series: zraft_server_quota_backend_bytes{cluster="c", node="n1"}
        values: 100x10
      - series: zraft_mvcc_db_total_size_in_bytes{cluster="mostly history", node="n1"}
        values: 100x10
      - series: zraft_mvcc_db_total_size_in_use_in_bytes{cluster="mostly history", node="n1"}
        values: 10x10
      - series: zraft_server_quota_backend_bytes{cluster="mostly history", node="n1"}
        values: 100x10
      - series: zraft_mvcc_db_total_size_in_use_in_bytes{cluster="d", node="n1"}
        values: 0x10
      - series: zraft_server_quota_backend_bytes{cluster="d", node="n1"}
        values: 0x10
    promql_expr_test:
      - expr: ALERTS
        eval_time: 0s
        exp_samples: []
      - expr: ALERTS
        eval_time: 1m
        exp_samples:
          - labels: ALERTS{alertname="ZraftStoreNearlyFull", alertstate="firing", cluster="c", severity="warning"}
            value: 1

  - name: c outgrows its memory, the quota of d fits, and the classes of e take too much
    interval: 1m
    input_series:
      - series: zraft_mvcc_db_total_size_in_bytes{cluster="c", node="n1"}
        values: 79 81x9
      - series: zraft_server_quota_backend_bytes{cluster="c", node="n1"}
        values: 1000x10
      - series: zraft_memory_fitting_quota_bytes{cluster="c", node="n1"}
        values: 100x10
      - series: zraft_mvcc_db_total_size_in_bytes{cluster="d", node="n1"}
        values: 90x10
      - series: zraft_mvcc_db_total_size_in_use_in_bytes{cluster="d", node="n1"}
        values: 10x10
      - series: zraft_server_quota_backend_bytes{cluster="d", node="n1"}
        values: 100x10
      - series: zraft_memory_fitting_quota_bytes{cluster="d", node="n1"}
        values: 100x10
      - series: zraft_memory_used_bytes{cluster="e", node="n1"}
        values: 79 81x9
      - series: zraft_memory_room_bytes{cluster="e", node="n1"}
        values: 100x10
    promql_expr_test:
      - expr: ALERTS
        eval_time: 0s
        exp_samples: []
      - expr: ALERTS
        eval_time: 3m
        exp_samples:
          - labels: ALERTS{alertname="ZraftStoreOutgrowsMemory", alertstate="firing", cluster="c", severity="warning"}
            value: 1
          - labels: ALERTS{alertname="ZraftMemoryNearlyFull", alertstate="firing", cluster="e", node="n1", severity="warning"}
            value: 1

  - name: the backup of c is old, d has never had one, and one host of e has missed the last
    interval: 1m
    input_series:
      - series: zraft_backup_age_seconds{cluster="c", node="n1"}
        values: 93601+60x70
      - series: zraft_backup_age_seconds{cluster="d", node="n1"}
        values: Inf+0x70
      - series: zraft_backup_age_seconds{cluster="e", node="n1"}
        values: Inf+0x70
      - series: zraft_backup_age_seconds{cluster="e", node="n2"}
        values: 86400+60x70
    promql_expr_test:
      - expr: ALERTS
        eval_time: 65m
        exp_samples:
          - labels: ALERTS{alertname="ZraftBackupOld", alertstate="firing", cluster="c", severity="warning"}
            value: 1
          - labels: ALERTS{alertname="ZraftBackupOld", alertstate="firing", cluster="d", severity="warning"}
            value: 1

  - name: four leader changes are too many, three are not
    interval: 15s
    input_series:
      - series: zraft_server_unplanned_leader_changes_total{cluster="c", node="n1"}
        values: 1x9 2x9 3x9 4x9 5x9 5x100
      - series: zraft_server_unplanned_leader_changes_total{cluster="d", node="n1"}
        values: 1x9 2x9 3x9 4x9 4x100
    promql_expr_test:
      - expr: ALERTS
        eval_time: 14m
        exp_samples:
          - labels: ALERTS{alertname="ZraftManyElections", alertstate="firing", cluster="c", severity="warning"}
            value: 1

  - name: no host of cluster c answers from 20 s on, while those of d in the same job do
    interval: 5s
    input_series:
      - series: zraft_up{cluster="c", node="n1", job="raft"}
        values: 1x3 stale
      - series: zraft_up{cluster="d", node="n1", job="raft"}
        values: 1x3 stale
      - series: zraft_up{cluster="d", node="n2", job="raft"}
        values: 1x800
      - series: zraft_server_has_leader{cluster="d", node="n2", job="raft"}
        values: 1x800
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 45s
      - expr: ALERTS
        eval_time: 50s
        exp_samples: &unreachable
          - labels: ALERTS{alertname="ZraftClusterUnreachable", alertstate="firing", cluster="c", severity="critical"}
            value: 1
      - expr: ALERTS
        eval_time: 1h
        exp_samples: *unreachable

  - name: the targets of one job never answered; another job has one that does
    interval: 5s
    input_series:
      - series: up{job="zraft", instance="a"}
        values: 0x20
      - series: up{job="zraft-test", instance="a"}
        values: 0x20
      - series: up{job="zraft-test", instance="b"}
        values: 1x20
      - series: up{job="nginx", instance="a"}
        values: 0x20
    promql_expr_test:
      - expr: ALERTS
        eval_time: 1m
        exp_samples:
          - labels: ALERTS{alertname="ZraftTargetsDown", alertstate="firing", job="zraft", severity="critical"}
            value: 1

  - name: a critical problem fires after a minute, once for all hosts
    interval: 5s
    input_series:
      - series: zraft_problem{cluster="c", code="disk-full", severity="critical", subject="n3", instance="a"}
        values: 1x70
      - series: zraft_problem{cluster="c", code="disk-full", severity="critical", subject="n3", instance="b"}
        values: 1x70
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 55s
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples:
          - labels: ALERTS{alertname="ZraftProblemCritical", alertstate="firing", cluster="c", code="disk-full", severity="critical", subject="n3"}
            value: 1

  - name: a warning fires after five minutes despite a gap, unless it has ended, is a note, or has a rule of its own
    interval: 5s
    input_series:
      - series: zraft_problem{cluster="c", code="clock-off", severity="warning", subject="n3"}
        values: 1x20 stale _x3 1x50
      - series: zraft_problem{cluster="c", code="deploy-held", severity="warning", subject="cluster"}
        values: 1x52 stale
      - series: zraft_problem{cluster="c", code="node-stopped", severity="note", subject="n3"}
        values: 1x70
      - series: zraft_problem{cluster="c", code="node-hung", severity="warning", subject="n3"}
        values: 1x70
      - series: zraft_problem{cluster="c", code="no-quorum", severity="critical", subject="cluster"}
        values: 1x70
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m55s
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: ALERTS{alertname="ZraftProblemWarning", alertstate="firing", cluster="c", code="clock-off", severity="warning", subject="n3"}
            value: 1

  - name: one slow sync of a quiet node fires nothing, and three do
    interval: 5s
    input_series:
      - series: zraft_disk_wal_fsync_duration_seconds_bucket{cluster="c", node="n1", le="0.064"}
        values: 0x70
      - series: zraft_disk_wal_fsync_duration_seconds_bucket{cluster="c", node="n1", le="0.128"}
        values: 0x9 1x60
      - series: zraft_disk_wal_fsync_duration_seconds_bucket{cluster="c", node="n1", le="+Inf"}
        values: 0x9 1x60
      - series: zraft_disk_wal_slow_fsyncs_total{cluster="c", node="n1"}
        values: 0x9 1x60
      - series: zraft_server_heartbeat_interval_seconds{cluster="c", node="n1"}
        values: 0.05x70
      - series: zraft_disk_wal_fsync_duration_seconds_bucket{cluster="c", node="n2", le="0.064"}
        values: 0x70
      - series: zraft_disk_wal_fsync_duration_seconds_bucket{cluster="c", node="n2", le="0.128"}
        values: 0x9 3x60
      - series: zraft_disk_wal_fsync_duration_seconds_bucket{cluster="c", node="n2", le="+Inf"}
        values: 0x9 3x60
      - series: zraft_disk_wal_slow_fsyncs_total{cluster="c", node="n2"}
        values: 0x9 3x60
      - series: zraft_server_heartbeat_interval_seconds{cluster="c", node="n2"}
        values: 0.05x70
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples:
          - labels: ALERTS{alertname="ZraftSlowDisk", alertstate="firing", cluster="c", node="n2", severity="warning"}
            value: 1

  - name: an injected fault fires nothing, and hides no host that is lost
    interval: 5s
    input_series:
      - series: zraft_network_voter_silence_seconds{cluster="c", node="n1", to="n3"}
        values: 9x70
      - series: zraft_problem{cluster="c", code="fault-injected", severity="note", subject="n3"}
        values: 1x70
      - series: zraft_network_voter_silence_seconds{cluster="d", node="n1", to="n3"}
        values: 9x70
      - series: zraft_problem{cluster="d", code="fault-injected", severity="note", subject="n3"}
        values: 1x70
      - series: zraft_server_is_stuck{cluster="c", node="n3"}
        values: 1x70
      - series: zraft_server_unplanned_leader_changes_total{cluster="c", node="n1"}
        values: 0+1x70
      - series: zraft_problem{cluster="d", code="host-silent", severity="warning", subject="n3"}
        values: 1x70
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: ALERTS{alertname="ZraftVoterDown", alertstate="firing", cluster="d", severity="warning", to="n3"}
            value: 1

  - name: a host that is not scraped fires, unless the others know why
    interval: 5s
    input_series:
      - series: up{job="zraft-c", instance="b"}
        values: 0x70
      - series: zraft_up{job="zraft-c", cluster="c", node="n1"}
        values: 1x70
      - series: zraft_server_has_leader{job="zraft-c", cluster="c", node="n1"}
        values: 1x70
      - series: up{job="zraft-d", instance="b"}
        values: 0x70
      - series: zraft_up{job="zraft-d", cluster="d", node="n1"}
        values: 1x70
      - series: zraft_server_has_leader{job="zraft-d", cluster="d", node="n1"}
        values: 1x70
      - series: zraft_problem{cluster="d", code="host-silent", severity="warning", subject="n3", job="zraft-d"}
        values: 1x70
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m55s
      - expr: ALERTS{alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: ALERTS{alertname="ZraftHostNotScraped", alertstate="firing", instance="b", job="zraft-c", severity="warning"}
            value: 1
