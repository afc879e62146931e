//! Generates `docs/reference/metrics.md` from the metrics of a member and an agent. `make reference` rewrites it.

// The test reads and writes a file of the checkout.
#![allow(clippy::disallowed_methods)]

use std::cell::RefCell;
use std::collections::BTreeMap;

use prometheus::core::Collector;

use super::{AgentMetrics, EarlyMetrics, Metrics, NodeLabels, process};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/metrics.md");
const HEAD: &str = "# Metrics

<!-- Generated from node/crates/base/src/metrics by `make reference`. -->

Each member serves these at `/metrics` on its client URLs, and on `--listen-metrics-urls`. Names that do not begin with
`holdfast_` are etcd's. A metric with labels appears when it is first used, and those of the archive only with
`--archive-url`. [Monitoring](../operate/monitoring.md) has the alerts and dashboards.

| metric | type | labels | meaning |
|---|---|---|---|
";

const AGENT_HEAD: &str = "
## The agent

An [agent](../operate/agent.md) serves these, and the `process_` and `os_` metrics above.

| metric | type | labels | meaning |
|---|---|---|---|
";

thread_local! {
    /// The cells after the name. Not taken from the registry, which hides a metric until its labels have values.
    static ROWS: RefCell<BTreeMap<String, String>> = RefCell::default();
}

pub(super) fn record(metric: &dyn Collector) {
    for (description, family) in metric.desc().into_iter().zip(metric.collect()) {
        let constant = description.const_label_pairs.iter().map(|pair| pair.name());
        let labels: Vec<_> = constant.chain(description.variable_labels.iter().map(String::as_str)).collect();
        let kind = format!("{:?}", family.get_field_type()).to_lowercase();
        let cells = format!("{kind} | {} | {}", labels.join(", "), description.help);
        ROWS.with_borrow_mut(|rows| rows.insert(description.fq_name.clone(), cells));
    }
}

fn table(head: &str, rows: &BTreeMap<String, String>) -> String {
    rows.iter().fold(head.to_owned(), |page, (name, cells)| page + &format!("| `{name}` | {cells} |\n"))
}

#[test]
#[cfg(target_os = "linux")]
fn reference_page_lists_all_metrics() {
    let mut metrics = Metrics::new(&NodeLabels { etcd_version: "3.7.0", ..NodeLabels::default() });
    metrics.add_archive();
    metrics.add_early(&EarlyMetrics::default());
    let (mut rows, mut of_process) = (ROWS.take(), String::new());
    process::append(&mut of_process);
    for lines in of_process.split("# HELP ").skip(1) {
        let mut texts = lines.lines();
        let (name, help) = texts.next().unwrap().split_once(' ').unwrap();
        let kind = texts.next().unwrap().rsplit(' ').next().unwrap();
        rows.insert(name.to_owned(), format!("{kind} |  | {help}"));
    }
    AgentMetrics::new("0").render(&Default::default()).unwrap();
    let page = table(HEAD, &rows) + &table(AGENT_HEAD, &ROWS.take());
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(PAGE, &page).unwrap();
    }
    assert!(std::fs::read_to_string(PAGE).unwrap() == page, "{PAGE} is outdated: run `make reference`");
}
