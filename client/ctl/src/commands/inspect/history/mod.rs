//! `history`: the versions of a key, newest first. Reads the cluster's history, then the archive base by base.

mod output;

use std::ffi::OsString;

use clap::Args;
use holdfast_admin::prelude::*;
use holdfast_backup::ProgressLine;
use holdfast_client::proto::v1::{
    ArchivedHistory, BackupProgress, HistoryRequest, KeyVersion, ReadArchivedHistoryRequest,
};
use holdfast_client::{Client, Code, Error};

use self::output::VersionPrinter;
use super::version;
use crate::failure::{Failure, warn};
use crate::flags::point::RevisionOrTime;
use crate::flags::values::{ConsistencyArgs, bytes};
use crate::session::Session;

pub(crate) const HELP: &str = "\
Shows each version with the difference to the one before. If history is compacted, continues in the archive: back to
--from, or without it to the put that created the key. That needs the role root, and may take minutes for each base.
Exit code 10 if the versions back to --from cannot all be read.";

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    key: OsString,
    /// Only writes from a revision, a time (14:31, 2025-06-30T14:31:05Z) or a time ago (5m) on
    #[arg(long, value_name = "WHEN")]
    from: Option<RevisionOrTime>,
    /// Only writes up to this point [default: now]
    #[arg(long, value_name = "WHEN")]
    to: Option<RevisionOrTime>,
    /// Only this many of the newest; 0 is all [default: 20, or all with --from]
    #[arg(long)]
    limit: Option<u32>,
    /// Omit the values
    #[arg(long)]
    keys_only: bool,
    #[command(flatten)]
    pub(crate) consistency: ConsistencyArgs,
}

const DEFAULT_LIMIT: u32 = 20;

pub(crate) async fn history(session: &Session, args: HistoryArgs) -> Result<(), Failure> {
    session.printer.reject_table()?;
    let client = &session.client;
    let from = match args.from {
        Some(from) => Some(or_time(from, from.first_revision(client).await)?),
        None => None,
    };
    let to = args.to.unwrap_or_default();
    let to = or_time(to, to.revision(client).await)?;
    let limit = args.limit.unwrap_or(if from.is_some() { 0 } else { DEFAULT_LIMIT });
    let serializable = args.consistency.is_serializable();
    let mut search = VersionSearch {
        client,
        key: bytes(args.key),
        printer: VersionPrinter::new(session, !args.keys_only),
        from,
        to,
        revision_before_from: None,
        left: if limit == 0 { u32::MAX } else { limit },
        before_revision: match to {
            RevisionOrTime::Revision(revision @ 1..) => revision.saturating_add(1),
            _ => i64::MAX,
        },
        has_creation: false,
        lacks_earlier: false,
        is_missing: false,
        has_undated: false,
        end: None,
    };
    let note =
        search.run(&HistoryRequest { keys_only: args.keys_only, serializable, ..HistoryRequest::default() }).await;
    search.printer.complete(None)?;
    if search.has_undated {
        warn("Note: versions without a recorded time are shown, although they may be outside the period");
    }
    if let Some(note) = note?.or(search.printer.is_empty().then(|| "no version of this key was found".to_owned())) {
        warn(&format!("Note: {note}"));
    }
    Ok(())
}

/// A time before the cluster's history stays a time, which is then compared with those of the authors.
fn or_time(point: RevisionOrTime, revision: Result<i64, Error>) -> Result<RevisionOrTime, Error> {
    match revision {
        Err(Error::Rejected { code: Code::OutOfRange, .. }) => Ok(point),
        revision => revision.map(RevisionOrTime::Revision),
    }
}

struct VersionSearch<'a> {
    client: &'a Client,
    key: Vec<u8>,
    printer: VersionPrinter<'a>,
    /// A revision is inclusive at both ends.
    from: Option<RevisionOrTime>,
    to: RevisionOrTime,
    /// Of the last base before `from`, if that is a time. Ends the search for a key that did not exist then.
    revision_before_from: Option<i64>,
    /// How many more versions may be shown.
    left: u32,
    /// All versions from this revision on have been read.
    before_revision: i64,
    has_creation: bool,
    /// The last version that was shown is no creation, so there are earlier ones.
    lacks_earlier: bool,
    /// Neither the cluster nor the newest base has a version. The key may be mistyped.
    is_missing: bool,
    /// A version was shown although its time, which the period needs, is unknown.
    has_undated: bool,
    end: Option<SearchEnd>,
}

/// Why the last version that was read is not shown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SearchEnd {
    BeforePeriod,
    BeyondLimit,
}

impl VersionSearch<'_> {
    /// Returns why earlier versions are not shown, unless that is what was requested.
    async fn run(&mut self, options: &HistoryRequest) -> Result<Option<String>, Failure> {
        let compact_revision = self.read_cluster(options).await?;
        if compact_revision > 0 {
            self.before_revision = self.before_revision.min(compact_revision + 1);
            if let Some(reason) = self.read_archive().await? {
                let compacted = format!("history before revision {compact_revision} is compacted");
                let note = format!("{compacted}, and the archive cannot be used: {reason}");
                return if self.from.is_some() { Err(Failure::at_risk().with_message(note)) } else { Ok(Some(note)) };
            }
        }
        let note = match self.end {
            Some(SearchEnd::BeyondLimit) => "there are earlier versions; --limit 0 shows more",
            None if compact_revision == 0 => return Ok(None),
            None if self.is_missing && self.from.is_none() && self.before_revision > 1 => {
                "no version of this key was found since the archive's newest base; --from searches earlier ones"
            }
            None if self.lacks_earlier && self.before_revision <= 1 => "the archive has no earlier versions",
            None if self.lacks_earlier && self.from.is_none() => {
                "earlier versions are compacted; --from reads the archive"
            }
            None if self.has_creation && self.from.is_none() && self.before_revision > 1 => {
                "if the key existed and was deleted before this creation, --from finds that in the archive"
            }
            Some(SearchEnd::BeforePeriod) | None => return Ok(None),
        };
        Ok(Some(note.to_owned()))
    }

    /// Returns the revision of the last compaction.
    async fn read_cluster(&mut self, options: &HistoryRequest) -> Result<i64, Failure> {
        loop {
            let before_revision = if self.before_revision == i64::MAX { 0 } else { self.before_revision };
            let (key, limit) = (self.key.clone().into(), self.page_limit());
            let request = HistoryRequest { key, before_revision, limit, ..options.clone() };
            let page = self.client.key_history(request).await?;
            self.add(page.versions)?;
            if self.end.is_some() || !page.more {
                return Ok(page.start.unwrap_or_default().compact_revision);
            }
        }
    }

    /// Returns the reason if the archive is needed and cannot be used.
    async fn read_archive(&mut self) -> Result<Option<String>, Failure> {
        while self.needs_earlier() {
            let page = match self.read_base().await {
                Ok(page) => page,
                Err(Error::Rejected { code: Code::PermissionDenied, .. }) => {
                    return Ok(Some("that needs the role root".to_owned()));
                }
                Err(Error::Rejected { message, .. }) => {
                    return Ok(Some(message.trim_start_matches("holdfast: ").to_owned()));
                }
                Err(error) => return Err(error.into()),
            };
            page.warnings.iter().for_each(|warning| warn(&format!("Warning: {warning}")));
            // At least one less, so that the search ends whatever a member sends.
            let next = page.next_before_revision.min(self.before_revision - 1);
            self.add(page.versions)?;
            self.is_missing = self.printer.is_empty();
            self.before_revision = self.before_revision.min(next);
        }
        Ok(None)
    }

    async fn read_base(&mut self) -> Result<ArchivedHistory, Error> {
        if let (None, Some(RevisionOrTime::UnixMs(unix_ms))) = (self.revision_before_from, self.from) {
            let bases = self.client.list_archive(|_| {}).await?.bases;
            let base = bases.iter().rfind(|base| base.created_unix_ms < unix_ms);
            self.revision_before_from = Some(base.map_or(0, |base| base.revision));
        }
        let (key, before_revision) = (self.key.clone().into(), self.before_revision);
        let request = ReadArchivedHistoryRequest { key, before_revision, limit: self.page_limit() };
        let mut line = ProgressLine::new();
        let show = |progress: &BackupProgress| {
            let step = format!("archive before revision {before_revision}: {}", progress.step);
            line.show(&BackupProgress { step, ..progress.clone() });
        };
        self.client.archived_history(&request, show).await
    }

    fn needs_earlier(&self) -> bool {
        let is_in_period = match self.from {
            None if self.has_creation || (self.is_missing && !matches!(self.to, RevisionOrTime::UnixMs(_))) => {
                return false;
            }
            None => true,
            Some(RevisionOrTime::Revision(first)) => self.before_revision > first,
            Some(RevisionOrTime::UnixMs(_)) => self.before_revision > self.revision_before_from.unwrap_or(0) + 1,
        };
        let is_wanted = self.printer.is_waiting() || (is_in_period && (self.left > 0 || self.lacks_earlier));
        is_wanted && self.end.is_none() && self.before_revision > 1
    }

    /// One more than is shown, for the difference of the last.
    fn page_limit(&self) -> u32 {
        if matches!(self.to, RevisionOrTime::UnixMs(_)) { 0 } else { self.left.saturating_add(1) }
    }

    fn add(&mut self, versions: Vec<KeyVersion>) -> Result<(), Failure> {
        for next in versions {
            self.before_revision = self.before_revision.min(version::revision(&next));
            if matches!(self.to, RevisionOrTime::UnixMs(_)) && is_before(&next, self.to) == Some(false) {
                continue;
            }
            self.printer.complete(Some(&next))?;
            let is_too_early = self.from.is_some_and(|from| is_before(&next, from) == Some(true));
            if is_too_early || self.left == 0 {
                self.end = Some(if is_too_early { SearchEnd::BeforePeriod } else { SearchEnd::BeyondLimit });
                break;
            }
            self.left -= 1;
            self.has_undated |= [self.to].into_iter().chain(self.from).any(|point| is_before(&next, point).is_none());
            self.has_creation |= version::is_creation(&next);
            self.lacks_earlier = !version::is_creation(&next);
            self.printer.begin(next)?;
        }
        Ok(())
    }
}

/// `None` for a time, if the version has none.
fn is_before(version: &KeyVersion, point: RevisionOrTime) -> Option<bool> {
    match point {
        RevisionOrTime::Revision(revision) => Some(version::revision(version) < revision),
        RevisionOrTime::UnixMs(unix_ms) => version.author.as_ref().map(|author| author.unix_ms < unix_ms),
    }
}
