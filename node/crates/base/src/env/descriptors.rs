//! Divides the process's file descriptors between storage, members and clients.
//!
//! ```text
//!   limit of open files (soft, raised to the hard one)
//!   |-- RocksDB: the state, one that is being installed, and snapshots that are sent to clients
//!   |-- the log, certificates, listeners, ...
//!   |-- connections to other members, and from them
//!   |-- probes and metrics
//!   `-- clients: what is left
//! ```
//!
//! Storage must never compete with clients: a write without a descriptor halts the node.

/// The state, one being installed, and four snapshots being sent to clients.
const OPEN_ENGINES_MAX: u64 = 6;
/// Each open table takes some kilobytes of memory.
const ENGINE_FILES_MAX: u64 = 4096;
/// Besides tables: manifest, log, directories, files being written.
const ENGINE_OTHER_FILES: u64 = 12;
/// Standard streams, the runtime, listeners, segments of the log, certificates, log files.
const PROCESS_FILES: u64 = 48;
/// A few to each member.
const OUTGOING_PEER_CONNECTIONS: u64 = 48;
const METRICS_CONNECTIONS: u64 = 16;
/// Connections use memory too, so more must be configured explicitly.
const CLIENT_CONNECTIONS_MAX: u64 = 50_000;

/// How the file descriptors are divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DescriptorBudget {
    /// Files that this process may have open.
    pub open_files_max: u64,
    /// Tables that one storage engine keeps open.
    pub engine_files: i32,
    pub metrics_connections: usize,
    /// Connections from other members.
    pub peer_connections: usize,
    /// Client connections, unless configured otherwise.
    pub client_connections: usize,
    /// The highest configurable limit.
    pub client_connections_max: usize,
}

impl DescriptorBudget {
    /// Divides `open_files_max` descriptors.
    pub fn new(open_files_max: u64) -> Self {
        // A state has up to 200 files for each gigabyte, and opening one costs half as much as a get.
        let engine_files = (open_files_max / 16).clamp(20, 512).max(open_files_max / 32).min(ENGINE_FILES_MAX);
        let peer_connections = (open_files_max / 16).clamp(24, 512);
        let reserved = OPEN_ENGINES_MAX * (engine_files + ENGINE_OTHER_FILES)
            + PROCESS_FILES
            + OUTGOING_PEER_CONNECTIONS
            + METRICS_CONNECTIONS
            + peer_connections;
        // With few descriptors, clients get an eighth: the reserved ones are not all used at once.
        let possible = open_files_max.saturating_sub(reserved).max(open_files_max / 8);
        let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        Self {
            open_files_max,
            engine_files: i32::try_from(engine_files).unwrap_or(i32::MAX),
            metrics_connections: size(METRICS_CONNECTIONS),
            peer_connections: size(peer_connections),
            client_connections: size(possible.min(CLIENT_CONNECTIONS_MAX)),
            client_connections_max: size(possible),
        }
    }

    pub fn of_process() -> Self {
        // Assume the smallest usual default.
        Self::new(rlimit::Resource::NOFILE.get_soft().unwrap_or(1024))
    }
}

/// Raises the soft limit to the hard one. It is low only for `select(2)`, which this program does not use.
pub fn raise_open_files_limit() -> std::io::Result<()> {
    rlimit::increase_nofile_limit(u64::MAX).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_and_peers_get_descriptors_before_clients() {
        let clients = |open_files_max| DescriptorBudget::new(open_files_max).client_connections;
        assert_eq!([256, 400, 1024, 20_000, 65_536].map(clients), [32, 50, 392, 15_554, 50_000]);
        let tables = |open_files_max| DescriptorBudget::new(open_files_max).engine_files;
        assert_eq!([1024, 8192, 65_536, u64::MAX].map(tables), [64, 512, 2048, 4096]);
        for open_files_max in [256, 400, 1024, 4096, 65_536, u64::MAX] {
            let budget = DescriptorBudget::new(open_files_max);
            let used = budget.client_connections_max + budget.peer_connections + budget.metrics_connections;
            assert!((used as u64) < open_files_max, "{budget:?}");
            assert!(budget.client_connections <= budget.client_connections_max, "{budget:?}");
            // RocksDB needs at least 20.
            assert!(budget.engine_files >= 20, "{budget:?}");
        }
    }
}
