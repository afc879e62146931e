//! Output of `outbox`. Values are not shown: they may be large or secret.

use std::time::UNIX_EPOCH;

use holdfast_client::outbox::{Entry, Write};
use holdfast_client::proto::utc_text;

use crate::output::{ByteStyle, Json, Object, Simple, Table, Tabular, ToJson, counted, lines};

pub(super) struct OutboxEntries(pub(super) Vec<Entry>);

fn enqueued_unix_ms(entry: &Entry) -> u64 {
    let since_epoch = entry.enqueued_at.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

fn state(entry: &Entry) -> &'static str {
    if entry.dead_letter.is_some() { "dead" } else { "pending" }
}

/// The kind of the write, and its first key.
fn kind_and_key(entry: &Entry) -> (&'static str, Vec<u8>) {
    let kind = match &entry.write {
        Some(Write::Put(_)) => "put",
        Some(Write::Delete(delete)) if delete.range_end.is_empty() => "del",
        Some(Write::Delete(_)) => "del-range",
        Some(Write::Txn(_)) => "txn",
        None => "unreadable",
    };
    (kind, entry.write.as_ref().map(|write| write.first_key().to_vec()).unwrap_or_default())
}

fn cells(entry: &Entry, bytes: ByteStyle) -> Vec<String> {
    let (kind, key) = kind_and_key(entry);
    let details = [
        entry.dead_letter.as_ref().map(ToString::to_string),
        entry.may_be_executed.then(|| "may have been executed".to_owned()),
        entry.waits_for.map(|id| format!("waits for {id}")),
        entry.last_error.as_ref().map(|error| format!("last attempt: {error}")),
    ];
    let details = details.into_iter().flatten().collect::<Vec<_>>().join("; ");
    let enqueued = utc_text(enqueued_unix_ms(entry));
    vec![entry.id.to_string(), state(entry).into(), enqueued, kind.into(), bytes.escaped(&key), details]
}

impl Simple for OutboxEntries {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        let dead = self.0.iter().filter(|entry| entry.dead_letter.is_some()).count();
        let total = format!("{} pending, {}", self.0.len() - dead, counted(dead as u64, "dead letter"));
        let rows = self.0.iter().map(|entry| cells(entry, bytes).join(", ").trim_end_matches(", ").to_owned());
        lines(rows.chain([total]))
    }
}

impl Tabular for OutboxEntries {
    fn table(&self, bytes: ByteStyle) -> Option<Vec<Table>> {
        let rows = self.0.iter().map(|entry| cells(entry, bytes));
        Some(vec![Table::new(&["ID", "STATE", "ENQUEUED", "WRITE", "FIRST KEY", "DETAIL"], rows)])
    }
}

impl ToJson for OutboxEntries {
    fn json(&self) -> Json {
        let writes = self.0.iter().map(|entry| {
            let (kind, key) = kind_and_key(entry);
            Object::default()
                .always("id", entry.id)
                .always("state", state(entry))
                .always("enqueued_unix_ms", enqueued_unix_ms(entry))
                .always("write", kind)
                .bytes("first_key", &key)
                .always("bytes", entry.bytes)
                .always("may_be_executed", entry.may_be_executed)
                .unless_zero("waits_for", entry.waits_for.unwrap_or(0))
                .unless_zero("last_error", entry.last_error.clone().unwrap_or_default())
                .unless_zero("reason", entry.dead_letter.as_ref().map(ToString::to_string).unwrap_or_default())
                .into()
        });
        Object::default().always("writes", writes.collect::<Vec<Json>>()).into()
    }
}
