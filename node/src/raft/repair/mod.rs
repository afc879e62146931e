//! Repairs the log and the state from other members.

pub(super) mod entry_copies;
pub(super) mod entry_inquiry;
pub(super) mod entry_repair;
pub(super) mod state_merge;
pub(super) mod state_repair;
pub(super) mod witness_log;
