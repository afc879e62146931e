//! Opening the Raft log after a stop or a crash: reads every segment, decides what each damaged or missing entry was,
//! and makes the files whole again.
//!
//! ```text
//!   open.rs --> scan.rs -----> recover.rs ----> repair.rs --> Log
//!               SlotState      rules.rs         index records rebuilt, tail rewritten,
//!               per entry      applied          torn writes erased
//! ```
//!
//! [`rules`] is the decision table. Entries that are corrupt, not torn, are kept as such; `restore_entry` writes them
//! again when a peer has sent them. For segments that the state covers, [`index_only`] replaces the scan.

mod index_only;
mod layout;
mod open;
mod recover;
mod repair;
mod restore_entry;
mod rules;
mod salvage;
mod scan;
pub(super) mod segment_image;

pub use salvage::{SalvagedEntries, salvage_entries};
