//! Short runs of the benchmarks.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use holdfast_jepsen::testbed::process::{holdfast_bin, run};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the results of a successful run.
fn bench(options: &str, folder: &Path) -> serde_json::Value {
    let json = folder.join("results.json");
    let text = |path: &Path| path.to_str().expect("a path in UTF-8").to_owned();
    let paths = [("--holdfast", text(&holdfast_bin())), ("--folder", text(folder)), ("--json", text(&json))];
    let paths = paths.into_iter().flat_map(|(name, path)| [name.to_owned(), path]);
    let args: Vec<_> = options.split_whitespace().map(str::to_owned).chain(paths).collect();
    let output = run(Path::new(env!("CARGO_BIN_EXE_bench")), &args, "", TIMEOUT);
    assert_eq!(output.code, Some(0), "{}", output.combined_output());

    let record = std::fs::read(&json).expect("a file of results");
    serde_json::from_slice(&record).expect("JSON")
}

#[test]
fn overload_is_served_in_part_and_rejected_in_part() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let options = "overload --only holdfast --load writes --factors 10 --rounds 1 --seconds 2 --keys 100 \
                   --scan-delay-ms 10 --sync-delay-ms 5";
    let phase = &bench(options, folder.path())[0];
    assert!(["served", "rejected"].iter().all(|name| phase["counts"][name].as_u64() > Some(0)), "{phase}");
    assert!(phase["baseline"]["capacity"].as_f64() <= Some(100.0), "each write waits for 10 ms: {phase}");
    assert!(phase["baseline"]["unloaded"]["locks"]["p50_us"].as_u64() >= Some(10_000), "two syncs: {phase}");
}

#[test]
fn history_is_compacted_under_load() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let options = "--only holdfast --no-ceiling --workload put --clients 4 --value-bytes 256 --keys 10 --rounds 1 \
                   --warm-up 0 --seconds 4 --compact-seconds 1";
    let run = &bench(options, folder.path())["runs"][0];
    assert!(matches!(run["compactions"].as_u64(), Some(1..=3)), "{run}");
}

#[test]
fn null_server_is_measured_like_a_store() {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let options = "--only null --workload put --clients 2 --value-bytes 256 --keys 10 --rounds 1 --warm-up 0 \
                   --seconds 0.5";
    let run = &bench(options, folder)["runs"][0];
    assert_eq!(run["kind"], "null", "{run}");
}

#[test]
fn requests_across_zones_take_at_least_a_round_trip() {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let options = "zones --only holdfast --round-trip-ms 10,30 --through follower --clients 2 --keys 10 --rounds 1 \
                   --warm-up 0 --seconds 0.1";
    let record = bench(options, folder);
    let runs = record["runs"].as_array().expect("runs");
    assert_eq!(runs.len(), 4, "a put and a get for each round trip");
    for run in runs {
        let round_trip_ms = run["case"]["round_trip_ms"].as_u64().expect("a round trip");
        assert!(run["measured"]["latency"]["p50_us"].as_u64() >= Some(round_trip_ms * 1000), "{run}");
    }
}

/// The generator checks the keys and the count of each page, and that each watcher gets each event.
#[test]
fn pages_watchers_and_idle_cluster_are_measured() {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let options = "workloads --only holdfast --workload first-page,watch,idle,counter --clients 4 --keys 600 \
                   --rounds 1 --warm-up 0 --seconds 0.2";
    let runs = &bench(options, folder)["runs"];
    let [pages, watchers, idle, counter] = [0, 1, 2, 3].map(|at| &runs[at]["measured"]);
    assert!(pages["latency"]["max_us"].as_u64() > Some(0), "{pages}");
    assert_eq!(watchers["operations"], 4 * 10, "{watchers}");
    assert!(idle["server_cpu_s"].as_f64() > Some(0.0), "{idle}");
    assert!(counter["acknowledged_puts"].as_u64() > Some(0), "{counter}");
}

#[test]
fn every_feature_is_measured_through_every_interface() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let record = bench("features --only holdfast --keys 2000 --security plain --rounds 1 --seconds 0", folder.path());
    let runs = record["runs"].as_array().expect("runs");
    assert!(runs.iter().all(|run| run["rate"]["Ok"].as_f64() > Some(0.0)), "{record}");
    let interfaces = BTreeSet::from_iter(runs.iter().map(|run| run["case"]["interface"].to_string()));
    assert_eq!(interfaces.len(), 6, "{interfaces:?}");
}

#[test]
fn invalid_options_fail_before_a_server_starts() {
    for (options, error) in [
        ("--threads 0", "--threads"),
        ("--feature HashKV --interface json", "nothing to measure"),
        ("--json /no/folder/results.json", "/no/folder"),
    ] {
        let holdfast = holdfast_bin().display().to_string();
        let start =
            ["features", "--only", "holdfast", "--holdfast", &holdfast, "--folder", env!("CARGO_TARGET_TMPDIR")];
        let args: Vec<_> = start.into_iter().chain(options.split(' ')).map(str::to_owned).collect();
        let output = run(Path::new(env!("CARGO_BIN_EXE_bench")), &args, "", TIMEOUT).combined_output();
        assert!(output.contains(error) && !output.contains("filling"), "{output}");
    }
}

#[test]
fn large_run_reaches_the_catch_up_of_a_new_member() {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let options = "large --only holdfast --keys 600 --value-bytes 100 --page 250 --seconds 0.1 --reserve-mib 0";
    let run = &bench(options, folder)["runs"][0];
    let figures = run["figures"].as_array().expect("figures");
    assert_eq!(figures[0], serde_json::json!(["keys loaded", 600.0]));
    assert_eq!(figures[figures.len() - 1][0], "catch-up of an empty member, s", "{run}");
}
