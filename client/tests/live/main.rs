//! The client against real servers.
//!
//! The server is the binary in `HOLDFAST_TEST_SERVER`, else the built Holdfast. Every server runs on free loopback
//! ports in a folder of its own and is killed with its test.

mod cluster;
#[path = "../../../jepsen-style-tests/src/testbed/process/command.rs"]
mod command;
mod examples;
mod failover;
mod kv;
mod lease;
mod outbox;
#[path = "../../../jepsen-style-tests/src/testbed/process/skip.rs"]
mod skip;
mod watch;
