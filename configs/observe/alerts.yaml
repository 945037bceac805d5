# Alerts for Prometheus: name this file under `rule_files` in prometheus.yml. The first one needs a
# scrape_interval and an evaluation_interval of 5 s or less.

groups:
  - name: zraft
    rules:
      - alert: ZraftNoLeader
        # Nodes that are down have only zraft_up.
        expr: max by (cluster) (zraft_server_has_leader or 0 * zraft_up) == 0
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: Cluster {{ $labels.cluster }} has no leader, so it takes no writes.
          description: "Too few voters run or reach each other. Try: zraft cluster status -C {{ $labels.cluster }}"

      # The other rules need zraft's own series, which end when no host answers a scrape.
      - alert: ZraftClusterUnreachable
        # Whatever the job is called, and also if service discovery has dropped the targets.
        # A cluster that you delete fires for a day: silence it.
        expr: count by (cluster) (last_over_time(zraft_up[1d])) unless count by (cluster) (zraft_up)
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: No host of cluster {{ $labels.cluster }} answers Prometheus.
          description: "All hosts are down or cut off, or the cluster was stopped. Try: zraft cluster status -C {{ $labels.cluster }}"

      - alert: ZraftTargetsDown
        # For hosts that never answered, or not within a day. It needs "zraft" in the job's name.
        expr: max by (job) (up{job=~".*zraft.*"}) == 0 unless on (job) last_over_time(zraft_up[1d])
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: No target of job {{ $labels.job }} answers Prometheus.
          description: "Check the hosts, the address of --http and the firewall."

      - alert: ZraftVoterDown
        # The leader's view: it also counts nodes whose whole host is gone.
        expr: max by (cluster, to) (zraft_network_voter_silence_seconds) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Voter {{ $labels.to }} of cluster {{ $labels.cluster }} has been silent for 5 minutes.
          description: "The cluster survives one failure less. Start the node, or replace it: zraft node replace {{ $labels.to }} -C {{ $labels.cluster }}"

      - alert: ZraftSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (cluster, node, le) (rate(zraft_disk_wal_fsync_duration_seconds_bucket[5m])))
            > on (cluster, node) max by (cluster, node) (zraft_server_heartbeat_interval_seconds)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The disk of {{ $labels.node }} in cluster {{ $labels.cluster }} is slower than a heartbeat.
          description: "One of 100 syncs takes {{ $value | humanizeDuration }}. A leader on this disk may lose its followers. Try: zraft doctor"

      - alert: ZraftStoreNearlyFull
        # Hosts before 0.5.0 report only the total.
        expr: |
          max by (cluster) (zraft_mvcc_db_total_size_in_use_in_bytes or zraft_mvcc_db_total_size_in_bytes)
            > 0.8 * max by (cluster) (zraft_server_quota_backend_bytes) > 0
        labels:
          severity: warning
        annotations:
          summary: The store of cluster {{ $labels.cluster }} is more than 80 % full.
          description: "When it is full, it refuses writes that add to it. Delete keys, revoke leases, or raise store.max_bytes."

      - alert: ZraftManyElections
        # Prometheus extrapolates: three changes may count as 3.1.
        expr: max by (cluster) (increase(zraft_server_leader_changes_seen_total[15m])) > 3.5
        labels:
          severity: warning
        annotations:
          summary: Cluster {{ $labels.cluster }} changed its leader more than 3 times in 15 minutes.
          description: "Look for slow disks, busy machines or a bad network: zraft logs tail -e 'election.*,leader.*' -C {{ $labels.cluster }}"
