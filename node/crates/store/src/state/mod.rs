//! The replicated state machine: applies log entries to the state.
//!
//! ```text
//!   Entry, Entry, ...           StateMachine::apply                 Effects
//!   one per log position  --->  a pure function without I/O   --->  batch       all rows, written at once
//!                                                                   published   events for the watchers
//!                                                                   outcomes    results for the callers
//! ```
//!
//! A put, for example: `api/` validates it ([`validate`]) and adds a checksum ([`command::put`]); the log replicates
//! it; `machine.rs` checks permissions, alarms and the checksum; `command/context.rs` updates the lease;
//! [`crate::mvcc::RevisionWriter`] adds the rows. The caller writes `effects.batch`, publishes the events, then
//! responds.
//!
//! - The same view and entries produce the same bytes on every member and in every version. So apply must not depend on
//!   settings: values such as the minimum TTL are part of the command.
//! - Grouping entries into calls does not change the rows.
//! - A rejected command has no effect. One that cannot be executed (unknown, or prevented by corruption) is an
//!   [`ApplyError`] and stops the node, as members would diverge.

mod alarm;
mod auth;
pub mod command;
mod effects;
mod feature_level;
mod idempotency;
mod key_counts;
mod machine;
mod meta;
mod metadata_hash;
mod new_cluster;
mod policy;
pub mod replication;
mod revision_jump;
mod times;
mod txn;
pub mod validate;
mod witness;

#[cfg(test)]
pub(crate) mod tests;

pub use crate::lease::LeaseChange;
pub use crate::mvcc::RevisionEvents;
pub use alarm::{RaisedBy, alarms, alarms_raised, rejection_by_alarm};
pub use effects::{ApplyError, CommittedEntry, CommittedPayload, Effects, ExecutedCommand};
pub use idempotency::{
    RECORDS_BYTES_MAX, RECORDS_PERCENT_SHORT, RecordUsage, check_records, is_repetition, record_usage, records_percent,
};
pub use key_counts::{CountScope, KeyCounts};
pub use machine::StateMachine;
pub use meta::{applied, check_rows, leader_unix_ms, membership, parent_timeline, recovery, replaced_history_ids};
pub use metadata_hash::hash_metadata;
pub use new_cluster::{
    NewPrimary, all_users, begin_cluster, begin_secondary, origin, replacement, set_parent_timeline, set_recovery,
};
pub use replication::{follower_of, hash_replicated, load as replication, migration_login};
pub use revision_jump::{ClockBehind, RevisionJump};
pub use times::{first_second, revision_at};
pub use txn::deferred::read_deferred;
pub use txn::{ReadTxnError, read_txn};
pub use witness::{is_of_witness, witness_rows};
