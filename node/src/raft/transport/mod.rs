//! Raft's messages between members. `network.rs` sends them, `service.rs` receives them, and `peers.rs` has the
//! connections.
//!
//! A member has a separate connection to each peer for each purpose, so a heartbeat never waits behind a snapshot.

mod append_stream;
mod commit_piggyback;
mod flow;
mod follower_backlog;
mod heartbeat;
mod member_secrets;
pub(super) mod network;
pub(super) mod peer_error;
mod peer_urls;
pub(crate) mod peers;
pub(super) mod reachability;
pub(super) mod service;
mod wall_clocks;
