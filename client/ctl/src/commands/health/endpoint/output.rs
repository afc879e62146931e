//! Output of `endpoint`.

use holdfast_client::proto::etcdserverpb::{HashKvResponse, StatusResponse};

use crate::output::json::list;
use crate::output::{ByteStyle, Object, Simple, Table, Tabular, go, lines, to_json};

pub(super) struct EndpointStatus {
    pub(super) endpoint: String,
    pub(super) status: StatusResponse,
}

impl EndpointStatus {
    fn member(&self) -> u64 {
        self.status.header.as_ref().map_or(0, |header| header.member_id)
    }

    fn leads(&self) -> bool {
        self.status.leader != 0 && self.status.leader == self.member()
    }
}

pub(super) struct EndpointHealth {
    pub(super) endpoint: String,
    pub(super) took: String,
    pub(super) error: Option<String>,
}

pub(super) struct EndpointHash {
    pub(super) endpoint: String,
    pub(super) hash: HashKvResponse,
}

/// The columns of `endpoint status`, for simple output and tables.
fn status_cells(one: &EndpointStatus) -> Vec<String> {
    let status = &one.status;
    vec![
        one.endpoint.clone(),
        format!("{:x}", one.member()),
        status.version.clone(),
        go::size(u64::try_from(status.db_size).unwrap_or(0)),
        one.leads().to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
    ]
}

impl Simple for Vec<EndpointStatus> {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        lines(self.iter().map(|one| status_cells(one).join(", ")))
    }
}

impl Tabular for Vec<EndpointStatus> {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        let head = [
            "ENDPOINT",
            "ID",
            "VERSION",
            "DB SIZE",
            "IS LEADER",
            "IS LEARNER",
            "RAFT TERM",
            "RAFT INDEX",
            "RAFT APPLIED INDEX",
            "ERRORS",
        ];
        Some(vec![Table::new(&head, self.iter().map(status_cells))])
    }
}

impl Simple for Vec<EndpointHealth> {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let line = |one: &EndpointHealth| match &one.error {
            None => format!("{} is healthy: successfully committed proposal: took = {}", one.endpoint, one.took),
            Some(error) => format!("{} is unhealthy: failed to commit proposal: {error}", one.endpoint),
        };
        lines(self.iter().map(line))
    }
}

impl Tabular for Vec<EndpointHealth> {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        let row = |one: &EndpointHealth| {
            let healthy = one.error.is_none().to_string();
            vec![one.endpoint.clone(), healthy, one.took.clone(), one.error.clone().unwrap_or_default()]
        };
        Some(vec![Table::new(&["ENDPOINT", "HEALTH", "TOOK", "ERROR"], self.iter().map(row))])
    }
}

impl Simple for Vec<EndpointHash> {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        lines(self.iter().map(|one| format!("{}, {}", one.endpoint, one.hash.hash)))
    }
}

impl Tabular for Vec<EndpointHash> {
    fn table(&self, _: ByteStyle) -> Option<Vec<Table>> {
        let rows = self.iter().map(|one| vec![one.endpoint.clone(), one.hash.hash.to_string()]);
        Some(vec![Table::new(&["ENDPOINT", "HASH"], rows)])
    }
}

to_json!(
    StatusResponse: status => Object::default()
        .message("header", status.header.as_ref())
        .unless_zero("version", &status.version)
        .unless_zero("dbSize", status.db_size)
        .unless_zero("leader", status.leader)
        .unless_zero("raftIndex", status.raft_index)
        .unless_zero("raftTerm", status.raft_term)
        .unless_zero("raftAppliedIndex", status.raft_applied_index)
        .unless_zero("errors", &status.errors)
        .unless_zero("dbSizeInUse", status.db_size_in_use)
        .unless_zero("isLearner", status.is_learner)
        .unless_zero("storageVersion", &status.storage_version)
        .unless_zero("dbSizeQuota", status.db_size_quota),

    EndpointStatus: one => Object::default().always("Endpoint", &one.endpoint).always("Status", one.status.json()),
    Vec<EndpointStatus>: statuses => list(statuses),

    EndpointHealth: one => Object::default()
        .always("endpoint", &one.endpoint)
        .always("health", one.error.is_none())
        .always("took", &one.took)
        .unless_zero("error", one.error.clone().unwrap_or_default()),
    Vec<EndpointHealth>: healths => list(healths),

    EndpointHash: one => Object::default().always("Endpoint", &one.endpoint).always(
        "HashKV",
        Object::default()
            .message("header", one.hash.header.as_ref())
            .unless_zero("hash", one.hash.hash)
            .unless_zero("compact_revision", one.hash.compact_revision)
            .unless_zero("hash_revision", one.hash.hash_revision),
    ),
    Vec<EndpointHash>: hashes => list(hashes),
);
