//! `/metrics` and the health endpoints.

use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, Program, WAIT_TIMEOUT, find_or_skip, http_get as get, run, until,
};

use super::etcd_process::words;

/// Sum over all labels.
fn value(text: &str, name: &str) -> f64 {
    let values = text.lines().filter_map(|line| {
        let rest = line.strip_prefix(name).filter(|rest| rest.starts_with([' ', '{']))?;
        rest.rsplit(' ').next()?.parse::<f64>().ok()
    });
    let values: Vec<f64> = values.collect();
    assert!(!values.is_empty(), "{name} is missing in\n{text}");
    values.iter().sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_have_etcds_names_and_sane_values() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let client = cluster.client();
    for number in 0..20 {
        client.put(format!("key/{:02}", number % 10), "value").await.expect("a write");
    }
    client.delete("key/00").await.expect("a delete");
    client.get("key/").prefix().await.expect("a read");
    let leader = cluster.wait_leader(None).await;
    let endpoint = cluster.endpoint(leader);
    // Keys are counted in the background after a start.
    until(WAIT_TIMEOUT, "count of keys", || async {
        let keys = value(&get(&endpoint, "/metrics").1, "etcd_debugging_mvcc_keys_total");
        if (keys - 9.0).abs() < 0.5 { Ok(()) } else { Err(format!("{keys} keys")) }
    })
    .await;
    let text = get(&endpoint, "/metrics").1;
    for (name, least, most) in [
        ("etcd_server_has_leader", 1.0, 1.0),
        ("etcd_server_is_leader", 1.0, 1.0),
        ("etcd_mvcc_put_total", 20.0, 20.0),
        ("etcd_mvcc_delete_total", 1.0, 1.0),
        ("etcd_debugging_mvcc_events_total", 21.0, 21.0),
        ("etcd_network_known_peers", 2.0, 2.0),
        ("etcd_network_peer_sent_bytes_total", 100.0, 1e9),
        ("etcd_network_peer_round_trip_time_seconds_count", 1.0, 1e9),
        ("etcd_disk_wal_fsync_duration_seconds_count", 1.0, 1e9),
        ("etcd_disk_backend_commit_duration_seconds_count", 1.0, 1e9),
        ("etcd_mvcc_db_total_size_in_bytes", 1.0, 1e9),
        ("etcd_server_quota_backend_bytes", 8589934592.0, 8589934592.0),
        ("process_resident_memory_bytes", 1e6, 1e12),
    ] {
        let found = value(&text, name);
        assert!((least..=most).contains(&found), "{name} is {found}, expected {least} to {most}");
    }
    let follower = cluster.endpoint((leader + 1) % 3);
    assert!(value(&get(&follower, "/metrics").1, "etcd_network_peer_received_bytes_total") > 100.0);
    if let Some(promtool) = find_or_skip(Program::Promtool) {
        let ran = run(&promtool, &words(&["check", "metrics"]), &text, Duration::from_secs(60));
        // 3: promtool objects to some of etcd's names. 1: it could not parse the text.
        assert!(matches!(ran.code, Some(0 | 3)), "{}", ran.combined_output());
        let ours = ran.err().lines().filter(|line| !line.starts_with("etcd_")).collect::<Vec<_>>().join("\n");
        assert_eq!(ours, "", "our own names follow the rules");
    }
}

fn deployed(file: &str) -> String {
    format!("{}/../deploy/{file}", env!("CARGO_MANIFEST_DIR"))
}

fn deployed_text(file: &str) -> String {
    std::fs::read_to_string(deployed(file)).expect("a file in deploy")
}

#[test]
fn alerts_fire_when_they_should() {
    let cases = ["alerts-each-test.yaml", "alerts-test.yaml"];
    let cases = cases.map(|file| format!("{}/alerts/{file}", env!("CARGO_MANIFEST_DIR")));
    let each = std::fs::read_to_string(&cases[0]).expect("the cases of the alerts");
    for alert in deployed_text("prometheus/alerts.yaml").split("- alert: ").skip(1) {
        let name = alert.lines().next().unwrap_or_default();
        let has_severity = ["severity: page", "severity: ticket"].iter().any(|label| alert.contains(label));
        let is_complete = ["summary: ", "command: ", "runbook: docs/"].iter().all(|field| alert.contains(field));
        assert!(has_severity && is_complete, "{name} needs a severity, a summary, a command and a runbook");
        assert!(each.contains(&format!("- name: {name}\n")), "{name} has no case in {}", cases[0]);
    }
    let Some(promtool) = find_or_skip(Program::Promtool) else { return };
    for file in cases {
        let ran = run(&promtool, &words(&["test", "rules", &file]), "", Duration::from_secs(300));
        assert_eq!(ran.code, Some(0), "{}", ran.combined_output());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dashboards_and_alerts_use_only_exported_metrics() {
    /// They have no series without TLS. The tests of TLS read them.
    const OF_TLS: &str = "holdfast_tls_";
    let archive = tempfile::tempdir().expect("a temporary folder");
    let spec = ProcessClusterSpec::holdfast(3).flag("--archive-url", format!("file://{}", archive.path().display()));
    let cluster = ProcessCluster::start(&spec).await;
    cluster.client().put("key", "value").await.expect("a write");
    let rules = deployed_text("prometheus/alerts.yaml");
    let dashboards = ["executive", "on-call", "debug"].map(|name| deployed_text(&format!("grafana/{name}.json")));
    for dashboard in &dashboards {
        serde_json::from_str::<serde_json::Value>(dashboard).expect("a dashboard is JSON");
    }
    let queries = dashboards.concat() + &rules;
    let names: Vec<&str> = queries.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | ':')).collect();
    for recorded in names.iter().filter(|name| name.starts_with("holdfast:")) {
        assert!(rules.contains(&format!("record: {recorded}\n")), "no rule records {recorded}");
    }
    let is_metric =
        |name: &&str| ["etcd_", "holdfast_", "grpc_server_", "process_"].iter().any(|it| name.starts_with(it));
    let names: Vec<&str> = names.into_iter().filter(is_metric).filter(|name| !name.starts_with(OF_TLS)).collect();
    until(WAIT_TIMEOUT, "all metrics", || async {
        let text: String = cluster.endpoints().iter().map(|endpoint| get(endpoint, "/metrics").1).collect();
        assert!(text.contains(r#"le="0.2048""#), "the bucket of the latency objective is gone");
        let is_exported = |name: &str| [' ', '{'].iter().any(|end| text.contains(&format!("\n{name}{end}")));
        let missing: Vec<_> = names.iter().filter(|name| !is_exported(name)).collect();
        if missing.is_empty() { Ok(()) } else { Err(format!("not exported: {missing:?}")) }
    })
    .await;
}

/// As in etcd 3.7.4.
#[tokio::test(flavor = "multi_thread")]
async fn probes_answer_as_etcds() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let client = cluster.client();
    client.put("a", "1").await.expect("a write");
    let endpoint = cluster.endpoint(0);
    let query = |path: &str| get(&endpoint, path);
    assert_eq!(query("/health"), (200, r#"{"health":"true","reason":""}"#.to_owned()));
    assert_eq!(query("/health?serializable=true").0, 200);
    assert_eq!(query("/livez"), (200, "ok\n".to_owned()));
    assert_eq!(query("/readyz"), (200, "ok\n".to_owned()));
    assert_eq!(query("/livez?verbose").1, "[+]serializable_read ok\nok\n");
    for check in ["data_corruption", "serializable_read", "linearizable_read", "non_learner"] {
        assert_eq!(query(&format!("/readyz/{check}")), (200, "ok\n".to_owned()), "{check}");
        assert!(query("/readyz?verbose=true").1.contains(&format!("[+]{check} ok\n")), "{check}");
    }
    assert_eq!(query("/readyz/nonsense").0, 404);

    let corrupt = holdfast_client::proto::etcdserverpb::AlarmType::Corrupt;
    let member_id = client.member_list().await.expect("members are listed").members[0].id;
    client.alarm_raise(member_id, corrupt).await.expect("an alarm can be raised");
    assert_eq!(query("/health"), (503, r#"{"health":"false","reason":"ALARM CORRUPT"}"#.to_owned()));
    assert_eq!(query("/health?exclude=CORRUPT").0, 200);
    assert_eq!(query("/livez").0, 200, "a restart would help nothing");
    let (status, body) = query("/readyz");
    assert_eq!(status, 503);
    assert!(body.contains("[-]data_corruption failed: alarm activated: CORRUPT\n"), "{body}");
    assert_eq!(query("/readyz?exclude=data_corruption").0, 200);
    assert_eq!(query("/readyz/data_corruption").0, 503);
    let metrics = query("/metrics").1;
    assert!(metrics.contains("etcd_server_healthcheck{name=\"data_corruption\",type=\"readyz\"} 0"), "{metrics}");
    assert!(metrics.contains("{name=\"serializable_read\",status=\"success\",type=\"livez\"}"), "{metrics}");
    client.alarm_disarm(member_id, corrupt).await.expect("an alarm can be taken back");
    assert_eq!(query("/readyz").0, 200);
}
