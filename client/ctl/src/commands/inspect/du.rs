//! `du`: what fills the store, by prefix.

use clap::Args;
use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::{KeyUsage, UsageRequest, UsageResponse};

use super::level::{LevelArgs, warn_if_partial};
use crate::failure::Failure;
use crate::output::json::list;
use crate::output::{ByteStyle, Object, Simple, Table, Tabular, author, go, lines, to_json};
use crate::session::Session;

pub(crate) const HELP: &str = "\
SIZE is the keys that exist, with their values. HISTORY is replaced and deleted versions, which a compaction removes.
SHARE is of both together. Sizes are before compression and without indexes, so they differ from those on disk.";

const HEAD: [&str; 7] = ["SHARE", "SIZE", "HISTORY", "KEYS", "LAST PUT", "BY", "NAME"];
const NUMBER_COLUMNS: usize = 4;

#[derive(Debug, Args)]
pub(crate) struct DuArgs {
    #[command(flatten)]
    pub(crate) level: LevelArgs,
    /// Show this many of the largest entries, and the rest as one row
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
}

pub(crate) async fn du(session: &Session, DuArgs { level, limit }: DuArgs) -> Result<(), Failure> {
    let request = UsageRequest {
        prefix: level.prefix().into(),
        delimiter: vec![level.delimiter].into(),
        limit,
        serializable: level.consistency.is_serializable(),
    };
    let mut usage = session.client.usage(request.clone()).await?;
    if let [only] = &usage.children[..]
        && usage.omitted_children == 0
        && level.is_completed_by(&only.name)
    {
        usage = session.client.usage(UsageRequest { prefix: only.name.clone(), ..request }).await?;
    }
    warn_if_partial(usage.is_partial);
    session.printer.show(&usage)
}

fn row(entry: &KeyUsage, total: &KeyUsage, name: String) -> Vec<String> {
    let [part, whole] = [entry, total].map(|usage| usage.bytes + usage.history_bytes);
    let percent = (part * 100 + whole / 2).checked_div(whole).unwrap_or(0);
    let last = entry.last_author.as_ref();
    let [time, ..] = author::cells(last);
    let by = if last.is_some() { author::who(last) } else { time.clone() };
    let [size, history] = [entry.bytes, entry.history_bytes].map(go::size);
    vec![format!("{percent}%"), size, history, entry.keys.to_string(), time, by, name]
}

/// What the listed children leave of the total.
fn rest(total: &KeyUsage, children: &[KeyUsage]) -> KeyUsage {
    let rest = |size: fn(&KeyUsage) -> u64| size(total).saturating_sub(children.iter().map(size).sum());
    KeyUsage {
        keys: rest(|usage| usage.keys),
        bytes: rest(|usage| usage.bytes),
        history_bytes: rest(|usage| usage.history_bytes),
        ..KeyUsage::default()
    }
}

/// The level, and the largest prefixes if the level does not have them all.
fn tables(usage: &UsageResponse, bytes: ByteStyle) -> (Table, Option<Table>) {
    let total = usage.total.clone().unwrap_or_default();
    let named = |entry: &KeyUsage| row(entry, &total, bytes.escaped(&entry.name));
    let mut rows: Vec<_> = usage.children.iter().map(named).collect();
    if usage.omitted_children > 0 {
        rows.push(row(&rest(&total, &usage.children), &total, format!("({} more)", usage.omitted_children)));
    }
    rows.push(row(&total, &total, "(total)".to_owned()));
    let is_deeper = |entry: &KeyUsage| usage.children.iter().all(|child| child.name != entry.name);
    let largest = usage.largest.iter().any(is_deeper).then(|| Table::new(&HEAD, usage.largest.iter().map(named)));
    (Table::new(&HEAD, rows), largest)
}

impl Simple for UsageResponse {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        let (level, largest) = tables(self, bytes);
        let mut text = level.plain_lines(NUMBER_COLUMNS);
        if let Some(largest) = largest {
            text.extend([String::new(), "Largest at any depth:".to_owned()]);
            text.extend(largest.plain_lines(NUMBER_COLUMNS));
        }
        lines(text.into_iter())
    }
}

impl Tabular for UsageResponse {
    fn table(&self, bytes: ByteStyle) -> Option<Vec<Table>> {
        let (level, largest) = tables(self, bytes);
        Some([level].into_iter().chain(largest).collect())
    }
}

to_json!(
    KeyUsage: usage => Object::default()
        .bytes("name", &usage.name)
        .always("is_prefix", usage.is_prefix)
        .always("keys", usage.keys)
        .always("bytes", usage.bytes)
        .always("history_versions", usage.history_versions)
        .always("history_bytes", usage.history_bytes)
        .message("last_author", usage.last_author.as_ref())
        .message("deletion_author", usage.deletion_author.as_ref()),

    UsageResponse: usage => Object::default()
        .message("header", usage.header.as_ref())
        .message("total", usage.total.as_ref())
        .always("children", list(&usage.children))
        .always("omitted_children", usage.omitted_children)
        .always("largest", list(&usage.largest))
        .always("is_partial", usage.is_partial),
);

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(name: &'static str, keys: u64, bytes: u64, history_bytes: u64) -> KeyUsage {
        KeyUsage { name: name.into(), keys, bytes, history_bytes, ..KeyUsage::default() }
    }

    fn text(usage: &UsageResponse) -> String {
        String::from_utf8(usage.simple(ByteStyle::Raw)).unwrap()
    }

    #[test]
    fn rest_is_one_row_and_deeper_prefixes_follow() {
        let mut response = UsageResponse {
            total: Some(usage("", 12, 700, 300)),
            children: vec![usage("app/", 5, 600, 290)],
            omitted_children: 7,
            largest: vec![usage("app/logs/", 2, 500, 0)],
            ..UsageResponse::default()
        };
        let expected = "\
SHARE   SIZE  HISTORY  KEYS  LAST PUT  BY  NAME
  89%  600 B    290 B     5  -         -   app/
  11%  100 B     10 B     7  -         -   (7 more)
 100%  700 B    300 B    12  -         -   (total)

Largest at any depth:
SHARE   SIZE  HISTORY  KEYS  LAST PUT  BY  NAME
  50%  500 B      0 B     2  -         -   app/logs/
";
        assert_eq!(text(&response), expected);
        response.largest = response.children.clone();
        assert!(text(&response).ends_with("(total)\n"));
    }

    #[test]
    fn empty_store_has_a_total() {
        assert!(text(&UsageResponse::default()).ends_with("0%   0 B      0 B     0  -         -   (total)\n"));
    }
}
