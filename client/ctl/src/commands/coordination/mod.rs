//! Commands on leases and locks: `lease`, `lock`, `elect` and `locks`.
//!
//! What they hold is attached to a lease, so it ends even if the command is killed.

pub(crate) mod lease;
mod lease_list;
pub(crate) mod lock;
pub(crate) mod locks;
