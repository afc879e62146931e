//! Commands on leases and locks: `lease`, `lock` and `elect`.
//!
//! What they hold is attached to a lease, so it ends even if the command is killed.

pub(crate) mod lease;
pub(crate) mod lock;
