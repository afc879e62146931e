//! The ports of a member that is not open yet: it may wait for other initial members, or read a long log.
//!
//! `ports.rs` listens from the start and answers probes; `router.rs` replaces the handlers once the node is open.

pub(super) mod jwt_keys;
pub(super) mod ports;
pub(super) mod publish;
pub(super) mod replaced;
pub(super) mod replay;
pub(super) mod router;
pub(super) mod salvage;
pub(super) mod status;
