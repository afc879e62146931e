//! `export`: writes the keys of a prefix at one revision, and resumes an interrupted file.

use std::ffi::OsString;
use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, BufReader, Read as _, Write};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use clap::Args;
use holdfast_admin::RestoreEvent;
use holdfast_admin::prelude::*;
use holdfast_client::Client;
use holdfast_client::proto::reason::Cause;
use holdfast_client::proto::v1::RestoreTarget;
use rustix::fs::{FlockOperation, flock};

use super::lines::{Line, LineReader, Origin};
use super::output::ExportTotals;
use super::{PaceArgs, Progress, RateLimit, bulk_client, named_file, size_of_pair, until_interrupted};
use crate::commands::storage::retry::repeat;
use crate::failure::{Failure, warn};
use crate::flags::point::RevisionOrTime;
use crate::flags::values::bytes;
use crate::output::Printer;
use crate::session::Session;

pub(crate) const HELP: &str = "\
Each key is a line like {\"key\":\"app/mode\",\"value\":\"blue\"}, with key_base64 or value_base64 for what is not text.
All keys are from one revision. If that is compacted, they come from the archive, which needs the role root.";

/// Only for the owner, because values may be secrets.
const FILE_MODE: u32 = 0o600;

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Keys that begin with this; "" is all keys
    prefix: OsString,
    /// A new file, which only its owner may read [default: standard output]
    file: Option<PathBuf>,
    /// Export the state at this revision or time, such as 1200, 14:31 or 5m [default: now]
    #[arg(long, value_name = "WHEN")]
    at: Option<RevisionOrTime>,
    /// Continue the interrupted export in FILE, at its revision
    #[arg(long, requires = "file", conflicts_with = "at")]
    resume: bool,
    #[command(flatten)]
    pace: PaceArgs,
}

/// What has been written, also by an earlier command.
#[derive(Default)]
struct Written {
    origin: Option<Origin>,
    last_key: Option<Vec<u8>>,
    is_complete: bool,
    totals: ExportTotals,
}

impl Written {
    fn record(&mut self, line: Line) {
        match line {
            Line::Start(origin) => {
                self.totals.revision = origin.revision;
                self.origin = Some(origin);
            }
            Line::Key(kv) => {
                self.totals.keys += 1;
                self.totals.keys_with_lease += u64::from(kv.lease != 0);
                self.totals.bytes += size_of_pair(&kv);
                self.last_key = Some(kv.key.into());
            }
            Line::End(_) => self.is_complete = true,
        }
    }
}

struct Exporter<'a> {
    client: Client,
    args: &'a ExportArgs,
    prefix: Vec<u8>,
    written: Written,
}

pub(crate) async fn export(session: &Session, args: ExportArgs) -> Result<(), Failure> {
    session.printer.reject_table()?;
    let (client, prefix) = (bulk_client(session), bytes(args.prefix.clone()));
    let mut exporter = Exporter { client, args: &args, prefix, written: Written::default() };
    let Some(path) = named_file(args.file.as_ref()) else {
        if args.resume {
            return Err(Failure::args("cannot resume standard output; name the file"));
        }
        // Signals keep their default action, because a write to a pipe may block.
        exporter.run(|text| io::stdout().write_all(text).map_err(|error| Failure::answer(&error))).await?;
        let summary = Printer::render(session.globals.write_out, &exporter.written.totals);
        warn(String::from_utf8_lossy(&summary).trim_end());
        return Ok(());
    };
    exporter.run_to_file(path).await?;
    session.printer.show(&exporter.written.totals)
}

impl Exporter<'_> {
    async fn run_to_file(&mut self, path: &Path) -> Result<(), Failure> {
        let cannot_write = |error| Failure::file(&format!("cannot write {}", path.display()), &error);
        let (mut file, was_there) = open_exclusively(path).map_err(cannot_write)?;
        let metadata = file.metadata().map_err(cannot_write)?;
        // Its owner could read the values.
        if was_there && metadata.is_file() && metadata.uid() != rustix::process::geteuid().as_raw() {
            return Err(Failure::args(format!("file belongs to another user: {}; remove it", path.display())));
        }
        if metadata.len() > 0 && !self.args.resume {
            let advice = "remove it, or continue an interrupted export with --resume";
            return Err(Failure::args(format!("file exists: {}; {advice}", path.display())));
        }
        if metadata.len() > 0 {
            let whole_bytes = end_of_last_line(&file, metadata.len()).map_err(cannot_write)?;
            let lines = LineReader::new(BufReader::new((&file).take(whole_bytes)), path.display().to_string());
            self.written = read_written(lines, &self.prefix)?;
            if self.written.is_complete {
                return Ok(());
            }
            file.set_len(whole_bytes).map_err(cannot_write)?;
        } else if metadata.is_file() {
            file.set_permissions(Permissions::from_mode(FILE_MODE)).map_err(cannot_write)?;
        }
        let exported = until_interrupted(self.run(|text| file.write_all(text).map_err(cannot_write))).await;
        match &exported {
            Ok(()) if metadata.is_file() => file.sync_all().map_err(cannot_write)?,
            Err(failure) if self.written.origin.is_some() => {
                let advice = if Cause::HistoryLost.is_in(failure.message()) {
                    "If the archive stays unusable, remove it, and export anew"
                } else {
                    "--resume continues it"
                };
                warn(&format!("{} IS INCOMPLETE: {} keys so far. {advice}.", path.display(), self.written.totals.keys));
            }
            _ => {}
        }
        exported
    }

    async fn run(&mut self, mut write: impl FnMut(&[u8]) -> Result<(), Failure>) -> Result<(), Failure> {
        let (client, prefix, PaceArgs { rate, timeout }) = (&self.client, &self.prefix, self.args.pace);
        let present = repeat(timeout, async || client.get(prefix.clone()).prefix().count_only().await).await?;
        let header = present.header.unwrap_or_default();
        let cluster_id = format!("{:x}", header.cluster_id);
        let target = match (&self.written.origin, self.args.at.map(RevisionOrTime::to_target)) {
            (Some(origin), _) if origin.cluster_id != cluster_id => {
                let ids = format!("{:?}, not {cluster_id:?}", origin.cluster_id);
                return Err(Failure::args(format!("export of another cluster: {ids}; check --endpoints")));
            }
            (Some(origin), _) => RestoreTarget::revision(origin.revision),
            (None, Some(target)) if target != RestoreTarget::LATEST => target,
            (None, _) => RestoreTarget::revision(header.revision),
        };
        let (mut limit, mut progress) = (RateLimit::new(rate), Progress::new());
        let after = self.written.last_key.clone();
        let open = async || client.export_prefix(prefix, target, after.as_deref(), |it| show(&mut progress, it)).await;
        let mut pages = repeat(timeout, open).await?;
        let origin = Origin { prefix: prefix.clone(), revision: pages.revision(), cluster_id };
        let keys_total = (origin.revision == header.revision).then_some(present.count.unsigned_abs());
        while !self.written.is_complete {
            let page = repeat(timeout, async || pages.next_page(|event| show(&mut progress, event)).await).await?;
            // The start comes with the first page, so a revision that cannot be read leaves nothing to resume.
            let mut lines = Vec::from_iter(self.written.origin.is_none().then(|| Line::Start(origin.clone())));
            let bytes = page.iter().flatten().map(size_of_pair).sum();
            match page {
                Some(kvs) => lines.extend(kvs.into_iter().map(Line::Key)),
                None => lines.push(Line::End(origin.clone())),
            }
            write(&lines.iter().map(Line::to_bytes).collect::<Vec<_>>().concat())?;
            lines.into_iter().for_each(|line| self.written.record(line));
            progress.advance(bytes, self.written.totals.keys, keys_total);
            limit.charge(bytes);
            limit.wait().await;
        }
        Ok(())
    }
}

fn show(progress: &mut Progress, event: RestoreEvent<'_>) {
    match event {
        RestoreEvent::Progress(of_archive) => progress.line.show(of_archive),
        RestoreEvent::Warning(warning) => {
            progress.line.clear();
            warn(&format!("Warning: {warning}"));
        }
        RestoreEvent::Comparing { .. } | RestoreEvent::Key(..) => {}
    }
}

/// Locked, because two exports would mix their lines. Also returns whether the file existed.
fn open_exclusively(path: &Path) -> io::Result<(File, bool)> {
    // A named pipe that is also opened for reading would not wait for its reader.
    let open =
        |is_new| OpenOptions::new().read(path.is_file()).append(true).create_new(is_new).mode(FILE_MODE).open(path);
    let (file, was_there) = match open(true) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => (open(false)?, true),
        created => (created?, false),
    };
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::WOULDBLOCK) => Err(io::Error::other("another export is writing it")),
        // Some file systems have no locks.
        _ => Ok((file, was_there)),
    }
}

/// The length of the file without a torn last line.
fn end_of_last_line(file: &File, length: u64) -> io::Result<u64> {
    let (mut end, mut buffer) = (length, [0; 8192]);
    while end > 0 {
        let start = end.saturating_sub(buffer.len() as u64);
        let block = &mut buffer[..(end - start) as usize];
        file.read_exact_at(block, start)?;
        if let Some(position) = block.iter().rposition(|byte| *byte == b'\n') {
            return Ok(start + position as u64 + 1);
        }
        end = start;
    }
    Ok(0)
}

/// Fails unless the lines are the beginning of an export of `prefix`.
fn read_written(mut lines: LineReader<impl io::BufRead>, prefix: &[u8]) -> Result<Written, Failure> {
    let mut written = Written::default();
    match lines.next_line()? {
        Some(Line::Start(origin)) if origin.prefix == prefix => written.record(Line::Start(origin)),
        Some(Line::Start(origin)) => {
            let other = origin.prefix.escape_ascii();
            return Err(lines.failure(&format!("export of another prefix: \"{other}\"; use that, or another file")));
        }
        _ => return Err(lines.failure("not the start of an export; use another file")),
    }
    while let Some(line) = lines.next_line()? {
        let is_in_order = match &line {
            Line::Start(_) => false,
            Line::Key(kv) => written.last_key.as_deref() < Some(&kv.key[..]),
            Line::End(_) => true,
        };
        if written.is_complete || !is_in_order {
            return Err(lines.failure("line out of order; an edited export cannot be resumed, so export anew"));
        }
        written.record(line);
    }
    Ok(written)
}
