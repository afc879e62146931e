//! Raft's messages between members. `network.rs` sends them, `service.rs` receives them, and `peers.rs` has the
//! connections.
//!
//! ```text
//!   replication   append_stream.rs, flow.rs, commit_piggyback.rs, early_commit.rs, follower_backlog.rs, heartbeat.rs
//!   each peer     peer_urls.rs, reachability.rs, member_secrets.rs, wall_clocks.rs
//!   errors        peer_error.rs: members act on the kind of an error, never on its text
//! ```
//!
//! A member has a separate connection to each peer for each purpose, so a heartbeat never waits behind a snapshot.

mod append_stream;
mod commit_piggyback;
pub(super) mod early_commit;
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
