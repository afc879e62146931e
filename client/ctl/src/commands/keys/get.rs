//! `get`. Transactions use the same arguments.

use clap::Args;
use holdfast_backup::ProgressLine;
use holdfast_client::{Get, Order, Priority, SortBy};

use crate::failure::{Failure, warn};
use crate::flags::point::RevisionOrTime;
use crate::flags::values::{KeySelection, RangeArgs};
use crate::output::keys::{Listing, ValueStyle};
use crate::output::{self, Format};
use crate::session::Session;

#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    range: RangeArgs,
    /// l: linearizable, confirmed by a quorum; s: serializable, from the member's own state
    #[arg(long, default_value = "l")]
    pub(crate) consistency: String,
    /// Read at a revision, a time (14:31, 2025-06-30T14:31:05Z) or a time ago (5m)
    #[arg(long, default_value = "0")]
    rev: RevisionOrTime,
    /// Like --rev, and reads the archive if that state is compacted
    #[arg(long, value_name = "WHEN", conflicts_with = "rev")]
    at: Option<RevisionOrTime>,
    /// Maximum number of keys; 0 is no limit
    #[arg(long, default_value_t = 0)]
    limit: i64,
    /// ASCEND or DESCEND
    #[arg(long, default_value = "")]
    order: String,
    /// CREATE, KEY, MODIFY, VALUE or VERSION
    #[arg(long, default_value = "")]
    sort_by: String,
    /// Omit the keys (simple output)
    #[arg(long)]
    print_value_only: bool,
    /// Omit the values
    #[arg(long)]
    keys_only: bool,
    /// Show only the number of keys
    #[arg(long)]
    count_only: bool,
    /// Print exactly the bytes of one key's value; exit code 7 if the key does not exist
    #[arg(long, conflicts_with_all = ["range_end", "prefix", "from_key", "all", "keys_only", "count_only"])]
    raw: bool,
}

pub(crate) async fn get(session: &Session, args: GetArgs) -> Result<(), Failure> {
    if args.print_value_only && args.keys_only {
        return Err(Failure::args("cannot set both `--print-value-only` and `--keys-only`, choose one"));
    }
    if args.print_value_only && session.globals.write_out != Format::Simple {
        return Err(Failure::args("print-value-only is only for `--write-out=simple`"));
    }
    if args.raw && (session.globals.write_out != Format::Simple || session.globals.hex) {
        return Err(Failure::args("--raw prints the bytes as they are; leave out --write-out and --hex"));
    }
    let is_raw = args.raw;
    let style = match (args.print_value_only, args.count_only) {
        (_, true) => ValueStyle::Count,
        (true, false) => ValueStyle::Values,
        (false, false) => ValueStyle::Pairs,
    };
    let (rev, at) = (args.rev, args.at);
    // A look into the past yields to applications, unless --priority is given.
    let client = at.map(|_| session.globals.request.apply(session.client.with_priority(Priority::P2)));
    let get = get_without_revision(args)?.with(client.as_ref().unwrap_or(&session.client));
    let answer = match at {
        None => get.revision(rev.revision(&session.client).await?).await?,
        Some(at) => {
            let mut line = ProgressLine::new();
            let past = get.at(at.to_target(), |progress| line.show(progress)).await?;
            line.clear();
            past.warnings.iter().for_each(|warning| warn(&format!("Warning: {warning}")));
            past.response
        }
    };
    if is_raw {
        return output::write(&answer.kvs.first().ok_or_else(|| Failure::condition("key not found"))?.value);
    }
    session.printer.show(&Listing { answer, style })
}

/// An operation of a transaction.
pub(crate) fn get_of(args: GetArgs) -> Result<Get, Failure> {
    let (RevisionOrTime::Revision(revision), None) = (args.rev, args.at) else {
        return Err(Failure::feature("--at and times are not supported in a transaction; use --rev with a revision"));
    };
    if args.raw {
        return Err(Failure::feature("--raw is not supported in a transaction"));
    }
    Ok(get_without_revision(args)?.revision(revision))
}

fn get_without_revision(args: GetArgs) -> Result<Get, Failure> {
    let mut get = match args.range.select()? {
        KeySelection::Key(key) => Get::new(key),
        KeySelection::Range(key, end) => Get::new(key).range(end),
        KeySelection::Prefix(prefix) => Get::new(prefix).prefix(),
        KeySelection::From(key) => Get::new(key).from_key(),
    };
    get = get.limit(args.limit);
    get = match args.consistency.as_str() {
        "l" => get,
        "s" => get.serializable(),
        other => return Err(Failure::feature(format!("unknown consistency flag {other:?}; give l or s"))),
    };
    if !args.order.is_empty() || !args.sort_by.is_empty() {
        get = get.sort(sort_by(&args.sort_by)?, order(&args.order)?);
    }
    if args.keys_only {
        get = get.keys_only();
    }
    if args.count_only {
        get = get.count_only();
    }
    Ok(get)
}

fn order(typed: &str) -> Result<Order, Failure> {
    match typed.to_ascii_uppercase().as_str() {
        "" | "ASCEND" => Ok(Order::Ascending),
        "DESCEND" => Ok(Order::Descending),
        _ => Err(Failure::feature(format!("bad sort order {typed}; give ASCEND or DESCEND"))),
    }
}

fn sort_by(typed: &str) -> Result<SortBy, Failure> {
    match typed.to_ascii_uppercase().as_str() {
        "" | "KEY" => Ok(SortBy::Key),
        "CREATE" => Ok(SortBy::CreateRevision),
        "MODIFY" => Ok(SortBy::ModRevision),
        "VALUE" => Ok(SortBy::Value),
        "VERSION" => Ok(SortBy::Version),
        _ => Err(Failure::feature(format!("bad sort target {typed}; give CREATE, KEY, MODIFY, VALUE or VERSION"))),
    }
}
