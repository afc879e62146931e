//! Rejected starts, and their error messages.

use std::time::Duration;

use holdfast_jepsen::testbed::process::{CommandOutput, ProcessCluster, ProcessClusterSpec, holdfast_bin, run};

/// The error comes at once.
const LIMIT: Duration = Duration::from_secs(20);
/// For an invalid command line.
const EXIT_USAGE: i32 = 2;

pub fn serve(args: &[&str]) -> CommandOutput {
    let args: Vec<String> = std::iter::once("serve").chain(args.iter().copied()).map(str::to_owned).collect();
    run(&holdfast_bin(), &args, "", LIMIT)
}

/// The command must have failed.
pub fn expect_words(ran: &CommandOutput, words: &[&str]) {
    let output = ran.combined_output();
    assert_ne!(ran.code, Some(0), "expected a failure; output:\n{output}");
    for word in words {
        assert!(output.contains(word), "expected {word:?} in the output:\n{output}");
    }
}

#[test]
fn wrong_settings_name_the_flag_and_what_is_expected() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data_dir = folder.path().join("data").display().to_string();
    let table: [(&[&str], &[&str]); 5] = [
        (&["--election-timeout", "soon"], &["--election-timeout", "soon", "whole number"]),
        (&["--election-timeout", "100"], &["--election-timeout", "--heartbeat-interval"]),
        (&["--listen-client-urls", "127.0.0.1:2379"], &["--listen-client-urls", "127.0.0.1:2379"]),
        (&["--initial-cluster", "other=http://127.0.0.1:2380"], &["--initial-cluster", "default"]),
        (&["--no-such-flag"], &["--no-such-flag"]),
    ];
    for (args, words) in table {
        let mut all = vec!["--data-dir", data_dir.as_str()];
        all.extend(args);
        let ran = serve(&all);
        expect_words(&ran, words);
        assert_eq!(ran.code, Some(EXIT_USAGE), "{args:?}: {}", ran.combined_output());
    }
    assert!(!folder.path().join("data").exists(), "a rejected start leaves nothing behind");
}

#[test]
fn unknown_config_key_is_reported() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("holdfast.yaml");
    std::fs::write(&file, "election-timout: 500\n").expect("a file can be written");
    let ran = serve(&["--config-file", &file.display().to_string()]);
    expect_words(&ran, &["election-timout", "did you mean", "election-timeout"]);
}

pub fn port_in_use(port: u16) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let url = format!("http://127.0.0.1:{port}");
    let data_dir = folder.path().display().to_string();
    let ran = serve(&["--data-dir", &data_dir, "--listen-client-urls", &url, "--advertise-client-urls", &url]);
    expect_words(&ran, &[&url, "listen failed", "free the port"]);
}

#[test]
fn data_dir_that_is_a_file_is_reported() {
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1));
    let file = cluster.folder().join("not-a-directory");
    std::fs::write(&file, "not a directory").expect("a file can be written");
    cluster.set_data_dir(0, file.clone());
    let ran = run(&holdfast_bin(), &cluster.args(0), "", LIMIT);
    expect_words(&ran, &[&file.display().to_string(), "directory unusable"]);
    assert_eq!(std::fs::read_to_string(&file).expect("the file is there"), "not a directory");
}

pub fn data_of_another(cluster: ProcessCluster) {
    let mut args = cluster.args(0);
    let name = cluster.name(0).to_owned();
    // As if two units were mixed up.
    for arg in &mut args {
        *arg = arg.replace(&format!("--name={name}"), "--name=intruder").replace(&format!("{name}="), "intruder=");
        if *arg == name {
            *arg = "intruder".to_owned();
        }
    }
    let ran = run(&holdfast_bin(), &args, "", LIMIT);
    expect_words(&ran, &["member name mismatch", &name, "intruder"]);
}
