//! Halts and panics for an error tracker: `crashes.log` has one event of Sentry's protocol on each line.

use std::collections::VecDeque;
use std::io;
use std::path::Path;

use holdfast_base::env::{Disk, OpenMode, Output};
use holdfast_base::types::Rfc3339;
use holdfast_proto::v1::Event;
use serde_json::{Map, Value, json};

const FILE: &str = "crashes.log";
const ROTATED: &str = "crashes.log.1";
/// Checked at each start, for a member that crashes again and again.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
const BREADCRUMBS_MAX: usize = 20;

pub(super) fn open(disk: &dyn Disk, dir: &Path) -> io::Result<Output> {
    let path = dir.join(FILE);
    if disk.exists(&path)? && disk.open(&path, OpenMode::Read)?.len()? > FILE_BYTES_MAX {
        disk.rename(&path, &dir.join(ROTATED))?;
    }
    super::file::open_for_lines(disk, &path)
}

fn fields_of(event: &Event) -> Map<String, Value> {
    event.fields.iter().map(|field| (field.name.clone(), field.value.as_str().into())).collect()
}

/// The last of the `earlier` events become its breadcrumbs.
pub(super) fn encode(event: &Event, earlier: &VecDeque<Event>) -> Vec<u8> {
    let time = |event: &Event| Rfc3339 { unix_ms: event.unix_ms }.to_string();
    let breadcrumbs = earlier.iter().skip(earlier.len().saturating_sub(BREADCRUMBS_MAX)).map(|event| {
        let message = format!("{}: {}", event.member, event.message);
        json!({ "timestamp": time(event), "category": event.kind, "message": message })
    });
    let fields = fields_of(event);
    let cause = fields.get("reason").or(fields.get("error")).and_then(Value::as_str).unwrap_or_default();
    // Without the values in the cause, so that the tracker groups the same fault of all members.
    let place = fields.get("location").and_then(Value::as_str).or(cause.split(':').next());
    let report = json!({
        "event_id": format!("{:016x}{:016x}", event.unix_ms, event.id),
        "timestamp": time(event),
        "platform": "other",
        "level": "fatal",
        "release": concat!("holdfast@", env!("CARGO_PKG_VERSION")),
        "server_name": event.member,
        "exception": { "values": [{ "type": event.message, "value": cause }] },
        "fingerprint": [event.message, place],
        "breadcrumbs": { "values": breadcrumbs.collect::<Vec<_>>() },
        "extra": fields,
    });
    format!("{report}\n").into_bytes()
}
