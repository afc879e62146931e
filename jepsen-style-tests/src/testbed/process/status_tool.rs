//! `holdfastctl status` and the alerts, as an operator sees them.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use super::{Program, WAIT_TIMEOUT, find_or_skip, holdfastctl_bin, run, try_http_get, until};

const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/prometheus/alerts.yaml");

/// Repeats the command until it ends in time with `code`, and its output has all `texts`. `flags` come before `status`.
pub async fn expect_status(flags: &[String], code: i32, texts: &[&str]) -> String {
    let args = [flags, &["status".to_owned()]].concat();
    let what = format!("status {code} with {texts:?}");
    let output = until(WAIT_TIMEOUT, &what, || async {
        let begun = Instant::now();
        let ran = tokio::task::block_in_place(|| run(&holdfastctl_bin(), &args, "", WAIT_TIMEOUT));
        let (took, output) = (begun.elapsed(), ran.combined_output());
        let is_expected = ran.code == Some(code) && texts.iter().all(|text| output.contains(text));
        if is_expected && took <= ANSWER_TIME_MAX { Ok(ran.out()) } else { Err(format!("after {took:?}: {output}")) }
    });
    let output = output.await;
    println!("{output}");
    output
}

/// The metrics of a member as promtool's input: they keep their present values. Its clock starts at 0.
fn series_of(endpoint: &str) -> Vec<Value> {
    let text = try_http_get(endpoint, "/metrics", ANSWER_TIME_MAX).map(|(_, text)| text);
    let text = text.map_or_else(|_| "up 0".to_owned(), |text| format!("up 1\n{text}"));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    let series = |line: &str| {
        let (series, value) = line.rsplit_once(' ')?;
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        let shift = if name.ends_with("_timestamp_seconds") { now } else { 0.0 };
        let values = format!("{}+0x60", value.parse::<f64>().ok()? - shift);
        Some(json!({ "series": format!("{name}{{job=\"holdfast\",instance={endpoint:?},{labels}"), "values": values }))
    };
    text.lines().filter(|line| !line.starts_with('#') && !line.contains("_bucket{")).filter_map(series).collect()
}

/// If the members stay as they are, no alert fires before `alert`, and its runbook is a section that `status` names.
/// `endpoints` serve the metrics of all members.
pub async fn expect_first_alert(endpoints: &[String], alert: &str, status: &str) {
    let rules = std::fs::read_to_string(RULES).expect("the alerts");
    let rule = rules.split_once(&format!("alert: {alert}\n")).expect("an alert of this name").1;
    let runbook = rule.lines().find_map(|line| line.trim().strip_prefix("runbook: ")).expect("a runbook");
    assert!(status.contains(runbook), "{alert} leads to {runbook}, unlike: {status}");

    let Some(promtool) = find_or_skip(Program::Promtool) else { return };
    let fired = "count_over_time(ALERTS{alertstate='firing'}[1h])";
    let first = format!("group by (alertname) ({fired} == scalar(max({fired})))");
    // Lists the first alerts instead if the expected one is not among them.
    let expr = format!("({first}) unless on () (({first}) and on (alertname) ALERTS{{alertname='{alert}'}})");
    let is_firing = format!("group(ALERTS{{alertname='{alert}'}})");
    let checks = json!([
        { "expr": expr, "eval_time": "12m", "exp_samples": [] },
        { "expr": is_firing, "eval_time": "12m", "exp_samples": [{ "labels": "{}", "value": 1 }] },
    ]);
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let args = ["test".to_owned(), "rules".to_owned(), file.path().display().to_string()];
    until(WAIT_TIMEOUT, &format!("{alert} as the first alert"), || async {
        tokio::task::block_in_place(|| {
            let series: Vec<Value> = endpoints.iter().flat_map(|endpoint| series_of(endpoint)).collect();
            let test = json!({ "interval": "15s", "input_series": series, "promql_expr_test": checks });
            let content = json!({ "rule_files": [RULES], "evaluation_interval": "15s", "tests": [test] });
            std::fs::write(file.path(), content.to_string()).expect("a write");
            let ran = run(&promtool, &args, "", WAIT_TIMEOUT);
            if ran.code == Some(0) { Ok(()) } else { Err(ran.combined_output()) }
        })
    })
    .await;
}
