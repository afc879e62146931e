//! The Rust client, `holdfastctl` and `/kv` against real servers. All of these tests are part of `make test`.
//!
//! With `HOLDFAST_JEPSEN_SERVER=etcd` they run against etcd, and skip what only Holdfast has.

#![cfg(not(madsim))]

mod batches;
mod cluster;
mod coordination;
mod ctl;
mod examples;
mod failover;
mod http_keys;
mod kv;
mod lease;
mod outbox;
mod values;
mod watch;
