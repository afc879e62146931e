//! Real processes on this machine: `holdfast serve`, or a real etcd for comparison, with real files and real signals.
//!
//! ```text
//!   ProcessClusterSpec -> ProcessCluster -> NodeProcess n1   127.a.b.1   <folder>/n1, n1.log   holdfast serve ...
//!                                           NodeProcess n2   127.a.b.2   <folder>/n2, n2.log   (or etcd ...)
//!                                           NodeProcess n3   127.a.b.3   <folder>/n3, n3.log
//!   AgentProcess       -> `holdfast agent` in front of some endpoints
//!   Links              -> optional proxies in front of every port, which can cut and slow down links
//!   Load               -> writers, each with its own keys; a WriteLog of their writes
//! ```
//!
//! - A cluster has its own loopback addresses. Outgoing connections come from 127.0.0.1 and never take its ports, so a
//!   killed node finds its port free, and tests can run in parallel.
//! - Processes are killed when the cluster is dropped, also after a panic.
//! - Every wait has a limit, and its error has the reason. After a panic, the last log lines of each node are printed.
//!   `HOLDFAST_KEEP=1` keeps the folder.
//!
//! Environment: `HOLDFAST_BIN` (the server), `HOLDFASTCTL_BIN`, `HOLDFAST_ETCD_BIN`, `HOLDFAST_ETCDCTL_BIN`, and
//! `HOLDFAST_JEPSEN_SERVER=etcd`, which runs [`ProcessClusterSpec::from_env`] on etcd: a test that fails there too is
//! wrong.

mod address;
mod agent;
mod cluster;
mod cluster_spec;
pub mod command;
mod faults;
mod http;
mod links;
mod load;
mod membership;
mod node_process;
mod observe;
mod program;
pub mod run;
pub mod skip;
mod status_tool;
mod testbed;
mod wait;
mod write_log;

pub use super::NodeIndex;
pub use agent::AgentProcess;
pub use cluster::ProcessCluster;
pub use cluster_spec::{PeerHosts, ProcessClusterSpec, ProxyMode, Scheme, Server};
pub use command::command;
pub use faults::cgroup::Cgroup;
pub use faults::corruption::CorruptLog;
pub use faults::disk::{DiskError, SmallDisk};
pub use http::{http_get, metric_value, try_http_get};
pub use links::{End, LinkMode, Links, Rule};
pub use load::{Load, Outages, WriteAvailability, WriterEndpoints};
pub use node_process::{JoinMode, send_signal, server_behind};
pub use observe::Hash;
pub use program::{Program, find, find_or_skip, holdfast_bin, holdfastctl_bin, named_by};
pub use run::{CommandOutput, run};
pub use skip::skip;
pub use status_tool::{expect_first_alert, expect_status};
pub use testbed::{ProcessTestbed, ServerBinary};
pub use wait::{WAIT_TIMEOUT, block_on_until_signal, until};
pub use write_log::{AckedWrite, Findings, KeyHistory, WriteLog};
