//! The JSON gateway of a running node, tested with a plain HTTP client.
//!
//! ```text
//! script.rs   tests/gateway/scripts/*.txt: requests with the answers of a real etcd
//! streams.rs  cases that scripts cannot express: slow readers, disconnecting clients, a stopping node
//! health.rs   gRPC health checking and reflection on the same port
//! paths.rs    paths with repeated slashes, which etcd redirects
//! range_stream.rs  KV.RangeStream, which is not available as JSON
//! ```
//!
//! The answers in the scripts are etcd's. An ignored test runs them against the etcd in
//! `HOLDFAST_GATEWAY_ETCD=<binary>`; `HOLDFAST_GATEWAY_RECORD=1` also writes its answers into the scripts.

#![cfg(not(madsim))]

mod compare;
mod health;
mod paths;
mod range_stream;
mod script;
mod server;
mod streams;
mod web;
