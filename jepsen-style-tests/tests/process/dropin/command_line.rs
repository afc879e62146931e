//! Invalid command lines must fail as with etcd, which is run too where it is installed.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use holdfast_jepsen::testbed::process::{CommandOutput, Program, find_or_skip, run};

use super::etcd_process::{Ports, words};

const LIMIT: Duration = Duration::from_secs(20);

fn run_holdfast(args: &[&str]) -> CommandOutput {
    let folder = tempfile::tempdir().expect("a temporary folder");
    run(&super::link(folder.path()), &words(args), "", LIMIT)
}

/// Command line, exit code, and part of the error message.
const INVALID_COMMAND_LINES: [(&[&str], i32, &str); 12] = [
    (&["--no-such-flag"], 2, "flag provided but not defined: -no-such-flag"),
    (&["-no-such-flag=1"], 2, "flag provided but not defined: -no-such-flag"),
    (&["--name"], 2, "flag needs an argument: -name"),
    (&["--heartbeat-interval=x"], 2, "invalid value \"x\" for flag -heartbeat-interval: "),
    (&["--enable-v2=maybe"], 2, "invalid boolean value \"maybe\" for -enable-v2: parse error"),
    (&["--listen-client-urls=foo"], 2, "invalid value \"foo\" for flag -listen-client-urls: "),
    (&["--initial-cluster-state=bad"], 2, "invalid value \"bad\" for flag -initial-cluster-state: "),
    (&["--=1"], 2, "bad flag syntax: --=1"),
    (&["extra"], 1, "'extra' is not a valid flag"),
    (&["--name", "n1", "extra"], 1, "'extra' is not a valid flag"),
    (&["--data-dir=d", "--election-timeout=100"], 1, "--election-timeout"),
    (&["--config-file=/nonexistent/etcd.yml"], 1, "/nonexistent/etcd.yml"),
];

#[test]
fn invalid_command_lines_fail_like_etcd() {
    let etcd = find_or_skip(Program::Etcd);
    for (args, code, text) in INVALID_COMMAND_LINES {
        let ran = run_holdfast(args);
        assert_eq!(ran.code, Some(code), "{args:?}: {}", ran.combined_output());
        assert!(ran.err().contains(text), "{args:?} should print {text:?}: {}", ran.combined_output());
        if let Some(etcd) = &etcd {
            let ran = run(etcd, &words(args), "", LIMIT);
            assert_eq!(ran.code, Some(code), "etcd {args:?}: {}", ran.combined_output());
            assert!(ran.err().contains(text), "etcd {args:?} reports {text:?}: {}", ran.combined_output());
        }
    }
}

/// For features of etcd that Holdfast lacks, the message must name an alternative.
#[test]
fn unsupported_features_are_rejected_with_alternative() {
    let table: [(&[&str], &str); 5] = [
        (&["--discovery=http://127.0.0.1:1/x"], "--initial-cluster"),
        (&["--discovery-srv=example.com"], "--initial-cluster"),
        (&["--proxy=on"], "v2"),
        (&["gateway"], "not a valid flag"),
        (&["--socket-reuse-port"], "a port of its own"),
    ];
    for (args, text) in table {
        let ran = run_holdfast(args);
        assert_eq!(ran.code, Some(1), "{args:?}: {}", ran.combined_output());
        assert!(ran.err().contains(text), "{args:?} should print {text:?}: {}", ran.combined_output());
    }
}

/// Starting with empty data in place of etcd's would look like data loss.
#[test]
fn etcd_data_dir_is_not_modified() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let snap = folder.path().join("default.etcd").join("member").join("snap");
    std::fs::create_dir_all(&snap).expect("a folder can be made");
    let ran = run_in(folder.path(), &Ports::take());
    assert_eq!(ran.code, Some(1), "{}", ran.combined_output());
    assert!(ran.err().contains("etcd data directory"), "{}", ran.combined_output());
    assert!(!folder.path().join("default.etcd").join("IDENTITY").exists(), "nothing was written there");
}

/// etcd's default directory is a file here, so the start fails and no process is left running.
#[test]
fn data_dir_defaults_to_default_etcd() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    std::fs::write(folder.path().join("default.etcd"), "not a directory").expect("a file can be written");
    let ran = run_in(folder.path(), &Ports::take());
    assert_eq!(ran.code, Some(1), "{}", ran.combined_output());
    assert!(ran.err().contains("default.etcd"), "{}", ran.combined_output());
}

fn run_in(folder: &Path, ports: &Ports) -> CommandOutput {
    let output = Command::new(super::link(folder))
        .args(["--listen-client-urls", &ports.client_url(), "--advertise-client-urls", &ports.client_url()])
        .args(["--listen-peer-urls", &ports.peer_url()])
        .current_dir(folder)
        .env_clear()
        .stdin(Stdio::null())
        .output()
        .expect("the built binary starts");
    CommandOutput { code: output.status.code(), stdout: output.stdout, stderr: output.stderr }
}

#[test]
fn version_and_help_are_shown() {
    for args in [["--version"], ["-version"], ["version"]] {
        let ran = run_holdfast(&args);
        assert_eq!(ran.code, Some(0), "{}", ran.combined_output());
        let out = ran.out();
        let version = out.lines().next().and_then(|line| line.strip_prefix("etcd Version: 3.")).expect("as etcd's");
        assert!(version.split('.').all(|part| part.parse::<u32>().is_ok()), "a plain version: {version}");
    }
    for args in [["--help"], ["-h"], ["help"]] {
        let ran = run_holdfast(&args);
        assert_eq!(ran.code, Some(0), "{}", ran.combined_output());
        for flag in ["--name", "--initial-cluster", "--listen-client-urls", "--experimental-"] {
            assert!(ran.out().contains(flag), "{flag}: {}", ran.combined_output());
        }
    }
}

/// Flag and status in `docs/reference/compatibility.md`. A row may have several flags.
fn rows() -> Vec<(String, String)> {
    let page = include_str!("../../../../docs/reference/compatibility.md");
    let mut rows = Vec::new();
    for line in page.lines().filter(|line| line.starts_with("| `--")) {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let flags = cells[1].split('`').filter_map(|quoted| quoted.strip_prefix("--"));
        rows.extend(flags.map(|flag| (flag.to_owned(), cells[2].to_owned())));
    }
    rows
}

/// Flags must be accepted unless their row has `missing`, and each flag of the installed etcd must have a row.
#[test]
fn flag_table_matches_binary() {
    let rows = rows();
    assert!(rows.len() > 90, "the table was not found");
    for (flag, status) in &rows {
        // `=false` also suits boolean flags; `--version` prevents a start.
        let ran = run_holdfast(&[&format!("--{flag}=false"), "--version"]);
        match status.as_str() {
            "missing" => {}
            "same" | "better" | "supported" | "different" | "ignored" | "rejected" => {
                assert_eq!(ran.code, Some(0), "--{flag} should be {status}: {}", ran.combined_output());
            }
            other => panic!("--{flag}: unknown status {other}"),
        }
    }
    let Some(etcd) = find_or_skip(Program::Etcd) else { return };
    let help = run(&etcd, &words(&["--help"]), "", LIMIT);
    for line in help.combined_output().lines() {
        let Some(flag) = line.strip_prefix("  --").and_then(|rest| rest.split_whitespace().next()) else { continue };
        assert!(rows.iter().any(|(known, _)| known == flag), "etcd has --{flag}, which has no row");
    }
}
