//! The services that etcd has, with one module for each. They answer as etcd does: see docs/reference/compatibility.md.

pub(super) mod auth;
pub(super) mod cluster;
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
