//! Finds the programs that tests start.

use std::path::PathBuf;

use super::skip;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    Etcd,
    Etcdctl,
    /// Checks Prometheus rules and metrics.
    Promtool,
}

impl Program {
    fn variable(self) -> &'static str {
        match self {
            Self::Etcd => "HOLDFAST_ETCD_BIN",
            Self::Etcdctl => "HOLDFAST_ETCDCTL_BIN",
            Self::Promtool => "HOLDFAST_PROMTOOL_BIN",
        }
    }

    fn file_name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Etcdctl => "etcdctl",
            Self::Promtool => "promtool",
        }
    }
}

/// The value of its variable, or the first in PATH.
pub fn find(program: Program) -> Option<PathBuf> {
    if let Some(named) = named_by(program.variable()) {
        return Some(named);
    }
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|folder| folder.join(program.file_name())).find(|file| file.is_file())
}

/// Like [`find`], and reports the test as skipped if the program is missing.
pub fn find_or_skip(program: Program) -> Option<PathBuf> {
    let found = find(program);
    if found.is_none() {
        skip(format!("{} is not installed", program.file_name()));
    }
    found
}

/// Only from the variable, such as for a second version.
///
/// # Panics
/// If the variable is not the path of a file.
pub fn named_by(variable: &str) -> Option<PathBuf> {
    let named = PathBuf::from(std::env::var_os(variable)?);
    assert!(named.is_file(), "not a file: {variable}={}", named.display());
    Some(named)
}

/// # Panics
/// If it was not built.
pub fn holdfast_bin() -> PathBuf {
    workspace_binary("HOLDFAST_BIN", "holdfast")
}

/// # Panics
/// If it was not built.
pub fn holdfastctl_bin() -> PathBuf {
    workspace_binary("HOLDFASTCTL_BIN", "holdfastctl")
}

/// The path in the variable, or the file beside this test's folder.
fn workspace_binary(variable: &str, name: &str) -> PathBuf {
    if let Some(named) = named_by(variable) {
        return named;
    }
    let this_test = std::env::current_exe().expect("a running test has a file");
    // Beside this program, or for target/debug/build/<package>/<hash>/out/process in target/debug.
    let built = this_test.ancestors().skip(1).take(5).map(|folder| folder.join(name)).find(|file| file.is_file());
    built.unwrap_or_else(|| {
        panic!(
            "{name} not found beside {}; run `cargo build --workspace --bins`, or set {variable}",
            this_test.display()
        )
    })
}
