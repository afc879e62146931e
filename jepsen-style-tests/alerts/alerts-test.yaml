# promtool test rules jepsen-style-tests/alerts/alerts-test.yaml
rule_files: [../../deploy/prometheus/alerts.yaml]
evaluation_interval: 15s

tests:
  - name: a store that is away is reported within a minute, and again after ten
    interval: 15s
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_archive_lag_seconds{job="holdfast", instance="n1"}', values: "0.5 0.5 1+15x60" }
    promql_expr_test:
      - { expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 30s, exp_samples: [] }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 75s
        exp_samples: [{ labels: '{alertname="HoldfastArchiveLags"}', value: 1 }]
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="HoldfastArchiveLags"}', value: 1 }
          - { labels: '{alertname="HoldfastArchiveStopped"}', value: 1 }

  - name: a gap is reported for an hour, and a missing base until there is one
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_archive_gap_timestamp_seconds{job="holdfast", instance="n1"}', values: "60x90" }
      - { series: 'holdfast_archive_restorable{job="holdfast", instance="n1"}', values: "0x30 1x60" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="HoldfastArchiveGap"}', value: 1 }
          - { labels: '{alertname="HoldfastArchiveNotRestorable"}', value: 1 }
      - { expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 65m, exp_samples: [] }

  - name: a failed drill is reported at once, and none that passed after eight days
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_archive_drill_failed{job="holdfast", instance="n1"}', values: "1x5 0x5" }
      - { series: 'holdfast_archive_drill_success_timestamp_seconds{job="holdfast", instance="n1"}', values: "-690600x90" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 1m
        exp_samples: [{ labels: '{alertname="HoldfastDrillFailed"}', value: 1 }]
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 75m
        exp_samples: [{ labels: '{alertname="HoldfastDrillOverdue"}', value: 1 }]

  - name: damage is reported although it was repaired in seconds
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_cluster{job="holdfast", instance="n2", cluster_id="a"}', values: "1x99" }
      - { series: 'holdfast_repaired_states_total{job="holdfast", instance="n1"}', values: "0x9 1x30" }
      - { series: 'holdfast_repaired_entries_total{job="holdfast", instance="n1"}', values: "0x40" }
      - { series: 'holdfast_repaired_states_total{job="holdfast", instance="n2"}', values: "0x40" }
      # Repaired during the start, before the first scrape.
      - { series: 'holdfast_repaired_entries_total{job="holdfast", instance="n2"}', values: "_x10 3x30" }
    promql_expr_test:
      - { expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 5m, exp_samples: [] }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 12m
        exp_samples: [{ labels: '{alertname="HoldfastDamageRepaired"}', value: 2 }]

  - name: overload and full records are reported after five minutes, a switch after six hours, a rate limit never
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x400" }
      - { series: 'holdfast_requests_rejected_total{job="holdfast", instance="n1", priority="p1", reason="overload"}', values: "0+9x10 90x400" }
      - { series: 'holdfast_requests_rejected_total{job="holdfast", instance="n1", priority="p2", reason="rate_limit"}', values: "0+9x400" }
      - { series: 'holdfast_storage_limit_usage_ratio{job="holdfast", instance="n1"}', values: "0.95x10 0.5x400" }
      - { series: 'holdfast_switches_off{job="holdfast", instance="n1", feature="tenant"}', values: "1x400" }
      - { series: 'holdfast_idempotency_record_bytes{job="holdfast", instance="n1", kind="session"}', values: "90x10 10x400" }
      - { series: 'holdfast_idempotency_record_max_bytes{job="holdfast", instance="n1"}', values: "100x400" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="HoldfastOverloaded"}', value: 1 }
          - { labels: '{alertname="HoldfastTenantNearlyFull"}', value: 1 }
          - { labels: '{alertname="HoldfastIdempotencyRecordsFull"}', value: 1 }
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 370m
        exp_samples: [{ labels: '{alertname="HoldfastSwitchOff"}', value: 1 }]

  - name: a cluster without any usable voter has no quorum
    interval: 15s
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n4", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="n4"}', values: "1x10" }
      - { series: 'holdfast_voters{job="holdfast", instance="n4"}', values: "3x10" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 1m
        exp_samples: [{ labels: '{alertname="HoldfastNoQuorum"}', value: 1 }]

  - name: two clusters in one job, a third in another, and an etcd; the first loses two members, then the last
    interval: 1m
    input_series:
      - { series: 'up{job="holdfast", instance="a1"}', values: "1x39 0x49" }
      - { series: 'holdfast_cluster{job="holdfast", instance="a1", cluster_id="a"}', values: "1x39 stale" }
      - { series: 'holdfast_voters{job="holdfast", instance="a1"}', values: "3x39 stale" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="a1"}', values: "0x39 stale" }
      - { series: 'etcd_server_proposals_applied_total{job="holdfast", instance="a1"}', values: "7x39 stale" }
      - { series: 'up{job="holdfast", instance="a2"}', values: "1x19 0x49" }
      - { series: 'holdfast_cluster{job="holdfast", instance="a2", cluster_id="a"}', values: "1x19 stale" }
      - { series: 'holdfast_voters{job="holdfast", instance="a2"}', values: "3x19 stale" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="a2"}', values: "0x19 stale" }
      - { series: 'etcd_server_proposals_applied_total{job="holdfast", instance="a2"}', values: "7x19 stale" }
      - { series: 'up{job="holdfast", instance="a3"}', values: "1x19 0x49" }
      - { series: 'holdfast_cluster{job="holdfast", instance="a3", cluster_id="a"}', values: "1x19 stale" }
      - { series: 'holdfast_voters{job="holdfast", instance="a3"}', values: "3x19 stale" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="a3"}', values: "0x19 stale" }
      - { series: 'etcd_server_proposals_applied_total{job="holdfast", instance="a3"}', values: "7x19 stale" }
      - { series: 'up{job="holdfast", instance="b1"}', values: "1x59" }
      - { series: 'holdfast_cluster{job="holdfast", instance="b1", cluster_id="b"}', values: "1x59" }
      - { series: 'holdfast_voters{job="holdfast", instance="b1"}', values: "3x59" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="b1"}', values: "0x59" }
      - { series: 'etcd_server_proposals_applied_total{job="holdfast", instance="b1"}', values: "90000x59" }
      - { series: 'up{job="holdfast", instance="b2"}', values: "1x59" }
      - { series: 'holdfast_cluster{job="holdfast", instance="b2", cluster_id="b"}', values: "1x59" }
      - { series: 'holdfast_voters{job="holdfast", instance="b2"}', values: "3x59" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="b2"}', values: "0x59" }
      - { series: 'etcd_server_proposals_applied_total{job="holdfast", instance="b2"}', values: "90000x59" }
      - { series: 'up{job="holdfast", instance="b3"}', values: "1x59" }
      - { series: 'holdfast_cluster{job="holdfast", instance="b3", cluster_id="b"}', values: "1x59" }
      - { series: 'holdfast_voters{job="holdfast", instance="b3"}', values: "3x59" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="b3"}', values: "0x59" }
      - { series: 'etcd_server_proposals_applied_total{job="holdfast", instance="b3"}', values: "90000x59" }
      - { series: 'up{job="staging", instance="c1"}', values: "1x59" }
      - { series: 'holdfast_cluster{job="staging", instance="c1", cluster_id="a"}', values: "1x59" }
      - { series: 'holdfast_voters{job="staging", instance="c1"}', values: "3x59" }
      - { series: 'etcd_server_is_learner{job="staging", instance="c1"}', values: "0x59" }
      - { series: 'etcd_server_proposals_applied_total{job="staging", instance="c1"}', values: "50000x59" }
      - { series: 'up{job="staging", instance="c2"}', values: "1x59" }
      - { series: 'holdfast_cluster{job="staging", instance="c2", cluster_id="a"}', values: "1x59" }
      - { series: 'holdfast_voters{job="staging", instance="c2"}', values: "3x59" }
      - { series: 'etcd_server_is_learner{job="staging", instance="c2"}', values: "0x59" }
      - { series: 'etcd_server_proposals_applied_total{job="staging", instance="c2"}', values: "50000x59" }
      - { series: 'up{job="staging", instance="c3"}', values: "1x59" }
      - { series: 'holdfast_cluster{job="staging", instance="c3", cluster_id="a"}', values: "1x59" }
      - { series: 'holdfast_voters{job="staging", instance="c3"}', values: "3x59" }
      - { series: 'etcd_server_is_learner{job="staging", instance="c3"}', values: "0x59" }
      - { series: 'etcd_server_proposals_applied_total{job="staging", instance="c3"}', values: "50000x59" }
      - { series: 'up{job="holdfast", instance="etcd"}', values: "1x59" }
      - { series: 'etcd_server_is_learner{job="holdfast", instance="etcd"}', values: "0x59" }
      - { series: 'etcd_server_has_leader{job="holdfast", instance="etcd"}', values: "0x59" }
      - { series: 'etcd_server_proposals_applied_total{job="holdfast", instance="etcd"}', values: "999999x59" }
      - { series: 'up{job="etcd", instance="e"}', values: "0x59" }
    promql_expr_test:
      - { expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 18m, exp_samples: [] }
      - expr: 'count by (alertname, job, cluster_id) (ALERTS{alertstate="firing"})'
        eval_time: 35m
        exp_samples:
          - { labels: '{alertname="HoldfastNoQuorum", job="holdfast", cluster_id="a"}', value: 1 }
          - { labels: '{alertname="HoldfastMemberDown", job="holdfast", cluster_id="a"}', value: 2 }
      - expr: 'count by (alertname, job, cluster_id) (ALERTS{alertstate="firing"})'
        eval_time: 58m
        exp_samples:
          - { labels: '{alertname="HoldfastNoQuorum", job="holdfast", cluster_id="a"}', value: 1 }
          - { labels: '{alertname="HoldfastMemberDown", job="holdfast", cluster_id="a"}', value: 3 }

  - name: a cluster that has never answered has no quorum
    interval: 1m
    input_series:
      - { series: 'up{job="holdfast", instance="n1"}', values: "0x9" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="HoldfastNoQuorum"}', value: 1 }
          - { labels: '{alertname="HoldfastMemberDown"}', value: 1 }

  - name: a switchover is not reported, also not by its rejections, a member that is cut off, or an unrelated primary
    interval: 15s
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n1"}', values: "1x99" }
      - { series: 'holdfast_replication_role{job="holdfast", instance="n1", role="primary"}', values: "1x9 0x89" }
      - { series: 'holdfast_replication_role{job="holdfast", instance="n1", role="demoted"}', values: "0x9 1 0x88" }
      - { series: 'holdfast_replication_role{job="holdfast", instance="n1", role="secondary"}', values: "0x10 1x88" }
      - { series: 'holdfast_replication_epoch{job="holdfast", instance="n1", origin="x"}', values: "0x10 1x88" }
      - { series: 'holdfast_replication_lag_seconds{job="holdfast", instance="n1"}', values: "0x10 8x88" }
      - { series: 'holdfast_replication_delay_seconds{job="holdfast", instance="n1"}', values: "0x99" }
      - { series: 'grpc_server_handled_total{job="holdfast", instance="n1", grpc_code="OK", grpc_service="etcdserverpb.KV"}', values: "0+100x9 900x89" }
      - { series: 'grpc_server_handled_total{job="holdfast", instance="n1", grpc_code="Unavailable", grpc_service="etcdserverpb.KV"}', values: "0x9 100x89" }
      - { series: 'holdfast_cluster{job="holdfast", instance="n2", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n2"}', values: "0x99" }
      - { series: 'holdfast_replication_role{job="holdfast", instance="n2", role="demoted"}', values: "0x9 1x89" }
      - { series: 'holdfast_cluster{job="holdfast-west", instance="w1", cluster_id="b"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast-west", instance="w1"}', values: "1x99" }
      - { series: 'holdfast_replication_role{job="holdfast-west", instance="w1", role="primary"}', values: "0x8 1x90" }
      - { series: 'holdfast_replication_epoch{job="holdfast-west", instance="w1", origin="x"}', values: "0x8 1x90" }
      - { series: 'holdfast_cluster{job="holdfast-other", instance="o1", cluster_id="c"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast-other", instance="o1"}', values: "1x99" }
      - { series: 'holdfast_replication_role{job="holdfast-other", instance="o1", role="primary"}', values: "1x99" }
      - { series: 'holdfast_replication_epoch{job="holdfast-other", instance="o1", origin="y"}', values: "0x99" }
    promql_expr_test:
      - { expr: 'count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[1h]))', eval_time: 20m, exp_samples: [] }

  - name: the loss of the primary pages, although the secondary finds no problem
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x99" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n1"}', values: "1x99" }
      - { series: 'holdfast_replication_role{job="holdfast", instance="n1", role="secondary"}', values: "1x99" }
      - { series: 'holdfast_replication_lag_seconds{job="holdfast", instance="n1"}', values: "5+60x99" }
      - { series: 'holdfast_replication_delay_seconds{job="holdfast", instance="n1"}', values: "0x99" }
      - { series: 'holdfast_replication_stalled{job="holdfast", instance="n1"}', values: "0x99" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples: [{ labels: '{alertname="HoldfastSecondaryLags"}', value: 1 }]
      - expr: 'count by (alertname) (ALERTS{alertstate="firing", severity="page"})'
        eval_time: 11m
        exp_samples: [{ labels: '{alertname="HoldfastSecondaryStalled"}', value: 1 }]

  - name: a migration is not reported, also not by a long copy, a member that is cut off, or the fence of a prefix
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster{job="holdfast", instance="n1", cluster_id="a"}', values: "1x500" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n1"}', values: "1x500" }
      - { series: 'holdfast_migration_phase{job="holdfast", instance="n1", phase="copying"}', values: "1x19 0x480" }
      - { series: 'holdfast_migration_phase{job="holdfast", instance="n1", phase="following"}', values: "0x19 1x19 0x460" }
      - { series: 'holdfast_migration_phase{job="holdfast", instance="n1", phase="cutting_over"}', values: "0x39 1 0x459" }
      - { series: 'holdfast_migration_phase{job="holdfast", instance="n1", phase="moved"}', values: "0x40 1x59 0x399" }
      - { series: 'holdfast_migration_phase{job="holdfast", instance="n1", phase="finished"}', values: "0x100 1x399" }
      - { series: 'holdfast_migration_lag_seconds{job="holdfast", instance="n1"}', values: "0+60x19 2x19 0x460" }
      - { series: 'holdfast_migration_stalled{job="holdfast", instance="n1"}', values: "0x29 1 0x469" }
      - { series: 'holdfast_switches_off{job="holdfast", instance="n1", feature="prefix-writes"}', values: "1x500" }
      - { series: 'holdfast_cluster{job="holdfast", instance="n2", cluster_id="a"}', values: "1x500" }
      - { series: 'etcd_server_is_leader{job="holdfast", instance="n2"}', values: "0x500" }
      - { series: 'holdfast_migration_phase{job="holdfast", instance="n2", phase="cutting_over"}', values: "0x39 1x460" }
      - { series: 'holdfast_migration_stalled{job="holdfast", instance="n2"}', values: "0x39 1x460" }
    promql_expr_test:
      - { expr: 'count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[9h]))', eval_time: 8h, exp_samples: [] }
