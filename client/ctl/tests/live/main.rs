//! `holdfastctl` against real servers, which are started as in the tests of the library.

#[path = "../../src/cli/advised.rs"]
mod advised;
#[allow(dead_code, reason = "the tests of the library use the rest")]
#[path = "../../../tests/live/cluster.rs"]
mod cluster;
#[path = "../../../../jepsen-style-tests/src/testbed/process/command.rs"]
mod command;
mod copy;
mod etcdctl;
mod every_command;
mod members;
mod outbox;
mod policy;
mod server_advice;
#[path = "../../../../jepsen-style-tests/src/testbed/process/skip.rs"]
mod skip;
