//! Scenarios, crashes and exhaustive checks.

mod behaviour;
mod crash;
mod exhaustive;
mod fixture;
mod golden;
mod index_only;
mod index_sync;
mod stale;
mod verify;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_base::env::FaultyDisk;
use holdfast_base::types::{ClusterId, LogId, MemberId};

use super::{RawEntry, Wal, WalIdentity, WalOpenError, WalOpenReport, WalOptions};

const DIR: &str = "/log";
const IDENTITY: WalIdentity = WalIdentity { cluster: ClusterId(0xc1), member: MemberId(0x3e) };

/// Segments of eight entries and 640 bytes.
fn small() -> WalOptions {
    WalOptions { slots: 8, data_bytes: 640, cache_bytes_max: 256, pending_bytes_max: 1 << 20, ..WalOptions::default() }
}

fn open(disk: &FaultyDisk) -> Result<(Wal, WalOpenReport), WalOpenError> {
    Wal::open(Arc::new(disk.clone()), Path::new(DIR), small(), IDENTITY)
}

fn entry(term: u64, index: u64, payload: impl Into<Bytes>) -> RawEntry {
    RawEntry { log_id: LogId { term, index }, kind: 1, payload: payload.into() }
}
