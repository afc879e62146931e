//! Golden scripts: commands, each followed by its expected output.
//!
//! ```text
//! # A comment.
//! put a 1
//! get a
//! ---
//! rev 2
//! ...
//! ```
//!
//! An indented line continues the previous one. `---` ends a block of commands, an empty line its output.
//! `UPDATE_GOLDEN=1` overwrites the output: review the diff.

// Scripts are files of the repository.
#![allow(clippy::disallowed_methods)]

use std::fs;
use std::path::{Path, PathBuf};

use super::fixture::StateFixture;

#[test]
fn mvcc_scenarios() {
    run_directory("mvcc");
}

#[test]
fn txn_scenarios() {
    run_directory("txn");
}

#[test]
fn lease_scenarios() {
    run_directory("lease");
}

#[test]
fn guard_scenarios() {
    run_directory("guard");
}

#[test]
fn auth_scenarios() {
    run_directory("auth");
}

fn run_directory(name: &str) {
    let root =
        std::env::var("HOLDFAST_SCRIPTS").unwrap_or(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts").into());
    let directory = Path::new(&root).join(name);
    let entries = fs::read_dir(&directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    let mut scripts: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    scripts.sort();
    assert!(!scripts.is_empty(), "no scripts in {}", directory.display());
    let is_update = std::env::var_os("UPDATE_GOLDEN").is_some();
    for path in scripts {
        let golden = fs::read_to_string(&path).unwrap();
        let output = run_script(&golden);
        if is_update {
            fs::write(&path, output).unwrap();
        } else {
            assert!(golden == output, "{}\n{}", path.display(), first_difference(&golden, &output));
        }
    }
}

fn run_script(golden: &str) -> String {
    let mut fixture = StateFixture::new();
    let mut output = String::new();
    let mut command = String::new();
    let mut answers = String::new();
    let mut in_answers = false;
    for line in golden.lines().chain([""]) {
        let is_end = line.is_empty();
        if in_answers && !is_end {
            continue;
        }
        let continues = line.starts_with(' ');
        if !command.is_empty() && !continues {
            answers += &fixture.run(&std::mem::take(&mut command));
        }
        if line == "---" {
            in_answers = true;
            output += &format!("---\n{answers}");
            answers.clear();
            continue;
        }
        if !is_end && !line.starts_with('#') {
            command += line;
        }
        assert!(!is_end || answers.is_empty() || in_answers, "a block without '---' answered:\n{answers}");
        in_answers = false;
        output += line;
        output.push('\n');
    }
    let end = output.trim_end().len();
    output.truncate(end);
    output + "\n"
}

fn first_difference(golden: &str, output: &str) -> String {
    let lines = golden.lines().chain(std::iter::repeat("(end)")).zip(output.lines().chain(std::iter::repeat("(end)")));
    let (number, (expected, found)) = lines.enumerate().find(|(_, (a, b))| a != b).expect("the texts differ");
    format!("line {}\n  golden: {expected}\n  played: {found}\nUPDATE_GOLDEN=1 accepts what was played", number + 1)
}
