//! Who leads, and whether this member may campaign. `raft/timing.rs` has the timeouts.
//!
//! ```text
//!   leadership.rs        the leader, and whether it is in touch
//!   confirmation.rs      a quorum confirms the leader, for linearizable reads
//!   suspicion.rs         whether this member suspects that the leader is gone, with ping_timeout.rs
//!   failover.rs          starts an election as soon as a majority suspects that
//!   candidacy.rs         the only place that turns this member's elections on and off
//!   backoff.rs           gives elections more time when disks are slow
//!   step_down.rs         ends this member's leadership without a successor
//!   failed_transfer.rs   ends a transfer that did not happen
//! ```
//!
//! `control/leadership/` decides when leadership is transferred.

pub(crate) mod backoff;
pub(crate) mod candidacy;
pub(crate) mod confirmation;
pub(super) mod failed_transfer;
pub(super) mod failover;
pub(crate) mod leadership;
mod ping_timeout;
mod step_down;
pub(super) mod suspicion;

use std::sync::Arc;

/// What starts and prevents this member's elections, beside openraft's timer.
#[derive(Clone)]
pub(super) struct Elections {
    pub candidacy: candidacy::Candidacy,
    pub suspicion: Arc<suspicion::Suspicion>,
    pub started_transfer: failed_transfer::StartedTransfer,
}
