//! `holdfastctl` against real servers.

#[path = "../../../../client/ctl/src/cli/advised.rs"]
mod advised;
mod conditions;
mod copy;
mod etcdctl;
mod every_command;
mod members;
mod outbox;
mod policy;
mod server_advice;
