//! Who leads, and whether this member may campaign. See decisions/0009 for the timing.

pub(super) mod backoff;
pub(super) mod candidacy;
pub(super) mod failed_transfer;
pub(super) mod leadership;
mod step_down;
