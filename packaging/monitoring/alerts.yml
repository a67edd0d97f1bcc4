# Alert rules for Prometheus. `runbook` names the section of NodeDB's documentation that says what to do.
# To change a threshold, copy this file: an upgrade replaces it.
groups:
  - name: nodedb-availability
    rules:
      - alert: NodeDBDown
        expr: up{job="nodedb"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook: docs/guides/troubleshooting.md#the-server-is-down

      - alert: NodeDBRestarting
        expr: changes(ndb_start_timestamp_seconds[30m]) > 2
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has started {{ $value }} times in half an hour."
          runbook: docs/guides/troubleshooting.md#the-server-keeps-restarting

      - alert: NodeDBReadOnly
        expr: ndb_read_only == 1
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is read-only after a failed write."
          runbook: docs/guides/troubleshooting.md#the-server-is-read-only

      - alert: NodeDBNoLeader
        # A node that has lost the lead cannot check passwords until there is a leader, so it may report nothing.
        expr: count by (job, cluster) (up and last_over_time(ndb_leader[1d])) unless on (job, cluster) ndb_leader == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The cluster {{ $labels.cluster }} has no leader."
          runbook: docs/guides/troubleshooting.md#the-cluster-has-no-leader

      - alert: NodeDBNodeUnhealthy
        expr: min by (job, cluster, node) (ndb_node_healthy and on (job, instance) ndb_leader == 1) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.cluster }} does not answer, lags or has another problem."
          runbook: docs/guides/troubleshooting.md#a-node-is-unhealthy

      - alert: NodeDBLeaderChanging
        expr: max by (job, cluster) (changes(ndb_raft_term[30m])) > 3
        labels:
          severity: warning
        annotations:
          summary: "The cluster {{ $labels.cluster }} keeps holding elections."
          runbook: docs/guides/troubleshooting.md#the-leader-keeps-changing

      - alert: NodeDBGroupUnhealthy
        # Group 0 hears from all groups, and each other group only from group 0.
        expr: min by (job, cluster, group) (ndb_group_healthy{group="0"} or (ndb_group_healthy and on (job, instance) ndb_raft_group == 0)) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The leader of {{ $labels.cluster }} does not reach group {{ $labels.group }}, or that group has a problem."
          runbook: docs/guides/troubleshooting.md#a-raft-group-is-unhealthy

      - alert: NodeDBGroupsShareLabel
        # The leader and the backups of one group would hide that the other has none.
        expr: max by (job, cluster) (ndb_raft_group) != min by (job, cluster) (ndb_raft_group)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Nodes of several Raft groups have the label {{ $labels.cluster }}."
          runbook: docs/guides/troubleshooting.md#a-raft-group-is-unhealthy

  - name: nodedb-resources
    rules:
      - alert: NodeDBDiskAlmostFull
        expr: ndb_disk_free_bytes / ndb_disk_size_bytes < 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free."
          runbook: docs/guides/troubleshooting.md#the-disk-is-full

      - alert: NodeDBDiskFull
        expr: ndb_disk_full == 1
        labels:
          severity: critical
        annotations:
          summary: "Writes on {{ $labels.instance }} fail because the disk is full."
          runbook: docs/guides/troubleshooting.md#the-disk-is-full

      - alert: NodeDBSlowDisk
        expr: histogram_quantile(0.9, sum by (job, cluster, instance, log, le) (rate(ndb_fsync_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A tenth of the syncs on {{ $labels.instance }} take more than {{ $value | humanizeDuration }}."
          runbook: docs/guides/troubleshooting.md#the-disk-is-slow

      - alert: NodeDBMemoryHigh
        expr: ndb_process_resident_bytes / ndb_memory_limit_bytes > 1.2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its setting memory."
          runbook: docs/guides/troubleshooting.md#memory-is-above-the-limit

  - name: nodedb-statements
    rules:
      - alert: NodeDBSlowStatements
        expr: histogram_quantile(0.99, sum by (job, cluster, instance, le) (rate(ndb_statement_seconds_bucket[5m]))) > 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "One statement in a hundred on {{ $labels.instance }} takes more than {{ $value | humanizeDuration }}."
          runbook: docs/guides/troubleshooting.md#statements-are-slow

      - alert: NodeDBServerErrors
        expr: increase(ndb_errors_total{class=~"53|58|XX"}[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "Statements on {{ $labels.instance }} fail with errors of class {{ $labels.class }}."
          runbook: docs/guides/troubleshooting.md#statements-fail

      - alert: NodeDBLongTransaction
        expr: ndb_oldest_transaction_seconds > 15 * 60
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A transaction on {{ $labels.instance }} has been open for {{ $value | humanizeDuration }}."
          runbook: docs/guides/troubleshooting.md#a-transaction-stays-open

      - alert: NodeDBBlocked
        expr: ndb_oldest_blocked_statement_seconds > 2 * 60
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A statement on {{ $labels.instance }} began {{ $value | humanizeDuration }} ago and waits for a lock."
          runbook: docs/guides/troubleshooting.md#statements-wait-for-locks

      - alert: NodeDBDeadlocks
        expr: increase(ndb_deadlocks_total[10m]) > 5
        labels:
          severity: warning
        annotations:
          summary: "The database {{ $labels.database }} on {{ $labels.instance }} has frequent deadlocks."
          runbook: docs/guides/troubleshooting.md#deadlocks-are-frequent

  - name: nodedb-data
    rules:
      - alert: NodeDBDamagedTable
        expr: ndb_damaged_tables > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has found damage in {{ $value }} of its tables."
          runbook: docs/guides/troubleshooting.md#a-table-is-damaged

      # The gauge keeps its value until the next start, so this fires for some time after each new gap.
      - alert: NodeDBLogGap
        expr: ndb_log_gaps > min_over_time(ndb_log_gaps[15m])
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has found damage in its retained WAL."
          runbook: docs/guides/troubleshooting.md#the-retained-log-has-a-gap

      - alert: NodeDBInvalidIndex
        expr: ndb_invalid_indexes > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The database {{ $labels.database }} on {{ $labels.instance }} has an invalid index."
          runbook: docs/guides/troubleshooting.md#an-index-is-invalid

      - alert: NodeDBBackupOld
        expr: time() - max by (job, cluster) (ndb_last_backup_timestamp_seconds or 0 * ndb_sessions) > 26 * 3600
        for: 1h
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.cluster }} has no backup from the last 26 hours."
          runbook: docs/guides/troubleshooting.md#there-is-no-recent-backup

      - alert: NodeDBArchiveBehind
        expr: ndb_archive_lag_seconds > 5 * 60
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The archive of {{ $labels.instance }} is {{ $value | humanizeDuration }} behind."
          runbook: docs/guides/troubleshooting.md#the-archive-is-behind

      # A failed full backup is repeated at least once an hour, so this ignores a short outage.
      - alert: NodeDBArchiveFailing
        expr: increase(ndb_archive_failures_total[3h]) > 0
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: "The archive of {{ $labels.instance }} keeps failing."
          runbook: docs/guides/troubleshooting.md#the-archive-keeps-failing

      - alert: NodeDBConsumerBehind
        expr: (ndb_consumer_lag_seconds > 10 * 60 unless ndb_consumer_state == 4) or ndb_consumer_state{kind!="slot"} == 3
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The consumer {{ $labels.consumer }} in {{ $labels.database }} lags or has stopped."
          runbook: docs/guides/troubleshooting.md#a-consumer-is-behind

      - alert: NodeDBDeadLetters
        expr: ndb_consumer_dead_letters > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The consumer {{ $labels.consumer }} in {{ $labels.database }} has dead letters."
          runbook: docs/guides/troubleshooting.md#a-consumer-has-dead-letters

  - name: nodedb-replication
    rules:
      # The source keeps its log meanwhile, so its disk fills.
      - alert: NodeDBSubscriptionStopped
        expr: ndb_subscription_state == 3 or ndb_subscription_state == 4
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The subscription {{ $labels.subscription }} in {{ $labels.database }} cannot reach its source, or cannot apply a change."
          runbook: docs/guides/troubleshooting.md#a-subscription-has-stopped

      - alert: NodeDBSubscriptionBehind
        expr: (ndb_subscription_lag_seconds > 10 * 60 and ndb_subscription_state == 0) or ndb_subscription_state == 5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The subscription {{ $labels.subscription }} in {{ $labels.database }} lags or is disabled."
          runbook: docs/guides/troubleshooting.md#a-subscription-has-stopped

      - alert: NodeDBSlotLost
        expr: ndb_consumer_state{kind="slot"} == 3
        labels:
          severity: critical
        annotations:
          summary: "The replication slot {{ $labels.consumer }} in {{ $labels.database }} is lost."
          runbook: docs/guides/troubleshooting.md#a-replication-slot-is-lost

  - name: nodedb-configuration
    rules:
      - alert: NodeDBCertificateExpiring
        expr: ndb_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          runbook: docs/guides/troubleshooting.md#the-certificate-expires

      - alert: NodeDBReloadFailed
        expr: ndb_reload_failed == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} could not reload its configuration or its certificate."
          runbook: docs/guides/troubleshooting.md#a-reload-has-failed
