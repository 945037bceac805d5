# Alerts for Prometheus: name this file under `rule_files` in prometheus.yml. They work with a
# scrape_interval of up to 60 s, which adds to their delay. The commands in `backticks` run on any
# host that is up, unless the advice names one. Replace words in capitals.
#
# A line with "fault-injected" keeps a rule quiet about what only `zraft fault` has caused.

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
          description: >-
            Too few voters run or reach each other. `zraft cluster status -C {{ $labels.cluster }}` shows which.
            On each host whose node is down, run `zraft cluster up -C {{ $labels.cluster }}`.

      - alert: ZraftProblemCritical
        # This rule and the next cover every problem, except for the codes that have a rule of their own.
        expr: |
          max by (cluster, code, subject) (zraft_problem{
            severity="critical",
            code!~"no-quorum"
          })
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ $labels.cluster }} has the problem {{ $labels.code }} ({{ $labels.subject }})."
          description: >-
            `zraft cluster status -C {{ $labels.cluster }}` names the cause, and what to try.
            `zraft explain {{ $labels.code }}` describes the problem.

      - alert: ZraftProblemWarning
        # A restart, a join or a deploy is over sooner. The range bridges the gaps of a problem that flaps.
        # It is not enough alone: between two scrapes it may be empty.
        expr: |
          max by (cluster, code, subject) (zraft_problem{
            severity="warning",
            code!~"many-elections|node-stuck|host-silent|node-down|node-hung|disk-slow|file-lost|backup-old|memory-low|store-filling"
          } or max_over_time(zraft_problem{
            severity="warning",
            code!~"many-elections|node-stuck|host-silent|node-down|node-hung|disk-slow|file-lost|backup-old|memory-low|store-filling"
          }[30s]))
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ $labels.cluster }} has the problem {{ $labels.code }} ({{ $labels.subject }})."
          description: >-
            `zraft cluster status -C {{ $labels.cluster }}` names the cause, and what to try.
            `zraft explain {{ $labels.code }}` describes the problem.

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
          description: >-
            All hosts are down or cut off, or the cluster was stopped.
            Run `zraft cluster up -C {{ $labels.cluster }}` on all hosts at once: it waits for a majority.

      - alert: ZraftTargetsDown
        # For hosts that never answered, or not within a day. It needs "zraft" in the job's name.
        expr: max by (job) (up{job=~".*zraft.*"}) == 0 unless on (job) last_over_time(zraft_up[1d])
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: No target of job {{ $labels.job }} answers Prometheus.
          description: "Check the address of --http and the firewall. On each host, `zraft doctor` shows whether its nodes run."

      - alert: ZraftHostNotScraped
        # The rules below are blind to such a host. If it is down, the other hosts report that.
        expr: |
          up{job=~".*zraft.*"} == 0 and on (job) zraft_up
            unless on (job) zraft_problem{code=~"host-silent|supervisor-down|node-(down|stopped|crashing)|learner-down|disk-(full|unwritable|stalled)|out-of-memory"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus, although its nodes run."
          description: "Check its address of --http and the firewall. `zraft logs tail -e 'helper.*'` shows whether its web server has failed."

      - alert: ZraftVoterDown
        # The leader's view: it also counts nodes whose whole host is gone.
        expr: |
          max by (cluster, to) (zraft_network_voter_silence_seconds) > 1
            unless on (cluster) (zraft_problem{code="fault-injected"} unless on (cluster) zraft_problem{code=~"host-silent|supervisor-down|node-(down|hung|stopped)"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Voter {{ $labels.to }} of cluster {{ $labels.cluster }} has been silent for 5 minutes.
          description: >-
            The cluster survives one failure less.
            If the node's host is up, run `zraft node restart {{ $labels.to }} -C {{ $labels.cluster }}` there;
            if its data is unusable, `zraft node replace {{ $labels.to }} -C {{ $labels.cluster }} --yes`.
            If the host is permanently lost, get a code with `zraft cluster invite -C {{ $labels.cluster }}`, and run
            `echo CODE | zraft cluster join - --host ADDRESS --replace {{ $labels.to }} -C {{ $labels.cluster }}` on a new machine.
            Without one, `zraft node remove {{ $labels.to }} -C {{ $labels.cluster }} --yes` makes the cluster smaller.

      - alert: ZraftNodeStuck
        # A member may wait for longer while its leader prepares a large snapshot.
        expr: |
          max by (cluster, node) (zraft_server_is_stuck) == 1
            unless on (cluster) (zraft_problem{code=~"fault-injected|node-starting"} unless on (cluster) zraft_problem{code="node-stuck"})
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.node }} of cluster {{ $labels.cluster }} lacks entries, and takes none.
          description: >-
            It answers its leader, but helps no write to commit.
            `zraft cluster status -C {{ $labels.cluster }}` shows how many more voters may fail.
            Look for a full disk, or a network that drops large packets:
            `zraft logs tail -e 'snapshot.*,progress.*' -C {{ $labels.cluster }}`.
            Then run `zraft node restart {{ $labels.node }} -C {{ $labels.cluster }}`.

      - alert: ZraftNodeLostFile
        # A damaged snapshot is usually replaced before this fires.
        expr: max by (cluster, node) (zraft_server_has_lost_file) == 1
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.node }} of cluster {{ $labels.cluster }} runs, but will not start again.
          description: >-
            A segment of its log, or its snapshot, is deleted or damaged. Restart no node:
            `zraft doctor` names the file, and says what to do.

      - alert: ZraftSlowDisk
        # On a quiet node, a single slow sync would be more than one in a hundred.
        expr: |
          histogram_quantile(0.99, sum by (cluster, node, le) (rate(zraft_disk_wal_fsync_duration_seconds_bucket[5m])))
            > on (cluster, node) max by (cluster, node) (zraft_server_heartbeat_interval_seconds)
            unless on (cluster, node) increase(zraft_disk_wal_slow_fsyncs_total[5m]) < 2.5
            unless on (cluster) (zraft_problem{code="fault-injected"} unless on (cluster) zraft_problem{code="disk-slow"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The disk of {{ $labels.node }} in cluster {{ $labels.cluster }} is slower than a heartbeat.
          description: "One of 100 syncs takes {{ $value | humanizeDuration }}. A leader on this disk may lose its followers. On its host, `zraft doctor` measures the disk."

      - alert: ZraftStoreNearlyFull
        expr: |
          max by (cluster) (zraft_mvcc_db_total_size_in_use_in_bytes)
            > 0.8 * max by (cluster) (zraft_server_quota_backend_bytes) > 0
        labels:
          severity: warning
        annotations:
          summary: The store of cluster {{ $labels.cluster }} is more than 80 % full.
          description: >-
            When it is full, it refuses writes that add to it. Delete keys with
            `zraft kv delete --prefix PREFIX -C {{ $labels.cluster }}`, revoke leases that
            `zraft lease list -C {{ $labels.cluster }}` shows, or raise store.max_bytes.

      - alert: ZraftStoreOutgrowsMemory
        expr: |
          min by (cluster) (
            zraft_memory_fitting_quota_bytes < zraft_server_quota_backend_bytes
              and zraft_mvcc_db_total_size_in_bytes > 0.8 * zraft_memory_fitting_quota_bytes
          )
        labels:
          severity: warning
        annotations:
          summary: The store of cluster {{ $labels.cluster }} is outgrowing the memory of its nodes.
          description: >-
            They may all die at once. Add memory, or delete keys and set store.max_bytes to
            {{ $value | humanize1024 }}B. `zraft cluster status -C {{ $labels.cluster }}` names the limit.

      - alert: ZraftMemoryNearlyFull
        expr: zraft_memory_used_bytes > 0.8 * zraft_memory_room_bytes
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.node }} in cluster {{ $labels.cluster }} uses more than 80 % of its memory."
          description: >-
            Add memory, or delete data. `zraft cluster status -C {{ $labels.cluster }}` names the limit.

      - alert: ZraftBackupOld
        # For daily backups. The age is +Inf on a host that knows of none.
        expr: min by (cluster) (zraft_backup_age_seconds) > 26 * 3600
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Cluster {{ $labels.cluster }} has had no backup for more than 26 hours.
          description: "Run `zraft backup save FILE -C {{ $labels.cluster }}`, and copy the file off the machine. Then check the job that should have."

      - alert: ZraftManyElections
        # Prometheus extrapolates: three changes may count as 3.1.
        expr: |
          max by (cluster) (increase(zraft_server_unplanned_leader_changes_total[15m])) > 3.5
            unless on (cluster) (zraft_problem{code="fault-injected"} unless on (cluster) zraft_problem{code="many-elections"})
        labels:
          severity: warning
        annotations:
          summary: Cluster {{ $labels.cluster }} changed its leader more than 3 times in 15 minutes.
          description: "Look for slow disks, busy machines or a bad network: `zraft logs tail -e 'election.*,leader.*' -C {{ $labels.cluster }}`"
