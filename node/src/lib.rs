//! The Holdfast server: a replicated key-value store with automatic failover and the etcd v3 API.
//!
//! ```text
//!   node config cli         builds, starts and stops a member; settings; the command line
//!   agent                   in the same layer: the process beside an application, which is no member
//!   gateway admin           the API as JSON over HTTP; health checks, metrics and the console
//!   api                     gRPC: one module for each service, one entry point, one table of errors
//!   control repair          loops for leadership, members, space and compaction; finds and repairs damage
//!   archive etcd_snapshot   in the same layer: the backup in an object store; etcd's snapshot files
//!   requests                admission, writes, reads, leases and locks, independent of the protocol
//!   health journal          this member's conditions and its view of the others; the timeline of events
//!   member                  the handle that every component has
//!   raft apply              openraft with our log, state and network; the effects of committed entries
//!   net                     connections, their limits, and HTTP/2
//! ```
//!
//! Below these are the crates [`holdfast_store`] and [`holdfast_base`]. A module uses only the layers below it, which
//! `node/tests/tidy/layers.rs` enforces. [`node`] is the composition root and builds them bottom-up.
//! `docs/internals/architecture.md` follows a put through all layers.

pub mod admin;
pub mod agent;
pub mod api;
mod apply;
pub mod archive;
pub mod config;
pub mod control;
pub mod etcd_snapshot;
pub mod gateway;
pub mod health;
pub mod journal;
pub mod member;
pub mod net;
pub mod node;
pub mod raft;
pub mod repair;
pub mod replication;
pub mod requests;
