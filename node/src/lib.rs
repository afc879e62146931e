//! The Holdfast server: a replicated key-value store with automatic failover and the etcd v3 API.
//!
//! ```text
//!   8  admin        health, metrics
//!      gateway      the same API as JSON over HTTP
//!   7  api          gRPC: one file per service, one common entry point, one table of errors
//!   6  ops backup   proposals, reads, leases, membership; import and export of etcd's snapshots
//!      archive      the log and copies of the state in an object store; restores from it
//!   5  raft         openraft with our log, state machine and network
//!      apply        committed entries: effects, one engine write, then watchers and callers
//!   4  state watch  commands become effects; effects become events
//!   3  mvcc lock lease auth   keys with their history; lock queues; leases; users, roles, tokens
//!   2  storage wal  the storage engine; the Raft log
//!   1  types codec env rt metrics tls   basic types, encoding, disk, runtime, metrics, certificates
//! ```
//!
//! A module uses only the layers below it. [`node`] is the composition root and builds them bottom-up.
//! `docs/internals/architecture.md` follows a put through all layers.

pub mod admin;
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
pub mod requests;
