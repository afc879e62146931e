//! The Rust client against real servers, and in `ctl/`, `holdfastctl`. All of these tests are part of `make test`.
//!
//! With `HOLDFAST_JEPSEN_SERVER=etcd` they run against etcd, and skip what only Holdfast has.

#![cfg(not(madsim))]

mod cluster;
mod ctl;
mod examples;
mod failover;
mod kv;
mod lease;
mod outbox;
mod watch;
