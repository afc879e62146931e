//! The journal on disk: `events.log`, and what was in memory at its last rotation in `events.log.1`.
//!
//! A line is the CRC-32 of its JSON text in eight hexadecimal digits, a space, and that text. Lines are not synced, and
//! damaged ones are skipped: the other members have the same events.

use std::io;
use std::path::Path;

use holdfast_base::env::{Disk, OpenMode, Output, Priority, read_file_if_exists, replace_file};
use holdfast_proto::v1::{Event, EventField};
use serde_json::{Value, json};

const CURRENT: &str = "events.log";
const ROTATED: &str = "events.log.1";
const UNREADABLE: &str = "events.log.unreadable";
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

pub(super) fn encode(event: &Event) -> Vec<u8> {
    let Event { id, unix_ms, member, kind, level, message, fields } = event;
    let fields: Vec<_> = fields.iter().map(|field| [&field.name, &field.value]).collect();
    let text = json!({
        "id": format!("{id:x}"), "unix_ms": unix_ms, "member": member, "kind": kind, "level": level, "msg": message,
        "fields": fields,
    });
    let text = text.to_string();
    format!("{:08x} {text}\n", crc32fast::hash(text.as_bytes())).into_bytes()
}

pub(super) fn decode(line: &[u8]) -> Option<Event> {
    let (checksum, text) = std::str::from_utf8(line).ok()?.split_once(' ')?;
    u32::from_str_radix(checksum, 16).ok().filter(|checksum| *checksum == crc32fast::hash(text.as_bytes()))?;
    let object: Value = serde_json::from_str(text).ok()?;
    let text_of = |value: &Value| value.as_str().map(str::to_owned);
    let field = |pair: &Value| Some(EventField { name: text_of(&pair[0])?, value: text_of(&pair[1])? });
    Some(Event {
        id: u64::from_str_radix(object["id"].as_str()?, 16).ok()?,
        unix_ms: object["unix_ms"].as_u64()?,
        member: text_of(&object["member"])?,
        kind: text_of(&object["kind"])?,
        level: text_of(&object["level"])?,
        message: text_of(&object["msg"])?,
        fields: object["fields"].as_array()?.iter().map(field).collect::<Option<_>>()?,
    })
}

/// The events of both files, and the number of lines in the current one.
pub(super) fn load(disk: &dyn Disk, dir: &Path) -> io::Result<(Vec<Event>, usize)> {
    let (mut events, mut lines) = (Vec::new(), 0);
    for name in [ROTATED, CURRENT] {
        let bytes = read_file_if_exists(disk, &dir.join(name), FILE_BYTES_MAX).or_else(|_unreadable| {
            disk.rename(&dir.join(name), &dir.join(UNREADABLE))?;
            Ok::<_, io::Error>(None)
        })?;
        let bytes = bytes.unwrap_or_default();
        events.extend(bytes.split(|byte| *byte == b'\n').filter_map(decode));
        lines = bytes.iter().filter(|byte| **byte == b'\n').count();
    }
    Ok((events, lines))
}

pub(super) fn open(disk: &dyn Disk, dir: &Path) -> io::Result<Output> {
    open_for_lines(disk, &dir.join(CURRENT))
}

pub(super) fn open_for_lines(disk: &dyn Disk, path: &Path) -> io::Result<Output> {
    if !disk.exists(path)? {
        // `Output` would let other users read it.
        disk.open(path, OpenMode::CreateNew)?;
    }
    let (output, file, mut last) = (Output::file(path)?, disk.open(path, OpenMode::Read)?, *b"\n");
    if let Some(offset) = file.len()?.checked_sub(1) {
        file.read_exact_at(&mut last, offset)?;
    }
    // A torn line must not take the next one along.
    if last != *b"\n" {
        output.push(b"\n", Priority::Normal);
    }
    Ok(output)
}

pub(super) fn rotate(disk: &dyn Disk, dir: &Path, kept: &[Event]) -> io::Result<()> {
    let bytes: Vec<u8> = kept.iter().flat_map(encode).collect();
    replace_file(disk, &dir.join(ROTATED), |file| file.write_all_at(&bytes, 0))?;
    // The writer appends, so it continues at the new end.
    disk.open(&dir.join(CURRENT), OpenMode::ReadWrite)?.set_len(0)
}
