//! Who leads, and whether this member may campaign. See decisions/0009 for the timing.

pub(crate) mod backoff;
pub(crate) mod candidacy;
pub(super) mod failed_transfer;
pub(crate) mod leadership;
mod step_down;
