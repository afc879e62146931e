//! The directories of a node, and the small files that it keeps beside its log and its state.

pub(super) mod directories;
pub(super) mod identity;
pub(super) mod known_peers;
pub(super) mod peer_addresses;
#[cfg(test)]
mod tests;
