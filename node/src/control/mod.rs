//! The loops that keep the cluster in shape, with one module for each thing that they control.
//!
//! ```text
//!   leadership/     when leadership is transferred, and to which member
//!   membership/     changes of the members, standbys and learners; the feature level
//!   space/          disks that fill up, the quota, and the return of free space
//!   compaction/     automatic compactions, and the deletion of compacted history
//! ```
//!
//! They read `health/`, decide, and act through Raft. A decision depends on the present state only, so a new leader
//! can go on where the old one has stopped.

pub mod compaction;
pub mod leadership;
pub mod membership;
pub mod space;

pub use compaction::Compaction;
pub use leadership::{LeadershipController, TransferReason};
pub use membership::{
    Membership, NOT_PROVEN, STALE_INCARNATION, STILL_RUNNING, change_error_from_name, change_error_name,
    change_from_wire, join_change, publish_change,
};
pub use space::{Space, start_reserve};
