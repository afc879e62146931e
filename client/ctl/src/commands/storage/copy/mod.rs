//! `export` and `import`: the keys of a prefix as JSON lines.
//!
//! Both resume without a state file. An export continues after the last whole line of its file, at the revision in the
//! first. An import skips the keys that have their value already. `lines` has the format.
//!
//! With `--prefix`, `import` loads a `configuration` instead.

mod configuration;
pub(crate) mod export;
pub(crate) mod import;
mod lines;
mod output;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use holdfast_backup::ProgressLine;
use holdfast_client::proto::mvccpb::KeyValue;
use holdfast_client::proto::parse_size;
use holdfast_client::proto::v1::BackupProgress;
use holdfast_client::{Client, Priority};

use crate::failure::Failure;
use crate::flags::values::positive_duration;
use crate::interruption::Interruptions;
use crate::output::counted;
use crate::session::Session;

#[derive(Clone, Copy, Debug, Args)]
struct PaceArgs {
    /// Bytes of keys and values per second; 0 is no limit
    #[arg(long, default_value = "10MiB", value_name = "SIZE", value_parser = parse_size)]
    rate: u64,
    /// How long to repeat a request while the cluster is overloaded or does not answer
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = positive_duration)]
    timeout: Duration,
}

/// Limits the bytes per second. Time in which nothing was sent gives no credit, so no burst follows an overload.
struct RateLimit {
    bytes_per_s: u64,
    next_request_at: Instant,
}

impl RateLimit {
    fn new(bytes_per_s: u64) -> Self {
        Self { bytes_per_s, next_request_at: Instant::now() }
    }

    /// Waits until the bytes of the previous request are within the rate.
    async fn wait(&mut self) {
        if self.next_request_at > Instant::now() {
            tokio::time::sleep_until(self.next_request_at.into()).await;
        } else {
            self.next_request_at = Instant::now();
        }
    }

    fn charge(&mut self, bytes: u64) {
        if self.bytes_per_s > 0 {
            self.next_request_at += Duration::from_secs_f64(bytes as f64 / self.bytes_per_s as f64);
        }
    }
}

/// Shows keys and throughput on standard error.
struct Progress {
    line: ProgressLine,
    begun: Instant,
    bytes: u64,
}

impl Progress {
    fn new() -> Self {
        Self { line: ProgressLine::new(), begun: Instant::now(), bytes: 0 }
    }

    fn advance(&mut self, bytes: u64, keys_done: u64, keys_total: Option<u64>) {
        self.bytes += bytes;
        let step = match keys_total {
            Some(total) => format!("{keys_done} of {}", counted(total, "key")),
            None => counted(keys_done, "key"),
        };
        let step_elapsed_ms = self.begun.elapsed().as_millis() as u64;
        self.line.show(&BackupProgress { step, done_bytes: self.bytes, total_bytes: 0, step_elapsed_ms });
    }
}

/// With the lowest priority, unless `--priority` sets another.
fn bulk_client(session: &Session) -> Client {
    session.globals.request.apply(session.client.with_priority(Priority::P2))
}

/// `None` for the standard stream, which `-` also names.
fn named_file(argument: Option<&PathBuf>) -> Option<&Path> {
    argument.map(PathBuf::as_path).filter(|path| *path != Path::new("-"))
}

fn size_of_pair(kv: &KeyValue) -> u64 {
    (kv.key.len() + kv.value.len()) as u64
}

/// Runs `work` until it ends or a signal arrives, so that the caller can report how to resume.
async fn until_interrupted(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let mut interruptions = Interruptions::listen()?;
    tokio::select! {
        biased;
        _ = interruptions.next() => Err(Failure::by_signal()),
        result = work => result,
    }
}
