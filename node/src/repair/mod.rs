//! Finds damage, and repairs it from the other members.
//!
//! ```text
//!   found by                                       repaired by
//!   any read, or files.rs: a wrong checksum        entries/   an entry of the log, from any member that has it
//!   scrub/: data that differs from the majority    state/     the state, from the log, a snapshot, or several members
//!                                                  files.rs   a small file, from its copy or from memory
//!   service.rs answers the members that repair themselves
//! ```
//!
//! - No repair needs a leader, so members that are damaged in different places repair one another.
//! - A source verifies what it sends, so damage does not spread.
//! - An entry that may be committed is never dropped. If no member has a part whole, this one stays as it is.
//!
//! A member that has lost its vote or the index of its log cannot be repaired. It replaces itself by a new member
//! (`node/self_replacement.rs`).

mod entries;
mod files;
pub mod scrub;
mod service;
mod state;

pub use entries::copies::{EntryCopy, is_uncommitted};
pub use entries::witness::restore_or_keep;
pub use entries::{fetch_terms, salvage_wanted};
pub use files::FileCheck;
pub use scrub::{Pace, ScrubPass, Scrubber, answer_to_wire, request_from_wire};
pub use service::RepairService;
pub use state::StateRepair;
pub use state::at_start::{fetch_at_start, install_at_start};
pub use state::attempts::Attempts;
