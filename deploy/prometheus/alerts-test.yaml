# promtool test rules deploy/prometheus/alerts-test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 15s

tests:
  - name: a store that is away is reported within a minute, and again after ten
    interval: 15s
    input_series:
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
      - { series: 'holdfast_archive_drill_failed{job="holdfast", instance="n1"}', values: "1x5 0x5" }
      - { series: 'holdfast_archive_drill_success_timestamp_seconds{job="holdfast"}', values: "-690600x90" }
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
