//! Errors that end a benchmark without results.

use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error("interrupted; started servers were stopped")]
    Interrupted,
    #[error("runtime start failed: {0}")]
    Runtime(#[source] io::Error),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{file_system} folder: {}, fsync costs nothing there; use --folder on a disk", path.display())]
    NotADisk { path: PathBuf, file_system: String },
    #[error("not found: {what}; {hint}")]
    NoServer { what: &'static str, hint: &'static str },
    #[error("unknown workload: {name}; use one of {known}")]
    UnknownWorkload { name: String, known: String },
    #[error("nothing to measure: none of these features has one of these interfaces")]
    NoCase,
    #[error("program is a script: {}, its CPU time is not the server's; name the binary", path.display())]
    Wrapper { path: PathBuf },
    #[error("server exited: {name} ({status}); the end of its log:\n{log}")]
    Ended { name: String, status: String, log: String },
    #[error("server not ready: {name}, after {seconds} s ({why}); the end of its log:\n{log}")]
    NotReady { name: String, seconds: u64, why: String, log: String },
    #[error("disk too small: {free_mib} MiB free, {needed_mib} MiB needed; use fewer --keys, or another --folder")]
    NoSpace { free_mib: u64, needed_mib: u64 },
    #[error("machine short of {what}: less than {reserve_mib} MiB left")]
    Shortage { what: &'static str, reserve_mib: u64 },
    #[error("proxy failed: {0}")]
    Proxy(#[source] io::Error),
    #[error("{what} at {url}: {why}")]
    Call { what: &'static str, url: String, why: String },
    #[error("wrong answer: {server}, {what}")]
    WrongAnswer { server: String, what: String },
    #[error("JSON encoding failed: {0}")]
    Json(#[source] serde_json::Error),
    #[error("load generator task failed: {0}")]
    Task(#[from] tokio::task::JoinError),
}

impl BenchError {
    pub(super) fn call(what: &'static str, url: &str, why: impl ToString) -> Self {
        Self::Call { what, url: url.to_owned(), why: why.to_string() }
    }
}
