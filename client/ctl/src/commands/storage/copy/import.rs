//! `import`: writes the keys of an export, or of any file in its format.
//!
//! Exit codes: 0 imported; 3 invalid input; 10 some keys were not imported, and the output names them.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal as _, Read, Seek as _};
use std::mem;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use holdfast_admin::OtherKeys;
use holdfast_admin::prelude::*;
use holdfast_admin::{ImportOptions, ImportOutcome};
use holdfast_client::proto::mvccpb::KeyValue;
use holdfast_client::{Client, Error};
use holdfast_proto::text::decoding;

use super::configuration::{FileFormat, Load};
use super::lines::{Line, LineReader, Origin};
use super::output::{ImportTotals, SkippedKey};
use super::{PaceArgs, Progress, RateLimit, bulk_client, named_file, size_of_pair, until_interrupted};
use crate::commands::storage::retry::repeat;
use crate::failure::{Failure, warn};
use crate::flags::values::bytes;
use crate::session::Session;

pub(crate) const HELP: &str = "\
With --prefix, the file is a configuration in JSON, YAML or .env, which is written in one revision or not at all.
Nested names are joined by `/`. --dry-run shows the difference.

Otherwise each key is a line like {\"key\":\"app/mode\",\"value\":\"blue\"}, as `export` writes it.
A file is checked completely before the first write.
Keys that have their value already are skipped, so repeating the command resumes it. Nothing is deleted.
A key with a lease is attached to it, if it exists and the key keeps its name. The keys of locks are skipped.
Exit code 10 if any key was not imported.";

/// Of the keys that are compared and written together. Usually that is one transaction.
const BATCH_KEYS_MAX: usize = 120;
const BATCH_BYTES_MAX: u64 = 1024 * 1024;
/// A low rate gets smaller batches, so that it also holds within a second.
const BATCHES_PER_S_MIN: u64 = 10;

const TRUNCATED: &str = "export truncated: its line {\"end\":...} is missing; complete it with `export --resume`, or \
                         remove its line {\"export\":...} to import the keys that it has";

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// [default: standard input]
    file: Option<PathBuf>,
    /// Load a configuration below this prefix, such as config/
    #[arg(long, conflicts_with_all = ["to_prefix", "without_lease", "rate"])]
    prefix: Option<OsString>,
    /// Of the configuration [default: by the name of the file]
    #[arg(long, requires = "prefix")]
    format: Option<FileFormat>,
    /// Also delete the keys of --prefix that the file lacks, except those with a lease; implies --overwrite
    #[arg(long, requires = "prefix")]
    prune: bool,
    /// Replace the values of keys that exist with another value
    #[arg(long)]
    overwrite: bool,
    /// Import keys that cannot keep their lease, without one; they will not expire
    #[arg(long)]
    without_lease: bool,
    /// Write the keys with this prefix in place of the exported one
    #[arg(long, value_name = "PREFIX")]
    to_prefix: Option<OsString>,
    /// What --to-prefix replaces [default: the prefix of the export]
    #[arg(long, value_name = "PREFIX", requires = "to_prefix")]
    from_prefix: Option<OsString>,
    /// Show what would be imported, and write nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pace: PaceArgs,
}

pub(crate) async fn import(session: &Session, args: ImportArgs) -> Result<(), Failure> {
    session.printer.reject_table()?;
    if args.file.is_none() && io::stdin().is_terminal() {
        return Err(Failure::args("no input; name a file, or redirect standard input"));
    }
    let Some(prefix) = args.prefix.clone().map(bytes) else { return import_lines(session, args).await };
    let load = Load {
        file: named_file(args.file.as_ref()),
        format: args.format,
        prefix,
        other_keys: if args.prune { OtherKeys::Prune } else { OtherKeys::Keep },
        overwrites: args.overwrite || args.prune,
        is_dry_run: args.dry_run,
        timeout: args.pace.timeout,
    };
    load.run(session).await
}

async fn import_lines(session: &Session, args: ImportArgs) -> Result<(), Failure> {
    let mut totals = ImportTotals { is_dry_run: args.dry_run, ..ImportTotals::default() };
    let (reader, keys_total) = match named_file(args.file.as_ref()) {
        Some(path) => open_checked(path, &args)?,
        None => (KeyReader::new(io::stdin(), "standard input".to_owned(), &args), None),
    };
    let imported = until_interrupted(write_keys(session, &args, reader, keys_total, &mut totals)).await;
    if imported.is_err() && !args.dry_run && totals.written() > 0 {
        warn(&format!("IMPORTED IN PART: at least {} keys written. Repeat the command to resume.", totals.written()));
    }
    imported?;
    session.printer.show(&totals)?;
    if totals.skipped() > 0 { Err(Failure::at_risk()) } else { Ok(()) }
}

/// Reads a regular file once to its end, so that an invalid one changes nothing. Returns its number of keys.
fn open_checked(path: &Path, args: &ImportArgs) -> Result<(KeyReader, Option<u64>), Failure> {
    let cannot_read = |error| Failure::file(&format!("cannot read {}", path.display()), &error);
    let reader_of = |file: File| KeyReader::new(file, path.display().to_string(), args);
    let mut file = File::open(path).map_err(cannot_read)?;
    if !file.metadata().map_err(cannot_read)?.is_file() {
        return Ok((reader_of(file), None));
    }
    let (mut reader, mut keys) = (reader_of(file.try_clone().map_err(cannot_read)?), 0);
    while reader.next_key()?.is_some() {
        keys += 1;
    }
    file.rewind().map_err(cannot_read)?;
    Ok((reader_of(file), Some(keys)))
}

async fn write_keys(
    session: &Session,
    args: &ImportArgs,
    reader: KeyReader,
    keys_total: Option<u64>,
    totals: &mut ImportTotals,
) -> Result<(), Failure> {
    let PaceArgs { rate, timeout } = args.pace;
    let options = ImportOptions {
        overwrites: args.overwrite,
        drops_lost_leases: args.without_lease,
        is_copy: args.to_prefix.is_some(),
        is_dry_run: args.dry_run,
    };
    let batch_bytes_max =
        if rate == 0 { BATCH_BYTES_MAX } else { (rate / BATCHES_PER_S_MIN).clamp(1, BATCH_BYTES_MAX) };
    let mut batches = reader.read_in_background(batch_bytes_max);
    let (client, mut limit, mut progress) = (bulk_client(session), RateLimit::new(rate), Progress::new());
    let mut printed = Ok(());
    while let Some(batch) = batches.recv().await.transpose()? {
        limit.wait().await;
        let outcomes = import_batch(&client, &batch, options, timeout).await?;
        for (kv, outcome) in batch.iter().zip(outcomes) {
            totals.record(outcome);
            // Only writes count, so a resumed import soon reaches the place where it stopped.
            if matches!(outcome, ImportOutcome::Created | ImportOutcome::Overwritten) && !args.dry_run {
                limit.charge(size_of_pair(kv));
            }
            // A reader that has left must not interrupt the import.
            if let Some(skipped) = SkippedKey::new(&kv.key, outcome).filter(|_| printed.is_ok()) {
                progress.line.clear();
                printed = session.printer.show(&skipped);
            }
        }
        progress.advance(batch.iter().map(size_of_pair).sum(), totals.keys(), keys_total);
    }
    printed
}

/// A batch needs several requests, and a repetition begins with the first. So after a failure each request waits for up
/// to `timeout`; otherwise the first one could use up a low limit of the cluster every time.
async fn import_batch(
    client: &Client,
    batch: &[KeyValue],
    options: ImportOptions,
    timeout: Duration,
) -> Result<Vec<ImportOutcome>, Error> {
    let mut next = client.clone();
    repeat(timeout, async || mem::replace(&mut next, client.with_timeout(timeout)).import_keys(batch, options).await)
        .await
}

/// The keys of the input, with their new prefix. Fails at the end of an input that is empty or truncated.
struct KeyReader {
    lines: LineReader<Box<dyn BufRead + Send>>,
    from_prefix: Option<Vec<u8>>,
    to_prefix: Option<Vec<u8>>,
    /// Of the export whose end is still to come. The input may have several.
    open_export: Option<Origin>,
    /// The last marker was an end.
    has_ended: bool,
    is_empty: bool,
}

impl KeyReader {
    fn new(input: impl Read + Send + 'static, name: String, args: &ImportArgs) -> Self {
        Self {
            lines: LineReader::new(Box::new(BufReader::new(decoding(input))), name),
            from_prefix: args.from_prefix.clone().map(bytes),
            to_prefix: args.to_prefix.clone().map(bytes),
            open_export: None,
            has_ended: false,
            is_empty: true,
        }
    }

    /// On a thread, because a pipe may block, and signals and connections need the runtime meanwhile.
    fn read_in_background(mut self, bytes_max: u64) -> tokio::sync::mpsc::Receiver<Result<Vec<KeyValue>, Failure>> {
        let (sender, batches) = tokio::sync::mpsc::channel(1);
        tokio::task::spawn_blocking(move || {
            while let Some(batch) = self.next_batch(bytes_max).transpose() {
                let has_failed = batch.is_err();
                if sender.blocking_send(batch).is_err() || has_failed {
                    return;
                }
            }
        });
        batches
    }

    fn next_batch(&mut self, bytes_max: u64) -> Result<Option<Vec<KeyValue>>, Failure> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_KEYS_MAX && bytes < bytes_max {
            let Some(kv) = self.next_key()? else { break };
            bytes += size_of_pair(&kv);
            batch.push(kv);
        }
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    }

    fn next_key(&mut self) -> Result<Option<KeyValue>, Failure> {
        loop {
            let line = self.lines.next_line()?;
            self.is_empty &= line.is_none();
            match line {
                // An export that fails at once leaves this in a pipe.
                None if self.is_empty => return Err(self.lines.failure("input empty; check what wrote it")),
                None | Some(Line::Start(_)) if self.open_export.is_some() => return Err(self.lines.failure(TRUNCATED)),
                None => return Ok(None),
                Some(Line::Start(origin)) => (self.open_export, self.has_ended) = (Some(origin), false),
                Some(Line::End(origin)) if self.open_export.as_ref().is_some_and(|start| *start != origin) => {
                    return Err(self
                        .lines
                        .failure("end of another export; the input has parts of two, so export anew"));
                }
                Some(Line::End(_)) => (self.open_export, self.has_ended) = (None, true),
                Some(Line::Key(_)) if self.has_ended => {
                    return Err(self.lines.failure("key after the end of the export; move it before that line"));
                }
                Some(Line::Key(kv)) => {
                    let key = self.new_key(&kv.key).map_err(|problem| self.lines.failure(&problem))?;
                    return Ok(Some(KeyValue { key: key.into(), ..kv }));
                }
            }
        }
    }

    fn new_key(&self, key: &[u8]) -> Result<Vec<u8>, String> {
        let exported = self.open_export.as_ref().map(|origin| &origin.prefix);
        if let Some(prefix) = exported.filter(|prefix| !key.starts_with(prefix)) {
            return Err(format!("key is outside the exported prefix \"{}\"; remove the line", prefix.escape_ascii()));
        }
        let lacks_slash =
            |from: &[u8], to: &[u8]| from.ends_with(b"/") && to.last().is_some_and(u8::is_ascii_alphanumeric);
        let key = match (self.from_prefix.as_ref().or(exported).map(Vec::as_slice), &self.to_prefix) {
            (Some(from), Some(to)) if self.from_prefix.is_none() && lacks_slash(from, to) => {
                return Err(
                    "--to-prefix lacks the slash of the exported prefix; add it, or set --from-prefix".to_owned()
                );
            }
            (Some([_, ..]), Some(to)) if self.from_prefix.is_none() && to.is_empty() => {
                return Err("--to-prefix is empty; to remove the exported prefix, also set --from-prefix".to_owned());
            }
            (_, None) => key.to_vec(),
            (None, Some(_)) => return Err("prefix to replace unknown; set --from-prefix".to_owned()),
            (Some(from), Some(to)) => match key.strip_prefix(from) {
                Some(rest) => [to, rest].concat(),
                None => return Err(format!("key lacks the prefix \"{}\"; check --from-prefix", from.escape_ascii())),
            },
        };
        if key.is_empty() { Err("key empty; remove the line".to_owned()) } else { Ok(key) }
    }
}
