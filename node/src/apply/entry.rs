//! Decodes log entries for the state machine.

use std::io;

use holdfast_base::codec::message::{decode_all_fields, decode_batch};
use holdfast_base::env::sometimes;
use holdfast_proto::etcdserverpb::request_op;
use holdfast_proto::log::command::Request;
use holdfast_proto::{log, peer};
use holdfast_store::state::{CommittedEntry, CommittedPayload};
use holdfast_store::wal::RawEntry;

/// The `kind` byte of an entry on disk.
pub const KIND_BLANK: u8 = 0;
pub const KIND_BATCH: u8 = 1;
pub const KIND_MEMBERSHIP: u8 = 2;

/// An error for an entry of a kind that this version does not know.
pub fn unknown_kind(raw: &RawEntry) -> io::Error {
    let (log_id, kind) = (raw.log_id, raw.kind);
    invalid(format!("unknown log entry kind: {log_id}, kind {kind}; run the version that wrote it"))
}

pub fn decode(raw: RawEntry) -> io::Result<CommittedEntry> {
    let log_id = raw.log_id;
    let unreadable = |error: io::Error| invalid(format!("log entry unreadable: {log_id}: {error}"));
    let payload = match raw.kind {
        KIND_BLANK => CommittedPayload::Blank,
        KIND_BATCH => CommittedPayload::Commands(decode_batch(raw.payload).map_err(unreadable)?),
        KIND_MEMBERSHIP => {
            let membership = decode_all_fields::<peer::Membership>(raw.payload).map_err(unreadable)?;
            sometimes!(MembersChanged);
            if membership.configs.len() > 1 {
                sometimes!(JointMembers);
            }
            CommittedPayload::Membership(membership)
        }
        _ => return Err(unknown_kind(&raw)),
    };
    Ok(CommittedEntry { log_id, payload })
}

fn invalid(detail: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, detail)
}

pub(super) fn command_count(entry: &CommittedEntry) -> usize {
    commands(entry).len()
}

/// The keys that puts and transactions will probably look up.
pub(super) fn expected_keys(entry: &CommittedEntry) -> impl Iterator<Item = &[u8]> {
    commands(entry).iter().flat_map(|command| {
        let (put, compares, success): (_, &[_], &[_]) = match &command.request {
            Some(Request::Put(put)) => (Some(put), &[], &[]),
            Some(Request::Txn(txn)) => (None, &txn.compare, &txn.success),
            _ => (None, &[], &[]),
        };
        let puts = success.iter().filter_map(|operation| match &operation.request {
            Some(request_op::Request::RequestPut(put)) => Some(put),
            _ => None,
        });
        compares.iter().map(|compare| &*compare.key).chain(puts.chain(put).map(|put| &*put.key))
    })
}

fn commands(entry: &CommittedEntry) -> &[log::Command] {
    if let CommittedPayload::Commands(batch) = &entry.payload { &batch.commands } else { &[] }
}
