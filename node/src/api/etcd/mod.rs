//! The services that etcd has, with one module for each. They answer as etcd does: see docs/reference/compatibility.md.
//!
//! `recipes/` has Lock and Election. `range_stream.rs` is a part of KV, and `snapshot_stream.rs` and
//! `snapshot_resume.rs` are parts of Maintenance.

pub(super) mod auth;
pub(super) mod cluster;
mod extended_put;
pub(super) mod health;
pub(super) mod kv;
pub(super) mod lease;
pub(super) mod maintenance;
mod range_stream;
pub(super) mod recipes;
pub(super) mod reflection;
mod snapshot_resume;
pub(super) mod snapshot_stream;
pub(super) mod watch;
