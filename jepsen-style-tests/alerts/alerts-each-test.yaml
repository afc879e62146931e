# One case for each alert, and for a healthy cluster: exactly these alerts fire. alerts-test.yaml has sequences.
# promtool test rules jepsen-style-tests/alerts/alerts-each-test.yaml
rule_files: [../../deploy/prometheus/alerts.yaml]
evaluation_interval: 1m

tests:
  - name: healthy
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_cluster{job="holdfast", instance="n2", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_cluster{job="holdfast", instance="n3", cluster_id="a"}', values: "1x99" }
      - { series: 'up{job="holdfast", instance="n1"}', values: "1x99" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="n1"}', values: "0x99" }
      - { series: 'holdfast_voters{job="holdfast", instance="n1"}', values: "3x99" }
      - { series: 'up{job="holdfast", instance="n2"}', values: "1x99" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="n2"}', values: "0x99" }
      - { series: 'holdfast_voters{job="holdfast", instance="n2"}', values: "3x99" }
      - { series: 'up{job="holdfast", instance="n3"}', values: "1x99" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="n3"}', values: "0x99" }
      - { series: 'holdfast_voters{job="holdfast", instance="n3"}', values: "3x99" }
      - { series: 'grpc_server_handled_total{job="holdfast", instance="n1", grpc_service="etcdserverpb.KV", grpc_type="unary", grpc_method="Put", grpc_code="OK"}', values: "0+9999x99" }
      - { series: 'grpc_server_handled_total{job="holdfast", instance="n1", grpc_service="etcdserverpb.KV", grpc_type="unary", grpc_method="Put", grpc_code="Unavailable"}', values: "0+1x99" }
      - { series: 'grpc_server_handling_seconds_bucket{job="holdfast", instance="n1", grpc_service="etcdserverpb.KV", grpc_type="unary", grpc_method="Put", le="0.2048"}', values: "0+9990x99" }
      - { series: 'grpc_server_handling_seconds_count{job="holdfast", instance="n1", grpc_service="etcdserverpb.KV", grpc_type="unary", grpc_method="Put"}', values: "0+10000x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 90m
        exp_samples: []
  - name: HoldfastNoQuorum
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'up{job="holdfast", instance="n1"}', values: "1x99" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="n1"}', values: "0x99" }
      - { series: 'holdfast_voters{job="holdfast", instance="n1"}', values: "3x99" }
      - { series: 'up{job="holdfast", instance="n2"}', values: "0x99" }
      - { series: 'up{job="holdfast", instance="n3"}', values: "0x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastNoQuorum"}', value: 1 }, { labels: '{alertname="HoldfastMemberDown"}', value: 2 }]
  - name: HoldfastNoSpareVoter
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_cluster{job="holdfast", instance="n2", cluster_id="a"}', values: "1x99" }
      - { series: 'up{job="holdfast", instance="n1"}', values: "1x99" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="n1"}', values: "0x99" }
      - { series: 'holdfast_voters{job="holdfast", instance="n1"}', values: "3x99" }
      - { series: 'up{job="holdfast", instance="n2"}', values: "1x99" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="n2"}', values: "0x99" }
      - { series: 'holdfast_voters{job="holdfast", instance="n2"}', values: "3x99" }
      - { series: 'up{job="holdfast", instance="n3"}', values: "0x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastNoSpareVoter"}', value: 1 }, { labels: '{alertname="HoldfastMemberDown"}', value: 1 }]
  - name: HoldfastMemberDown
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n2", cluster_id="a"}', values: "1x99" }
      - { series: 'up{job="holdfast", instance="n1"}', values: "0x99" }
      - { series: 'up{job="holdfast", instance="n2"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastMemberDown"}', value: 1 }]
  - name: HoldfastNoLeader
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_has_leader{job="holdfast", instance="n1"}', values: "0x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastNoLeader"}', value: 1 }]
  - name: HoldfastErrorBudgetBurnsFast
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'grpc_server_handled_total{job="holdfast", instance="n1", grpc_service="etcdserverpb.KV", grpc_type="unary", grpc_method="Put", grpc_code="OK"}', values: "0+9800x99" }
      - { series: 'grpc_server_handled_total{job="holdfast", instance="n1", grpc_service="etcdserverpb.KV", grpc_type="unary", grpc_method="Put", grpc_code="Unavailable"}', values: "0+200x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 90m
        exp_samples: [{ labels: '{alertname="HoldfastErrorBudgetBurnsFast"}', value: 1 }, { labels: '{alertname="HoldfastErrorBudgetBurns"}', value: 1 }]
  - name: HoldfastErrorBudgetBurns
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'grpc_server_handled_total{job="holdfast", instance="n1", grpc_service="etcdserverpb.KV", grpc_type="unary", grpc_method="Put", grpc_code="OK"}', values: "0+9980x99" }
      - { series: 'grpc_server_handled_total{job="holdfast", instance="n1", grpc_service="etcdserverpb.KV", grpc_type="unary", grpc_method="Put", grpc_code="Unavailable"}', values: "0+20x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 90m
        exp_samples: [{ labels: '{alertname="HoldfastErrorBudgetBurns"}', value: 1 }]
  - name: HoldfastLatencyBudgetBurnsFast
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'grpc_server_handling_seconds_bucket{job="holdfast", instance="n1", grpc_service="etcdserverpb.KV", grpc_type="unary", grpc_method="Put", le="0.2048"}', values: "0+8000x99" }
      - { series: 'grpc_server_handling_seconds_count{job="holdfast", instance="n1", grpc_service="etcdserverpb.KV", grpc_type="unary", grpc_method="Put"}', values: "0+10000x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 90m
        exp_samples: [{ labels: '{alertname="HoldfastLatencyBudgetBurnsFast"}', value: 1 }, { labels: '{alertname="HoldfastLatencyBudgetBurns"}', value: 1 }]
  - name: HoldfastLatencyBudgetBurns
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'grpc_server_handling_seconds_bucket{job="holdfast", instance="n1", grpc_service="etcdserverpb.KV", grpc_type="unary", grpc_method="Put", le="0.2048"}', values: "0+9800x99" }
      - { series: 'grpc_server_handling_seconds_count{job="holdfast", instance="n1", grpc_service="etcdserverpb.KV", grpc_type="unary", grpc_method="Put"}', values: "0+10000x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 90m
        exp_samples: [{ labels: '{alertname="HoldfastLatencyBudgetBurns"}', value: 1 }]
  - name: HoldfastLeaderFlapping
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_leader_changes_seen_total{job="holdfast", instance="n1"}', values: "0+9x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastLeaderFlapping"}', value: 1 }]
  - name: HoldfastSlowFsync
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="holdfast", instance="n1", le="0.1"}', values: "0x99" }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="holdfast", instance="n1", le="1"}', values: "0+9x99" }
      - { series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="holdfast", instance="n1", le="+Inf"}', values: "0+9x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastSlowFsync"}', value: 1 }]
  - name: HoldfastDiskStalled
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_node_state{job="holdfast", instance="n1", state="disk-stalled"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastDiskStalled"}', value: 1 }]
  - name: HoldfastReadStalled
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_node_state{job="holdfast", instance="n1", state="read-stalled"}', values: "1 0 1 1 0 1 1 0" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 7m
        exp_samples: [{ labels: '{alertname="HoldfastReadStalled"}', value: 1 }]
  - name: HoldfastCallMemoryShort
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_cluster{job="holdfast", instance="n2", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_memory_used_bytes{job="holdfast", instance="n1", share="calls"}', values: "90x5" }
      - { series: 'holdfast_memory_max_bytes{job="holdfast", instance="n1", share="calls"}', values: "100x5" }
      - { series: 'holdfast_connections_closed_total{job="holdfast", instance="n2", port="client", reason="call_memory"}', values: "0 1x4" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples: [{ labels: '{alertname="HoldfastCallMemoryShort"}', value: 2 }]
  - name: HoldfastQuotaNearlyFull
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_mvcc_db_total_size_in_bytes{job="holdfast", instance="n1"}', values: "90x99" }
      - { series: 'etcd_server_quota_backend_bytes{job="holdfast", instance="n1"}', values: "100x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastQuotaNearlyFull"}', value: 1 }]
  - name: HoldfastNoSpace
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_node_state{job="holdfast", instance="n1", state="no-space"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastNoSpace"}', value: 1 }]
  - name: HoldfastDiskShort
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_disk_missing_bytes{job="holdfast", instance="n1"}', values: "9x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastDiskShort"}', value: 1 }]
  - name: HoldfastDiskFull
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_node_state{job="holdfast", instance="n1", state="disk-full"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastDiskFull"}', value: 1 }]
  - name: HoldfastWalCorrupt
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_wal_corrupt_entries{job="holdfast", instance="n1"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastWalCorrupt"}', value: 1 }]
  - name: HoldfastStateCorrupt
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_node_state{job="holdfast", instance="n1", state="state-corrupt"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastStateCorrupt"}', value: 1 }]
  - name: HoldfastDamageRepaired
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_repaired_states_total{job="holdfast", instance="n1"}', values: "0+9x99" }
      - { series: 'holdfast_repaired_entries_total{job="holdfast", instance="n1"}', values: "0x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastDamageRepaired"}', value: 1 }]
  - name: HoldfastStateNotVerified
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_state_verified_timestamp_seconds{job="holdfast", instance="n1"}', values: "-200000x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 90m
        exp_samples: [{ labels: '{alertname="HoldfastStateNotVerified"}', value: 1 }]
  - name: HoldfastMembersDiffer
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_scrub_unequal_members{job="holdfast", instance="n1"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 90m
        exp_samples: [{ labels: '{alertname="HoldfastMembersDiffer"}', value: 1 }]
  - name: HoldfastNotCompared
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_scrub_completed_timestamp_seconds{job="holdfast", instance="n1"}', values: "-300000x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 90m
        exp_samples: [{ labels: '{alertname="HoldfastNotCompared"}', value: 1 }]
  - name: HoldfastQuorumCriticalZone
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_cluster{job="holdfast", instance="n2", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_cluster{job="holdfast", instance="n3", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="n1"}', values: "0x99" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="n2"}', values: "0x99" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="n3"}', values: "0x99" }
      - { series: 'holdfast_quorum_critical_zones{job="holdfast", instance="n1"}', values: "1x99" }
      - { series: 'holdfast_voters{job="holdfast", instance="n1"}', values: "3x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastQuorumCriticalZone"}', value: 1 }]
  - name: HoldfastReadsFail
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_read_indexes_failed_total{job="holdfast", instance="n1"}', values: "0+9x99" }
      - { series: 'etcd_server_has_leader{job="holdfast", instance="n1"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastReadsFail"}', value: 1 }]
  - name: HoldfastMemberLags
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_cluster{job="holdfast", instance="n2", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_proposals_applied_total{job="holdfast", instance="n1"}', values: "0x99" }
      - { series: 'etcd_server_proposals_applied_total{job="holdfast", instance="n2"}', values: "9000x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastMemberLags"}', value: 1 }]
  - name: HoldfastCertificateExpires
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_tls_certificate_expiry_timestamp_seconds{job="holdfast", instance="n1"}', values: "90000x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastCertificateExpires"}', value: 1 }]
  - name: HoldfastCertificateExpired
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_tls_certificate_expiry_timestamp_seconds{job="holdfast", instance="n1"}', values: "60x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastCertificateExpired"}', value: 1 }, { labels: '{alertname="HoldfastCertificateExpires"}', value: 1 }]
  - name: HoldfastCertificateBroken
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_tls_reload_failures_total{job="holdfast", instance="n1"}', values: "0+9x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastCertificateBroken"}', value: 1 }]
  - name: HoldfastLogLinesLost
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_log_lines_lost_total{job="holdfast", instance="n1"}', values: "0+9x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastLogLinesLost"}', value: 1 }]
  - name: HoldfastClientsRejected
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_connections_closed_total{job="holdfast", instance="n1", reason="rejected"}', values: "0+9x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastClientsRejected"}', value: 1 }]
  - name: HoldfastAcceptFails
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_accept_failures_total{job="holdfast", instance="n1"}', values: "0+9x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastAcceptFails"}', value: 1 }]
  - name: HoldfastRestarts
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'process_start_time_seconds{job="holdfast", instance="n1"}', values: "0+9x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastRestarts"}', value: 1 }]
  - name: HoldfastArchiveLags
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_archive_lag_seconds{job="holdfast", instance="n1"}', values: "60x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastArchiveLags"}', value: 1 }]
  - name: HoldfastArchiveStopped
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_archive_lag_seconds{job="holdfast", instance="n1"}', values: "900x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastArchiveStopped"}', value: 1 }, { labels: '{alertname="HoldfastArchiveLags"}', value: 1 }]
  - name: HoldfastArchiveGap
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_archive_gap_timestamp_seconds{job="holdfast", instance="n1"}', values: "5000x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 90m
        exp_samples: [{ labels: '{alertname="HoldfastArchiveGap"}', value: 1 }]
  - name: HoldfastArchiveNotRestorable
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_archive_restorable{job="holdfast", instance="n1"}', values: "0x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastArchiveNotRestorable"}', value: 1 }]
  - name: HoldfastArchiveMaintenanceFails
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x400" }
      - { series: 'holdfast_archive_maintenance_failures_total{job="holdfast", instance="n1"}', values: "0+1x400" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 380m
        exp_samples: [{ labels: '{alertname="HoldfastArchiveMaintenanceFails"}', value: 1 }]
  - name: HoldfastDrillFailed
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_archive_drill_failed{job="holdfast", instance="n1"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastDrillFailed"}', value: 1 }]
  - name: HoldfastDrillOverdue
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_archive_drill_success_timestamp_seconds{job="holdfast", instance="n1"}', values: "-700000x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 90m
        exp_samples: [{ labels: '{alertname="HoldfastDrillOverdue"}', value: 1 }]
  - name: HoldfastSecondaryLags
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n1"}', values: "1x99" }
      - { series: 'holdfast_replication_role{job="holdfast", instance="n1", role="secondary"}', values: "1x99" }
      - { series: 'holdfast_replication_lag_seconds{job="holdfast", instance="n1"}', values: "3660x99" }
      - { series: 'holdfast_replication_delay_seconds{job="holdfast", instance="n1"}', values: "3600x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastSecondaryLags"}', value: 1 }]
  - name: HoldfastSecondaryStalled
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n1"}', values: "1x99" }
      - { series: 'holdfast_replication_role{job="holdfast", instance="n1", role="secondary"}', values: "1x99" }
      - { series: 'holdfast_replication_stalled{job="holdfast", instance="n1"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastSecondaryStalled"}', value: 1 }]
  - name: HoldfastSecondaryDiffers
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n1"}', values: "1x99" }
      - { series: 'holdfast_replication_role{job="holdfast", instance="n1", role="secondary"}', values: "1x99" }
      - { series: 'holdfast_replication_comparison_failed{job="holdfast", instance="n1"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastSecondaryDiffers"}', value: 1 }]
  - name: HoldfastNoPrimary
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n1"}', values: "1x99" }
      - { series: 'holdfast_replication_role{job="holdfast", instance="n1", role="demoted"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastNoPrimary"}', value: 1 }]
  - name: HoldfastClusterSuperseded
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n1"}', values: "1x99" }
      - { series: 'holdfast_replication_role{job="holdfast", instance="n1", role="superseded"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastClusterSuperseded"}', value: 1 }]
  - name: HoldfastTwoPrimaries
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n1"}', values: "1x99" }
      - { series: 'holdfast_replication_role{job="holdfast", instance="n1", role="primary"}', values: "1x99" }
      - { series: 'holdfast_replication_epoch{job="holdfast", instance="n1", origin="x"}', values: "0x99" }
      - { series: 'holdfast_cluster{job="holdfast-west", instance="w1", cluster_id="b"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast-west", instance="w1"}', values: "1x99" }
      - { series: 'holdfast_replication_role{job="holdfast-west", instance="w1", role="primary"}', values: "1x99" }
      - { series: 'holdfast_replication_epoch{job="holdfast-west", instance="w1", origin="x"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastTwoPrimaries"}', value: 2 }]
  - name: HoldfastMigrationLags
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n1"}', values: "1x99" }
      - { series: 'holdfast_migration_phase{job="holdfast", instance="n1", phase="following"}', values: "1x99" }
      - { series: 'holdfast_migration_lag_seconds{job="holdfast", instance="n1"}', values: "60x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastMigrationLags"}', value: 1 }]
  - name: HoldfastMigrationStalled
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n1"}', values: "1x99" }
      - { series: 'holdfast_migration_stalled{job="holdfast", instance="n1"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastMigrationStalled"}', value: 1 }]
  - name: HoldfastMigrationFailed
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n1"}', values: "1x99" }
      - { series: 'holdfast_migration_phase{job="holdfast", instance="n1", phase="failed"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastMigrationFailed"}', value: 1 }]
  - name: HoldfastCutoverStuck
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n1"}', values: "0x99" }
      - { series: 'holdfast_migration_phase{job="holdfast", instance="n1", phase="cutting_over"}', values: "1x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastCutoverStuck"}', value: 1 }]
  - name: HoldfastMigrationUnfinished
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x400" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n1"}', values: "1x400" }
      - { series: 'holdfast_migration_phase{job="holdfast", instance="n1", phase="moved"}', values: "1x400" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 380m
        exp_samples: [{ labels: '{alertname="HoldfastMigrationUnfinished"}', value: 1 }]
  - name: HoldfastOverloaded
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_requests_rejected_total{job="holdfast", instance="n1", priority="p1", reason="overload"}', values: "0+9x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastOverloaded"}', value: 1 }]
  - name: HoldfastSwitchOff
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x400" }
      - { series: 'holdfast_switches_off{job="holdfast", instance="n1"}', values: "1x400" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 380m
        exp_samples: [{ labels: '{alertname="HoldfastSwitchOff"}', value: 1 }]
  - name: HoldfastTenantNearlyFull
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_storage_limit_usage_ratio{job="holdfast", instance="n1"}', values: "0.95x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastTenantNearlyFull"}', value: 1 }]
  - name: HoldfastIdempotencyRecordsFull
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_idempotency_record_bytes{job="holdfast", instance="n1", kind="session"}', values: "90x99" }
      - { series: 'holdfast_idempotency_record_max_bytes{job="holdfast", instance="n1"}', values: "100x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="HoldfastIdempotencyRecordsFull"}', value: 1 }]
