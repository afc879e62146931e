//! Damaged or outdated data is repaired from other members, or stops the member with a clear message.

mod applicable;
pub(super) mod corruption;
mod scrub;
mod self_repair;
mod stale_disk;
mod state_merge;
mod survivor;
