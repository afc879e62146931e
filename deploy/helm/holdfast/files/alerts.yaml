# Alerts for operators. Each has a severity (page or ticket), the first command to type, and its section of the
# documentation. alertmanager.yaml lets one fault page once. Metric names are etcd's, so etcd's own rules work too.
#
# A cluster is a job and a `cluster_id`. Rules join `holdfast:member` to get that label, and to leave out an etcd.
groups:
  - name: holdfast
    rules:
      # 1 for each member. One that is down keeps its cluster from the previous evaluation.
      - record: holdfast:member
        expr: >-
          topk by (job, instance) (1, group by (job, instance, cluster_id) (
          holdfast_cluster or on (job, instance) (holdfast:member and on (job, instance) up == 0)))
      - record: holdfast:voters
        expr: max by (job, cluster_id) (holdfast_voters * on (job, instance) group_left (cluster_id) holdfast:member)
      - record: holdfast:voters_up
        expr: >-
          count by (job, cluster_id) (holdfast:member and on (job, instance) etcd_server_is_learner == 0
          unless on (job, instance) holdfast_node_state{state=~"space-paused|disk-full|disk-stalled|removed"} == 1
          unless on (job, instance) holdfast_raft_missing_entries > 0)
          or 0 * holdfast:voters
      - record: holdfast:quorum
        expr: floor(holdfast:voters / 2) + 1
      # Targets that have never answered can be recognized only by the name of their job.
      - record: holdfast:up
        expr: up * on (job, instance) group_left (cluster_id) holdfast:member or on (job, instance) up{job=~"holdfast.*"} == 0
      # The leader's view of the cluster's role counts, because a member that is cut off keeps an old one.
      - record: holdfast:leader
        expr: holdfast:member and on (job, instance) etcd_server_is_leader == 1
      - record: holdfast:role
        expr: group by (job, cluster_id, role) (holdfast_replication_role * on (job, instance) group_left (cluster_id) holdfast:leader == 1)
      - record: holdfast:secondary_lag_beyond_delay:seconds
        expr: >-
          min by (job, cluster_id) ((holdfast_replication_lag_seconds - holdfast_replication_delay_seconds) * on (job, instance) group_left (cluster_id) holdfast:leader)
          and on (job, cluster_id) holdfast:role{role="secondary"}
      # Service levels: docs/operate/monitoring.md#service-levels.
      - record: holdfast:errors:ratio_rate5m
        expr: >-
          sum by (job, cluster_id) (rate(grpc_server_handled_total{grpc_service="etcdserverpb.KV", grpc_code=~"Unavailable|DeadlineExceeded|Internal|DataLoss"}[5m]) * on (job, instance) group_left (cluster_id) holdfast:member)
          / sum by (job, cluster_id) (rate(grpc_server_handled_total{grpc_service="etcdserverpb.KV"}[5m]) * on (job, instance) group_left (cluster_id) holdfast:member)
      - record: holdfast:slow_writes:ratio_rate5m
        expr: >-
          1 - sum by (job, cluster_id) (rate(grpc_server_handling_seconds_bucket{grpc_service="etcdserverpb.KV", grpc_method=~"Put|Txn", le="0.2048"}[5m]) * on (job, instance) group_left (cluster_id) holdfast:member)
          / sum by (job, cluster_id) (rate(grpc_server_handling_seconds_count{grpc_service="etcdserverpb.KV", grpc_method=~"Put|Txn"}[5m]) * on (job, instance) group_left (cluster_id) holdfast:member)
      - record: holdfast:errors:ratio_rate30m
        expr: >-
          sum by (job, cluster_id) (rate(grpc_server_handled_total{grpc_service="etcdserverpb.KV", grpc_code=~"Unavailable|DeadlineExceeded|Internal|DataLoss"}[30m]) * on (job, instance) group_left (cluster_id) holdfast:member)
          / sum by (job, cluster_id) (rate(grpc_server_handled_total{grpc_service="etcdserverpb.KV"}[30m]) * on (job, instance) group_left (cluster_id) holdfast:member)
      - record: holdfast:slow_writes:ratio_rate30m
        expr: >-
          1 - sum by (job, cluster_id) (rate(grpc_server_handling_seconds_bucket{grpc_service="etcdserverpb.KV", grpc_method=~"Put|Txn", le="0.2048"}[30m]) * on (job, instance) group_left (cluster_id) holdfast:member)
          / sum by (job, cluster_id) (rate(grpc_server_handling_seconds_count{grpc_service="etcdserverpb.KV", grpc_method=~"Put|Txn"}[30m]) * on (job, instance) group_left (cluster_id) holdfast:member)
      - record: holdfast:errors:ratio_rate1h
        expr: >-
          sum by (job, cluster_id) (rate(grpc_server_handled_total{grpc_service="etcdserverpb.KV", grpc_code=~"Unavailable|DeadlineExceeded|Internal|DataLoss"}[1h]) * on (job, instance) group_left (cluster_id) holdfast:member)
          / sum by (job, cluster_id) (rate(grpc_server_handled_total{grpc_service="etcdserverpb.KV"}[1h]) * on (job, instance) group_left (cluster_id) holdfast:member)
      - record: holdfast:slow_writes:ratio_rate1h
        expr: >-
          1 - sum by (job, cluster_id) (rate(grpc_server_handling_seconds_bucket{grpc_service="etcdserverpb.KV", grpc_method=~"Put|Txn", le="0.2048"}[1h]) * on (job, instance) group_left (cluster_id) holdfast:member)
          / sum by (job, cluster_id) (rate(grpc_server_handling_seconds_count{grpc_service="etcdserverpb.KV", grpc_method=~"Put|Txn"}[1h]) * on (job, instance) group_left (cluster_id) holdfast:member)
      - record: holdfast:errors:ratio_rate6h
        expr: >-
          sum by (job, cluster_id) (rate(grpc_server_handled_total{grpc_service="etcdserverpb.KV", grpc_code=~"Unavailable|DeadlineExceeded|Internal|DataLoss"}[6h]) * on (job, instance) group_left (cluster_id) holdfast:member)
          / sum by (job, cluster_id) (rate(grpc_server_handled_total{grpc_service="etcdserverpb.KV"}[6h]) * on (job, instance) group_left (cluster_id) holdfast:member)
      - record: holdfast:slow_writes:ratio_rate6h
        expr: >-
          1 - sum by (job, cluster_id) (rate(grpc_server_handling_seconds_bucket{grpc_service="etcdserverpb.KV", grpc_method=~"Put|Txn", le="0.2048"}[6h]) * on (job, instance) group_left (cluster_id) holdfast:member)
          / sum by (job, cluster_id) (rate(grpc_server_handling_seconds_count{grpc_service="etcdserverpb.KV", grpc_method=~"Put|Txn"}[6h]) * on (job, instance) group_left (cluster_id) holdfast:member)
      - record: holdfast:errors:ratio_rate3d
        expr: >-
          sum by (job, cluster_id) (rate(grpc_server_handled_total{grpc_service="etcdserverpb.KV", grpc_code=~"Unavailable|DeadlineExceeded|Internal|DataLoss"}[3d]) * on (job, instance) group_left (cluster_id) holdfast:member)
          / sum by (job, cluster_id) (rate(grpc_server_handled_total{grpc_service="etcdserverpb.KV"}[3d]) * on (job, instance) group_left (cluster_id) holdfast:member)
      - record: holdfast:slow_writes:ratio_rate3d
        expr: >-
          1 - sum by (job, cluster_id) (rate(grpc_server_handling_seconds_bucket{grpc_service="etcdserverpb.KV", grpc_method=~"Put|Txn", le="0.2048"}[3d]) * on (job, instance) group_left (cluster_id) holdfast:member)
          / sum by (job, cluster_id) (rate(grpc_server_handling_seconds_count{grpc_service="etcdserverpb.KV", grpc_method=~"Put|Txn"}[3d]) * on (job, instance) group_left (cluster_id) holdfast:member)
      - alert: HoldfastNoQuorum
        expr: >-
          holdfast:voters_up < holdfast:quorum
          or sum by (job, cluster_id) (holdfast:up{cluster_id!=""}) == 0
          or on (job) sum by (job) (holdfast:up) == 0
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "too few voters are up: writes fail"
          command: "holdfastctl status"
          runbook: docs/runbooks/quorum-loss.md
      - alert: HoldfastNoSpareVoter
        expr: holdfast:voters_up == holdfast:quorum and holdfast:quorum < holdfast:voters
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "one more failure stops the cluster"
          command: "holdfastctl status"
          runbook: docs/runbooks/member-down.md
      - alert: HoldfastMemberDown
        expr: holdfast:up == 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} in zone {{ $labels.zone }} is down"
          command: "holdfastctl status"
          runbook: docs/runbooks/member-down.md
      - alert: HoldfastNoLeader
        expr: etcd_server_has_leader * on (job, instance) group_left (cluster_id) holdfast:member == 0
        for: 10s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has no leader: writes fail"
          command: "holdfastctl status"
          runbook: docs/runbooks/network.md#peer-unreachable
      # Not on a former primary: its last calls were rejections, and no successful ones follow to outweigh them.
      - alert: HoldfastErrorBudgetBurnsFast
        expr: >-
          ((holdfast:errors:ratio_rate1h > 14.4 * 0.001 and holdfast:errors:ratio_rate5m > 14.4 * 0.001)
          or
          (holdfast:errors:ratio_rate6h > 6 * 0.001 and holdfast:errors:ratio_rate30m > 6 * 0.001))
          unless on (job, cluster_id) holdfast:role{role!="primary"}
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "requests fail: the error budget of a month lasts five days at most"
          command: "holdfastctl status"
          runbook: docs/operate/monitoring.md#service-levels
      - alert: HoldfastErrorBudgetBurns
        expr: >-
          (holdfast:errors:ratio_rate3d > 1 * 0.001 and holdfast:errors:ratio_rate6h > 1 * 0.001)
          unless on (job, cluster_id) holdfast:role{role!="primary"}
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "more than 0.1 % of requests have failed for days"
          command: "holdfastctl status"
          runbook: docs/operate/monitoring.md#service-levels
      - alert: HoldfastLatencyBudgetBurnsFast
        expr: >-
          (holdfast:slow_writes:ratio_rate1h > 14.4 * 0.01 and holdfast:slow_writes:ratio_rate5m > 14.4 * 0.01)
          or
          (holdfast:slow_writes:ratio_rate6h > 6 * 0.01 and holdfast:slow_writes:ratio_rate30m > 6 * 0.01)
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "writes are slow: the latency budget of a month lasts five days at most"
          command: "holdfastctl status"
          runbook: docs/operate/monitoring.md#service-levels
      - alert: HoldfastLatencyBudgetBurns
        expr: >-
          (holdfast:slow_writes:ratio_rate3d > 1 * 0.01 and holdfast:slow_writes:ratio_rate6h > 1 * 0.01)
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "more than 1 % of writes have taken over 205 ms for days"
          command: "holdfastctl status"
          runbook: docs/operate/monitoring.md#service-levels
      - alert: HoldfastLeaderFlapping
        expr: increase(etcd_server_leader_changes_seen_total[15m]) * on (job, instance) group_left (cluster_id) holdfast:member > 4
        labels: { severity: ticket }
        annotations:
          summary: "more than four leader changes in 15 minutes: check the network and fsync times"
          command: "journalctl -u holdfast | grep leader"
          runbook: docs/runbooks/network.md#leader-changes
      - alert: HoldfastSlowFsync
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m]))) * on (job, instance) group_left (cluster_id) holdfast:member > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: p99 of log fsyncs is above 100 ms, the heartbeat interval"
          command: "iostat -x 1"
          runbook: docs/runbooks/bad-disk.md#stalls
      - alert: HoldfastDiskStalled
        expr: holdfast_node_state{state="disk-stalled"} == 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: the disk of its log does not respond"
          command: "iostat -x 1"
          runbook: docs/runbooks/bad-disk.md#stalls
      - alert: HoldfastReadStalled
        # A member with a slow disk tries it again every few seconds, so the state has gaps.
        expr: avg_over_time(holdfast_node_state{state="read-stalled"}[5m]) > 0.3
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: the disk of its state does not answer reads"
          command: "iostat -x 1"
          runbook: docs/runbooks/bad-disk.md#stalls
      - alert: HoldfastCallMemoryShort
        # A client that leaks fast is disconnected between two scrapes.
        expr: >-
          holdfast_memory_used_bytes{share="calls"} / holdfast_memory_max_bytes > 0.8
          or sum without (reason) (increase(holdfast_connections_closed_total{reason="call_memory"}[10m])) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: open streams and watchers fill their memory; a client may leak them"
          command: "holdfastctl events --kind overload"
          runbook: docs/operate/memory.md#disconnected-clients
      - alert: HoldfastQuotaNearlyFull
        expr: etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes * on (job, instance) group_left (cluster_id) holdfast:member > 0.8
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} uses 80 % of its quota: compact, or raise the quota"
          command: "holdfastctl endpoint status --cluster"
          runbook: docs/runbooks/alarms.md#nospace
      - alert: HoldfastNoSpace
        expr: holdfast_node_state{state="no-space"} * on (job, instance) group_left (cluster_id) holdfast:member == 1
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} rejects growing writes until there is space"
          command: "holdfastctl status"
          runbook: docs/runbooks/alarms.md#nospace
      - alert: HoldfastDiskShort
        expr: holdfast_disk_missing_bytes > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} in zone {{ $labels.zone }} lacks {{ $value }} bytes of disk space"
          command: "df -h <data directory>"
          runbook: docs/runbooks/disk-full.md
      - alert: HoldfastDiskFull
        expr: holdfast_node_state{state=~"space-paused|disk-full"} * on (job, instance) group_left (cluster_id) holdfast:member == 1
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} accepts no entries until there is disk space, or free files"
          command: "df -h <data directory>"
          runbook: docs/runbooks/disk-full.md
      - alert: HoldfastWalCorrupt
        expr: holdfast_wal_corrupt_entries > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} corrupt log entries that no running member can supply"
          command: "holdfastctl status"
          runbook: docs/runbooks/corruption.md#raft-log
      - alert: HoldfastStateCorrupt
        expr: holdfast_node_state{state="state-corrupt"} == 1
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has a damaged state, and no other member has sent a whole one"
          command: "holdfastctl status"
          runbook: docs/runbooks/corruption.md#state
      # Not increase(): a repair at startup is counted before the first scrape.
      - alert: HoldfastDamageRepaired
        expr: >-
          (holdfast_repaired_states_total + holdfast_repaired_entries_total > 0)
          unless (holdfast_repaired_states_total + holdfast_repaired_entries_total
          == holdfast_repaired_states_total offset 1h + holdfast_repaired_entries_total offset 1h)
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged data: check its disk"
          command: "dmesg | tail"
          runbook: docs/runbooks/corruption.md#state
      - alert: HoldfastStateNotVerified
        expr: time() - holdfast_state_verified_timestamp_seconds > 2 * 86400
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has not verified its data for two days"
          command: "journalctl -u holdfast -n 50"
          runbook: docs/runbooks/bad-disk.md#file-check-failed
      - alert: HoldfastMembersDiffer
        expr: max by (job, cluster_id) (holdfast_scrub_unequal_members * on (job, instance) group_left (cluster_id) holdfast:member) > 0
        for: 1h
        labels: { severity: page }
        annotations:
          summary: "members have different data, and did not repair it"
          command: "holdfastctl scrub"
          runbook: docs/runbooks/corruption.md#members-differ
      - alert: HoldfastNotCompared
        expr: time() - max by (job, cluster_id) (holdfast_scrub_completed_timestamp_seconds * on (job, instance) group_left (cluster_id) holdfast:member) > 3 * 86400
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "the data of the members was not compared on all of them for three days"
          command: "holdfastctl scrub"
          runbook: docs/runbooks/corruption.md#members-differ
      - alert: HoldfastQuorumCriticalZone
        expr: holdfast_quorum_critical_zones > 0 and holdfast_voters > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "losing one zone stops writes: spread the voters"
          command: "holdfastctl topology"
          runbook: docs/operate/members.md#adding-a-member
      - alert: HoldfastReadsFail
        expr: (rate(etcd_server_read_indexes_failed_total[5m]) > 0 and etcd_server_has_leader == 1) * on (job, instance) group_left (cluster_id) holdfast:member
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has a leader, but no quorum for reads"
          command: "holdfastctl status"
          runbook: docs/runbooks/not-ready.md
      - alert: HoldfastMemberLags
        expr: >-
          max by (job, cluster_id) (etcd_server_proposals_applied_total * on (job, instance) group_left (cluster_id) holdfast:member)
          - on (job, cluster_id) group_right () (etcd_server_proposals_applied_total * on (job, instance) group_left (cluster_id) holdfast:member) > 5000
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind"
          command: "holdfastctl status"
          runbook: docs/runbooks/member-lagging.md
      - alert: HoldfastCertificateExpires
        expr: holdfast_tls_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.file }} expires in less than a week: renew it"
          command: "openssl x509 -noout -enddate -in <file>"
          runbook: docs/operate/tls.md#renewing-certificates
      - alert: HoldfastCertificateExpired
        expr: holdfast_tls_certificate_expiry_timestamp_seconds < time()
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: certificate expired: {{ $labels.file }}"
          command: "openssl x509 -noout -enddate -in <file>"
          runbook: docs/operate/tls.md#renewing-certificates
      - alert: HoldfastCertificateBroken
        expr: increase(holdfast_tls_reload_failures_total[15m]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} rejected a renewed certificate and uses the old one"
          command: "journalctl -u holdfast -n 50"
          runbook: docs/operate/tls.md#renewing-certificates
      - alert: HoldfastLogLinesLost
        expr: increase(holdfast_log_lines_lost_total[15m]) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} loses log lines: check the disk or the reader of its log"
          command: "df <directory of --log-outputs>"
          runbook: docs/runbooks/machine.md#log-lines-lost
      - alert: HoldfastClientsRejected
        expr: increase(holdfast_connections_closed_total{reason=~"rejected|in_use"}[5m]) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} closes or rejects connections: all on its {{ $labels.port }} port are in use. Raise the limit of open files"
          command: "systemctl show holdfast -p LimitNOFILE"
          runbook: docs/runbooks/machine.md#connection-limit
      - alert: HoldfastAcceptFails
        expr: increase(holdfast_accept_failures_total[5m]) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} cannot accept connections: no file descriptors or memory left on the machine"
          command: "cat /proc/sys/fs/file-nr"
          runbook: docs/runbooks/machine.md#connection-limit
      - alert: HoldfastRestarts
        expr: changes(process_start_time_seconds[30m]) * on (job, instance) group_left (cluster_id) holdfast:member > 1
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} started more than once in 30 minutes"
          command: "journalctl -u holdfast -n 50"
          runbook: docs/runbooks/member-exits.md#halted
      - alert: HoldfastArchiveLags
        expr: max by (job, cluster_id) (holdfast_archive_lag_seconds * on (job, instance) group_left (cluster_id) holdfast:member) > 10
        for: 15s
        labels: { severity: ticket }
        annotations:
          summary: "writes of the last {{ $value | humanizeDuration }} are not archived"
          command: "holdfastctl backup status"
          runbook: docs/runbooks/archive.md#lag
      - alert: HoldfastArchiveStopped
        expr: max by (job, cluster_id) (holdfast_archive_lag_seconds * on (job, instance) group_left (cluster_id) holdfast:member) > 600
        labels: { severity: page }
        annotations:
          summary: "nothing was archived for {{ $value | humanizeDuration }}"
          command: "holdfastctl backup status"
          runbook: docs/runbooks/archive.md#lag
      - alert: HoldfastArchiveGap
        expr: time() - max by (job, cluster_id) (holdfast_archive_gap_timestamp_seconds * on (job, instance) group_left (cluster_id) holdfast:member) < 3600
        labels: { severity: ticket }
        annotations:
          summary: "the archive has a new gap, or is damaged"
          command: "holdfastctl backup verify"
          runbook: docs/runbooks/archive.md#gap
      - alert: HoldfastArchiveNotRestorable
        expr: max by (job, cluster_id) (holdfast_archive_restorable * on (job, instance) group_left (cluster_id) holdfast:member) == 0
        for: 15m
        labels: { severity: page }
        annotations:
          summary: "the newest state cannot be restored"
          command: "holdfastctl backup status"
          runbook: docs/runbooks/archive.md#maintenance
      - alert: HoldfastArchiveMaintenanceFails
        expr: sum by (job, cluster_id) (increase(holdfast_archive_maintenance_failures_total[90m]) * on (job, instance) group_left (cluster_id) holdfast:member) > 0
        for: 3h
        labels: { severity: ticket }
        annotations:
          summary: "bases or retention keep failing"
          command: "holdfastctl backup status"
          runbook: docs/runbooks/archive.md#maintenance
      - alert: HoldfastDrillFailed
        expr: max by (job, cluster_id) (holdfast_archive_drill_failed * on (job, instance) group_left (cluster_id) holdfast:member) == 1
        labels: { severity: ticket }
        annotations:
          summary: "the last restore drill failed"
          command: "holdfastctl backup drill"
          runbook: docs/runbooks/archive.md#drill-failed
      - alert: HoldfastDrillOverdue
        expr: time() - max by (job, cluster_id) (holdfast_archive_drill_success_timestamp_seconds * on (job, instance) group_left (cluster_id) holdfast:member) > 8 * 86400
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "no restore drill has passed in 8 days: set --drill-schedule"
          command: "holdfastctl backup drill"
          runbook: docs/runbooks/archive.md#drill-failed
      - alert: HoldfastSecondaryLags
        expr: holdfast:secondary_lag_beyond_delay:seconds > 30
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "the secondary is {{ $value | humanizeDuration }} further behind its primary than it should be"
          command: "holdfastctl replication status"
          runbook: docs/runbooks/secondary.md#lag
      # Also by the lag: a secondary finds no problem in the archive of a primary that is gone.
      - alert: HoldfastSecondaryStalled
        expr: >-
          max by (job, cluster_id) (holdfast_replication_stalled * on (job, instance) group_left (cluster_id) holdfast:leader) == 1
          or holdfast:secondary_lag_beyond_delay:seconds > 300
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "the secondary does not keep up with its primary, or the primary is gone"
          command: "holdfastctl replication status"
          runbook: docs/runbooks/secondary.md#lag
      - alert: HoldfastSecondaryDiffers
        expr: max by (job, cluster_id) (holdfast_replication_comparison_failed * on (job, instance) group_left (cluster_id) holdfast:leader) == 1
        labels: { severity: page }
        annotations:
          summary: "the secondary has other keys than its primary: do not switch over to it"
          command: "holdfastctl replication status"
          runbook: docs/runbooks/secondary.md#differs
      - alert: HoldfastNoPrimary
        expr: holdfast:role{role="demoted"}
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "a switchover has not finished: writes fail"
          command: "holdfastctl replication status"
          runbook: docs/runbooks/region-lost.md#no-primary
      - alert: HoldfastClusterSuperseded
        expr: holdfast:role{role="superseded"}
        labels: { severity: page }
        annotations:
          summary: "another cluster was promoted by force: this one accepts no writes, and may have lost ones"
          command: "holdfastctl replication status"
          runbook: docs/runbooks/region-lost.md#lost-writes
      - record: holdfast:primary
        expr: >-
          group by (job, cluster_id, origin) (holdfast_replication_epoch * on (job, instance) group_left (cluster_id) holdfast:leader)
          and on (job, cluster_id) holdfast:role{role="primary"}
      # Needs the metrics of both clusters, and fires for both: the one that counts may have the lower epoch.
      - alert: HoldfastTwoPrimaries
        expr: holdfast:primary and on (origin) count by (origin) (group by (origin, cluster_id) (holdfast:primary)) > 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "two clusters accept writes after a forced promotion"
          command: "holdfastctl replication status"
          runbook: docs/runbooks/region-lost.md#two-primaries
      - record: holdfast:migration
        expr: group by (job, cluster_id, phase) (holdfast_migration_phase * on (job, instance) group_left (cluster_id) holdfast:leader == 1)
      - alert: HoldfastMigrationLags
        expr: >-
          max by (job, cluster_id) (holdfast_migration_lag_seconds * on (job, instance) group_left (cluster_id) holdfast:leader) > 30
          and on (job, cluster_id) holdfast:migration{phase="following"}
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "the cluster is {{ $value | humanizeDuration }} behind the source of its migration"
          command: "holdfastctl migrate status"
          runbook: docs/runbooks/migration.md
      - alert: HoldfastMigrationStalled
        expr: max by (job, cluster_id) (holdfast_migration_stalled * on (job, instance) group_left (cluster_id) holdfast:leader) == 1
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "the migration does not advance, or its source has lost the fence after the cut-over"
          command: "holdfastctl migrate status"
          runbook: docs/runbooks/migration.md
      - alert: HoldfastMigrationFailed
        expr: holdfast:migration{phase="failed"}
        labels: { severity: page }
        annotations:
          summary: "the cluster differs from the source of its migration, and serves no keys: move the clients back"
          command: "holdfastctl migrate status"
          runbook: docs/runbooks/migration.md
      # Also without a leader, because the source then stays fenced.
      - alert: HoldfastCutoverStuck
        expr: >-
          group by (job, cluster_id) (holdfast_migration_phase{phase="cutting_over"} * on (job, instance) group_left (cluster_id) holdfast:member == 1)
          unless on (job, cluster_id) holdfast:migration{phase!="cutting_over"}
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "a cut-over has not ended: writes fail here and at the source"
          command: "holdfastctl migrate status"
          runbook: docs/runbooks/migration.md
      - alert: HoldfastMigrationUnfinished
        expr: holdfast:migration{phase="moved"}
        for: 6h
        labels: { severity: ticket }
        annotations:
          summary: "the cut-over was six hours ago: stop the source's last clients, and finish the migration"
          command: "holdfastctl migrate status"
          runbook: docs/runbooks/migration.md
      - alert: HoldfastOverloaded
        expr: sum by (job, cluster_id, priority) (rate(holdfast_requests_rejected_total{reason="overload"}[2m]) * on (job, instance) group_left (cluster_id) holdfast:member) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "requests of priority {{ $labels.priority }} are rejected for overload"
          command: "journalctl -u holdfast | grep 'member overloaded'"
          runbook: docs/operate/overload.md#requests-are-rejected
      # Writes to a prefix that has moved to another cluster stay off.
      - alert: HoldfastSwitchOff
        expr: max by (job, cluster_id, feature) (holdfast_switches_off{feature!="prefix-writes"} * on (job, instance) group_left (cluster_id) holdfast:member) > 0
        for: 6h
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.feature }} has been off for six hours"
          command: "holdfastctl switch list"
          runbook: docs/operate/overload.md#switches
      - alert: HoldfastTenantNearlyFull
        expr: max by (job, cluster_id) (holdfast_storage_limit_usage_ratio * on (job, instance) group_left (cluster_id) holdfast:member) > 0.9
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "a tenant is close to its limit of storage"
          command: "holdfastctl limits list"
          runbook: docs/operate/overload.md#limits
      - alert: HoldfastIdempotencyRecordsFull
        expr: max by (job, cluster_id, kind) (holdfast_idempotency_record_bytes / ignoring (kind) group_left holdfast_idempotency_record_max_bytes * on (job, instance) group_left (cluster_id) holdfast:member) > 0.7
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "writes with idempotency keys will soon be rejected"
          command: "curl -s http://<client address>/metrics | grep idempotency"
          runbook: docs/operate/overload.md#idempotency-keys
