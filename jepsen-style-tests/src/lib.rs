//! Fault-injection tests: clusters in a simulator or as real processes, faults, workloads and checkers.
//!
//! ```text
//!   testbed         runs a cluster: one trait, two implementations
//!     sim           `Node::start` in one process: simulated links, clocks and disks, from one seed
//!     process       real processes, real files
//!   nemesis         faults, planned from a seed
//!   workload        what clients do meanwhile
//!   campaign        one run: cluster, faults, workload, checks
//!   report          result of a run
//!   history         operations of clients with their results
//!   checker         properties that a history must have
//!   bench           load generator for Holdfast and etcd
//!   differential    the same random requests to etcd and Holdfast, every response compared
//!   failover        how long writes stop after a failure, and under disturbances without one
//!   corruption      whether members repair damaged files
//!   soak            whether members use ever more of a resource
//!   bin/jepsen      `jepsen check`, `run`, `failover`, `stability`, `corruption` and `soak`
//!   tests/process   tests with real processes, one module for each subject
//!   tests/live      the Rust client and holdfastctl, against real servers
//!   tests/gateway   the JSON gateway of a node, compared with answers of etcd
//!   tests/sim       campaigns and scenarios in the simulator
//! ```
//!
//! The simulator exists only with `--cfg madsim`; see `docs/internals/testing.md`.

#[cfg(not(madsim))]
pub mod bench;
pub mod campaign;
pub mod checker;
#[cfg(not(madsim))]
pub mod corruption;
#[cfg(not(madsim))]
pub mod differential;
#[cfg(not(madsim))]
pub mod failover;
pub mod history;
pub mod nemesis;
pub mod report;
#[cfg(not(madsim))]
pub mod soak;
pub mod testbed;
pub mod workload;
