# Alerts for operators; docs/OPERATIONS.md has the procedures. Metric names are etcd's, so etcd's own rules work too.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastMemberDown
        expr: up{job="holdfast"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} in zone {{ $labels.zone }} is down"
      - alert: HoldfastNoLeader
        expr: etcd_server_has_leader == 0
        for: 10s
        annotations:
          summary: "{{ $labels.instance }} has no leader: writes fail"
      - alert: HoldfastLeaderFlapping
        expr: increase(etcd_server_leader_changes_seen_total[15m]) > 4
        annotations:
          summary: "more than four leader changes in 15 minutes: check the network and fsync times"
      - alert: HoldfastSlowFsync
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        annotations:
          summary: "{{ $labels.instance }}: p99 of log fsyncs is above 100 ms, the heartbeat interval"
      - alert: HoldfastQuotaNearlyFull
        expr: etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0.8
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} uses 80 % of its quota: compact, or raise the quota"
      - alert: HoldfastNoSpace
        expr: holdfast_node_state{state="no-space"} == 1
        annotations:
          summary: "{{ $labels.instance }} rejects growing writes until there is space"
      - alert: HoldfastDiskShort
        expr: holdfast_disk_missing_bytes > 0
        annotations:
          summary: "{{ $labels.instance }} in zone {{ $labels.zone }} lacks {{ $value }} bytes of disk space"
      - alert: HoldfastDiskFull
        expr: holdfast_node_state{state=~"space-paused|disk-full"} == 1
        annotations:
          summary: "{{ $labels.instance }} accepts no entries until there is disk space, or free files"
      - alert: HoldfastWalCorrupt
        expr: holdfast_wal_corrupt_entries > 0
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} corrupt log entries that no running member can supply"
      - alert: HoldfastStateCorrupt
        expr: holdfast_node_state{state="state-corrupt"} == 1
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} has a damaged state, and no other member has sent a whole one"
      # Not increase(): a repair at startup is counted before the first scrape.
      - alert: HoldfastDamageRepaired
        expr: >-
          (holdfast_repaired_states_total + holdfast_repaired_entries_total > 0)
          unless (holdfast_repaired_states_total + holdfast_repaired_entries_total
          == holdfast_repaired_states_total offset 1h + holdfast_repaired_entries_total offset 1h)
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged data: check its disk; see OPERATIONS.md#state-corrupt"
      - alert: HoldfastStateNotVerified
        expr: time() - holdfast_state_verified_timestamp_seconds > 2 * 86400
        for: 1h
        annotations:
          summary: "{{ $labels.instance }} has not verified its data for two days: see its log"
      - alert: HoldfastMembersDiffer
        expr: max(holdfast_audit_unequal_members) > 0
        for: 1h
        annotations:
          summary: "members have different data, and did not repair it: see `holdfastctl audit`"
      - alert: HoldfastNotCompared
        expr: time() - max(holdfast_audit_completed_timestamp_seconds) > 3 * 86400
        for: 1h
        annotations:
          summary: "the data of the members was not compared on all of them for three days: run holdfastctl audit"
      - alert: HoldfastQuorumCriticalZone
        expr: holdfast_quorum_critical_zones > 0 and holdfast_voters > 1
        for: 10m
        annotations:
          summary: "losing one zone stops writes: spread the voters"
      - alert: HoldfastReadsFail
        expr: rate(etcd_server_read_indexes_failed_total[5m]) > 0 and etcd_server_has_leader == 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} has a leader, but no quorum for reads: see its /readyz"
      - alert: HoldfastMemberLags
        expr: scalar(max(etcd_server_proposals_applied_total)) - etcd_server_proposals_applied_total > 5000
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind"
      - alert: HoldfastCertificateExpires
        expr: holdfast_tls_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.file }} expires in less than a week: renew it"
      - alert: HoldfastCertificateBroken
        expr: increase(holdfast_tls_reload_failures_total[15m]) > 0
        annotations:
          summary: "{{ $labels.instance }} rejected a renewed certificate and uses the old one: see its log"
      - alert: HoldfastLogLinesLost
        expr: increase(holdfast_log_lines_lost_total[15m]) > 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} loses log lines: check the disk or the reader of its log"
      - alert: HoldfastClientsRejected
        expr: increase(holdfast_connections_closed_total{reason=~"rejected|in_use"}[5m]) > 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} closes or rejects connections: all on its {{ $labels.port }} port are in use. Raise the limit of open files"
      - alert: HoldfastAcceptFails
        expr: increase(holdfast_accept_failures_total[5m]) > 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} cannot accept connections: no file descriptors or memory left on the machine"
      - alert: HoldfastRestarts
        expr: changes(process_start_time_seconds{job="holdfast"}[30m]) > 1
        annotations:
          summary: "{{ $labels.instance }} started more than once in 30 minutes: see its log for the reason"
      - alert: HoldfastArchiveLags
        expr: max by (job) (holdfast_archive_lag_seconds) > 10
        for: 15s
        annotations:
          summary: "writes of the last {{ $value | humanizeDuration }} are not archived: run holdfastctl backup status; see OPERATIONS.md#archive-lag"
      - alert: HoldfastArchiveStopped
        expr: max by (job) (holdfast_archive_lag_seconds) > 600
        annotations:
          summary: "nothing was archived for {{ $value | humanizeDuration }}: run holdfastctl backup status; see OPERATIONS.md#archive-lag"
      - alert: HoldfastArchiveGap
        expr: time() - max by (job) (holdfast_archive_gap_timestamp_seconds) < 3600
        annotations:
          summary: "the archive has a new gap, or is damaged: run holdfastctl backup verify; see OPERATIONS.md#archive-gap"
      - alert: HoldfastArchiveNotRestorable
        expr: max by (job) (holdfast_archive_restorable) == 0
        for: 15m
        annotations:
          summary: "the newest state cannot be restored: run holdfastctl backup status; see OPERATIONS.md#archive-maintenance"
      - alert: HoldfastArchiveMaintenanceFails
        expr: sum by (job) (increase(holdfast_archive_maintenance_failures_total[90m])) > 0
        for: 3h
        annotations:
          summary: "bases or retention keep failing: run holdfastctl backup status; see OPERATIONS.md#archive-maintenance"
      - alert: HoldfastDrillFailed
        expr: max by (job) (holdfast_archive_drill_failed) == 1
        annotations:
          summary: "the last restore drill failed: run holdfastctl backup drill; see OPERATIONS.md#drill-failed"
      - alert: HoldfastDrillOverdue
        expr: time() - max by (job) (holdfast_archive_drill_success_timestamp_seconds) > 8 * 86400
        for: 1h
        annotations:
          summary: "no restore drill has passed in 8 days: set --drill-schedule; see OPERATIONS.md#drill-failed"
