//! Keys and bytes that count against a limit.

use std::ops::ControlFlow;

use holdfast_base::codec::{decode_numbers, encode_numbers};
use holdfast_base::types::Revision;
use holdfast_proto::v1::tenant::Tenant as TenantKind;
use holdfast_proto::v1::{CountedRange, Tenant};

use super::{POLICY, corrupt_row, to_key_range};
use crate::mvcc::{self, AsOf, Event, EventKind, EventRevision, Overlay, ReadError};
use crate::storage::{Column, EngineError, View};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub keys: u64,
    /// Of keys and their newest values.
    pub bytes: u64,
}

impl Usage {
    pub fn load(view: &dyn View, tenant: Option<&Tenant>) -> Result<Self, EngineError> {
        let key = row_key(tenant);
        let Some(row) = view.get(Column::Meta, &key)? else { return Ok(Self::default()) };
        let [keys, bytes] = decode_numbers(&row).ok_or_else(|| corrupt_row(&key))?;
        Ok(Self { keys, bytes })
    }

    pub fn store(self, overlay: &mut Overlay<'_>, tenant: Option<&Tenant>) {
        match self.keys {
            0 => overlay.delete(Column::Meta, row_key(tenant)),
            keys => overlay.put(Column::Meta, row_key(tenant), encode_numbers(&[keys, self.bytes])),
        }
    }

    /// Counts an event. The version that it replaced must not be compacted.
    pub fn add_event(&mut self, view: &dyn View, event: &Event) -> Result<(), ReadError> {
        if let Some(rev) = event.prev {
            let replaced = mvcc::value_at(view, rev)?;
            let replaced = replaced.ok_or_else(|| ReadError::ChecksumMismatch { key: event.key.clone(), rev })?;
            self.keys = self.keys.saturating_sub(1);
            self.bytes = self.bytes.saturating_sub((event.key.len() + replaced.value.len()) as u64);
        }
        if event.kind == EventKind::Put {
            self.add_key(event.key.len() + event.value.len());
        }
        Ok(())
    }

    /// Counts the events in the ranges after a revision, which must not be compacted.
    pub fn catch_up(&mut self, view: &dyn View, ranges: &[CountedRange], after: Revision) -> Result<(), ReadError> {
        let mut added = Ok(());
        mvcc::scan_events(view, EventRevision::start_of(after.next()), &mut |event| {
            if counts_key(ranges, &event.key) {
                added = self.add_event(view, &event);
            }
            if added.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        added
    }

    fn add_key(&mut self, bytes: usize) {
        self.keys += 1;
        self.bytes += bytes as u64;
    }
}

/// Reads all keys and values in the ranges.
pub fn count_usage(view: &dyn View, ranges: &[CountedRange]) -> Result<Usage, ReadError> {
    let mut usage = Usage::default();
    for range in ranges {
        mvcc::scan_keys(view, &to_key_range(range), AsOf::Newest, &mut |key, meta| {
            usage.add_key(key.len() + mvcc::read_value(view, key, &meta)?.value.len());
            Ok::<_, ReadError>(ControlFlow::Continue(()))
        })?;
    }
    Ok(usage)
}

pub fn counts_key(ranges: &[CountedRange], key: &[u8]) -> bool {
    ranges.iter().any(|range| key >= &range.start[..] && (range.end.is_empty() || key < &range.end[..]))
}

fn row_key(tenant: Option<&Tenant>) -> Vec<u8> {
    match tenant.and_then(|tenant| tenant.tenant.as_ref()) {
        Some(TenantKind::User(name)) => [POLICY, b"/user/", name.as_bytes()].concat(),
        Some(TenantKind::Prefix(prefix)) => [POLICY, b"/prefix/", prefix].concat(),
        None => [POLICY, b"/"].concat(),
    }
}
