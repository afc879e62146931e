//! `diff`: the keys of a prefix that were written between two times or revisions.

use std::ffi::OsString;

use clap::Args;
use holdfast_admin::prelude::*;
use holdfast_client::proto::reason::Cause;
use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::{DiffRequest, FindRevisionRequest, HistoryStart, KeyChange, RestorableRange};
use holdfast_client::{Client, Code, Error};

use super::level::warn_if_partial;
use super::version;
use crate::failure::{Failure, warn};
use crate::flags::point::RevisionOrTime;
use crate::flags::values::{ConsistencyArgs, bytes};
use crate::output::value_diff;
use crate::output::{ByteStyle, Json, Object, Simple, Tabular, ToJson, author, counted, lines, to_json};
use crate::session::Session;

pub(crate) const HELP: &str = "\
Compares two states within the cluster's history, and names the last write of each key. If the cluster is younger than
--from, compares from its start.

  + added     ~ changed     - deleted     = written, and has the same value again     * created and deleted";

#[derive(Debug, Args)]
pub(crate) struct DiffArgs {
    /// Keys that begin with this; "" is all keys
    prefix: OsString,
    /// The earlier state: a revision, a time (14:31, 2025-06-30T14:31:05Z) or a time ago (5m)
    #[arg(long, value_name = "WHEN")]
    from: RevisionOrTime,
    /// The later state [default: now]
    #[arg(long, value_name = "WHEN")]
    to: Option<RevisionOrTime>,
    /// Omit the values
    #[arg(long)]
    keys_only: bool,
    #[command(flatten)]
    pub(crate) consistency: ConsistencyArgs,
}

pub(crate) async fn diff(session: &Session, args: DiffArgs) -> Result<(), Failure> {
    session.printer.reject_table()?;
    if matches!(args.from, RevisionOrTime::Revision(..=0)) {
        return Err(Failure::args("--from is not in the past; use a time, or a revision from 1 on"));
    }
    let client = &session.client;
    let (from, from_revision, to_revision) = match resolve_period(client, &args).await {
        Ok(period) => period,
        Err(error) => return Err(explain(client, &args, error).await),
    };
    if (1..from_revision).contains(&to_revision) {
        return Err(Failure::args("--to must not be earlier than --from"));
    }
    let mut request = DiffRequest {
        prefix: bytes(args.prefix.clone()).into(),
        from_revision,
        to_revision,
        keys_only: args.keys_only,
        serializable: args.consistency.is_serializable(),
        with_transient: true,
        ..DiffRequest::default()
    };
    let mut totals = DiffTotals { from, from_revision, ..DiffTotals::default() };
    loop {
        let page = match client.diff(request.clone()).await {
            Ok(page) => page,
            Err(error) => return Err(explain(client, &args, error).await),
        };
        for change in &page.changes {
            let change = ChangedKey { change, has_values: !args.keys_only };
            totals.counts[change.kind() as usize] += 1;
            session.printer.show(&change)?;
        }
        if page.next_key.is_empty() {
            warn_if_partial(page.is_partial);
            return session.printer.show(&DiffTotals { to_revision: page.to_revision, ..totals });
        }
        (request.start_key, request.to_revision) = (page.next_key, page.to_revision);
    }
}

/// The earlier point that is compared, its revision, and that of the later one.
async fn resolve_period(client: &Client, args: &DiffArgs) -> Result<(RevisionOrTime, i64, i64), Error> {
    let to_revision = args.to.unwrap_or_default().revision(client).await?;
    if let RevisionOrTime::UnixMs(unix_ms) = args.from {
        let (unix_s, fraction_ms) = (unix_ms / 1000, args.from.to_target().fraction_ms);
        let found = client.find_revision(FindRevisionRequest { unix_s, fraction_ms, or_start: true }).await?;
        match found.start {
            None => return Ok((args.from, found.revision, to_revision)),
            Some(HistoryStart { compact_revision: 0, .. }) => {
                warn(&format!("Note: the cluster's history begins after {}; comparing from its start", args.from));
                return Ok((RevisionOrTime::Revision(found.revision), found.revision, to_revision));
            }
            // Compacted writes of the period would be missing, so the next call fails.
            Some(_) => {}
        }
    }
    Ok((args.from, args.from.revision(client).await?, to_revision))
}

/// If the period begins before the cluster's history, adds where that begins and what reads the archive.
async fn explain(client: &Client, args: &DiffArgs, error: Error) -> Failure {
    if error.code() != Some(Code::OutOfRange) || Cause::InFuture.is_in(&error.message()) {
        return error.into();
    }
    let Ok(status) = client.backup_status().await else { return error.into() };
    let HistoryStart { compact_revision, unix_s } = status.history_start.unwrap_or_default();
    let start = match (unix_s, compact_revision.max(1)) {
        (0, _) if matches!(args.from, RevisionOrTime::UnixMs(_)) => return error.into(),
        (0, revision) => format!("revision {revision}"),
        (_, revision) => format!("{}, or revision {revision}", utc_text(unix_s * 1000)),
    };
    // Without a compaction, an early --from is no error.
    let point = if compact_revision == 0 { args.to.unwrap_or(args.from) } else { args.from };
    let advice = if compact_revision == 0 {
        "use that, or a later point".to_owned()
    } else if status.url.is_empty() {
        "use that, or a later point: the cluster has no archive".to_owned()
    } else if client.list_archive(|_| {}).await.is_ok_and(|it| it.ranges.iter().all(|it| begins_after(it, point))) {
        "use that, or a later point: the archive does not reach back either".to_owned()
    } else {
        let prefix = ByteStyle::Raw.escaped(args.prefix.as_encoded_bytes());
        format!("`restore --prefix \"{prefix}\" --to '{}' --dry-run` compares with the archive", args.from)
    };
    Failure::error(format!("history does not reach back to {point}: it begins at {start}; {advice}"))
}

fn begins_after(range: &RestorableRange, point: RevisionOrTime) -> bool {
    match point {
        RevisionOrTime::Revision(revision) => range.first_revision > revision,
        RevisionOrTime::UnixMs(unix_ms) => range.first_unix_ms >= unix_ms,
    }
}

#[derive(Clone, Copy)]
enum ChangeKind {
    Added,
    Changed,
    Deleted,
    Rewritten,
    /// Created and deleted.
    Transient,
}

/// The sign and the name of each [`ChangeKind`].
const KINDS: [(char, &str); 5] =
    [('+', "added"), ('~', "changed"), ('-', "deleted"), ('=', "rewritten"), ('*', "transient")];

struct ChangedKey<'a> {
    change: &'a KeyChange,
    has_values: bool,
}

impl ChangedKey<'_> {
    fn kind(&self) -> ChangeKind {
        match self.values() {
            [None, None] => ChangeKind::Transient,
            [None, _] => ChangeKind::Added,
            [_, None] => ChangeKind::Deleted,
            _ if self.change.is_value_equal => ChangeKind::Rewritten,
            _ => ChangeKind::Changed,
        }
    }

    fn values(&self) -> [Option<&[u8]>; 2] {
        [&self.change.before, &self.change.after].map(|end| end.as_ref().and_then(version::value))
    }

    fn key(&self) -> &[u8] {
        self.change.after.as_ref().and_then(|after| after.kv.as_ref()).map_or(&[], |kv| &kv.key)
    }

    fn diff(&self, bytes: ByteStyle) -> Vec<String> {
        let [before, after] = self.values();
        let is_shown = self.has_values && before != after;
        if is_shown { value_diff::between(before, after, bytes) } else { Vec::new() }
    }
}

impl Simple for ChangedKey<'_> {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        let (KeyChange { after, writes, .. }, (sign, _)) = (self.change, KINDS[self.kind() as usize]);
        let revision = after.as_ref().map_or(0, version::revision);
        let author = author::when_and_who(after.as_ref().and_then(|after| after.author.as_ref()));
        let writes = if *writes > 1 { format!("  (the last of {writes} writes)") } else { String::new() };
        let heading = format!("{sign} {}  revision {revision}  {author}{writes}", bytes.escaped(self.key()));
        lines([heading].into_iter().chain(value_diff::indented(&self.diff(bytes))))
    }
}

impl ToJson for ChangedKey<'_> {
    fn json(&self) -> Json {
        Object::default()
            .bytes("key", self.key())
            .always("change", KINDS[self.kind() as usize].1)
            .always("writes", self.change.writes)
            .message("before", self.change.before.as_ref())
            .message("after", self.change.after.as_ref())
            .unless_zero("diff", &self.diff(ByteStyle::Raw))
            .into()
    }
}

#[derive(Default)]
struct DiffTotals {
    from: RevisionOrTime,
    from_revision: i64,
    to_revision: i64,
    /// By [`ChangeKind`].
    counts: [u64; 5],
}

impl Simple for DiffTotals {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let Self { from, from_revision, to_revision, counts: [added, changed, deleted, rewritten, transient] } = *self;
        let time = if matches!(from, RevisionOrTime::UnixMs(_)) { format!(" ({from})") } else { String::new() };
        let rewritten =
            if rewritten > 0 { format!(", {rewritten} rewritten with the same value") } else { String::new() };
        let transient = if transient > 0 { format!(", {transient} created and deleted") } else { String::new() };
        let counts =
            format!("{} added, {changed} changed, {deleted} deleted{rewritten}{transient}", counted(added, "key"));
        format!("From revision {from_revision}{time} to {to_revision}: {counts}.\n").into_bytes()
    }
}

to_json!(
    DiffTotals: totals => KINDS.iter().zip(totals.counts).fold(
        Object::default().always("from_revision", totals.from_revision).always("to_revision", totals.to_revision),
        |object, ((_, name), count)| object.always(name, count),
    ),
);

impl Tabular for ChangedKey<'_> {}
impl Tabular for DiffTotals {}
