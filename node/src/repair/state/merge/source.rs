//! Both ends of `FetchRows`: reads the rows of this member or of a peer, as far as they are not damaged.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::metrics::RepairMetrics;
use holdfast_base::rt;
use holdfast_base::types::{MemberId, Revision};
use holdfast_proto::peer::fetch_rows_request::Wanted;
use holdfast_proto::peer::fetch_rows_response::Row;
use holdfast_proto::peer::{FetchRowsRequest, FetchRowsResponse, HelloRequest};
use holdfast_store::mvcc::{HistoryPoint, ReadError, VersionPage};
use holdfast_store::state;
use holdfast_store::storage::{Column, Store, View};
use prost::Message as _;
use tonic::{Code, Status};

use crate::raft::{PeerPool, Purpose};

/// Rows that are read for one response.
const ROWS_MAX: usize = 2048;
/// Size at which a response with events ends. A single larger one is still sent.
const BYTES_MAX: usize = 1024 * 1024;
/// Time for a peer to read the rows from a failing disk and send them.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Meanwhile the peer is probed this often, and has this long to answer.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

pub async fn fetch_rows(
    peers: &PeerPool,
    member: u64,
    wanted: Wanted,
    metrics: &RepairMetrics,
) -> Result<FetchRowsResponse, Status> {
    let mut client = peers.repair_client(member, Purpose::Snapshot)?;
    let request = FetchRowsRequest { envelope: Some(peers.envelope(member)), wanted: Some(wanted) };
    let response = tokio::select! {
        biased;
        response = rt::timeout(TIMEOUT, Box::pin(client.fetch_rows(request))) => response,
        Err(status) = probe_until_gone(peers, member) => return Err(status),
    };
    let response = response.map_err(|_elapsed| Status::deadline_exceeded("rows timed out"))??.into_inner();
    metrics.received_bytes.inc_by(response.encoded_len() as u64);
    if response.checksum != checksum(&response) {
        return Err(Status::unavailable("rows damaged in transit"));
    }
    Ok(response)
}

/// Distinguishes a peer that is gone from one with a slow disk. A merge that waits for the first would delay the repair
/// from a peer that has returned.
async fn probe_until_gone(peers: &PeerPool, member: u64) -> Result<Infallible, Status> {
    loop {
        let mut client = peers.forwarding_client(MemberId(member))?;
        let probe = HelloRequest { envelope: Some(peers.envelope(member)), ..HelloRequest::default() };
        match rt::timeout(PROBE_TIMEOUT, Box::pin(client.hello(probe))).await {
            Err(_elapsed) => return Err(Status::unavailable("probe timed out")),
            Ok(Err(status)) if status.code() == Code::Unavailable => return Err(status),
            Ok(_any_answer) => rt::sleep(PROBE_INTERVAL).await,
        }
    }
}

pub async fn read_rows(store: &Arc<Store>, wanted: Wanted) -> Result<FetchRowsResponse, Status> {
    if store.is_different() {
        return Err(Status::failed_precondition("its state differs from the majority's"));
    }
    let store = Arc::clone(store);
    rt::spawn_blocking(move || read(&store, wanted)).await?.map_err(|error| match error {
        ReadError::FutureRevision { .. } | ReadError::Compacted { .. } => {
            Status::failed_precondition(error.to_string())
        }
        _ => Status::data_loss(error.to_string()),
    })
}

fn read(store: &Store, wanted: Wanted) -> Result<FetchRowsResponse, ReadError> {
    let engine = store.engine();
    let view = engine.view();
    let (rows, end) = match wanted {
        Wanted::Versions(wanted) => {
            let at = HistoryPoint { compacted: Revision(wanted.compact_revision), revision: Revision(wanted.revision) };
            let VersionPage { versions, end } = VersionPage::read(&*view, at, &wanted.start, ROWS_MAX)?;
            (versions.into_iter().map(|version| Row { key: version.row_key, value: version.encoded }).collect(), end)
        }
        Wanted::Events(wanted) => (read_events(&*view, wanted.keys), None),
    };
    let whole_index = state::applied(&*view)?.filter(|_| store.damage().is_none()).map(|applied| applied.index);
    let response = FetchRowsResponse { rows, end, whole_index, checksum: 0 };
    Ok(FetchRowsResponse { checksum: checksum(&response), ..response })
}

fn read_events(view: &dyn View, keys: Vec<Bytes>) -> Vec<Row> {
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for key in keys.into_iter().take(ROWS_MAX) {
        // The view has recorded the damage. Another member may have the row.
        let value = view.get(Column::History, &key).ok().flatten().unwrap_or_default();
        bytes += value.len();
        rows.push(Row { key, value });
        if bytes >= BYTES_MAX {
            break;
        }
    }
    rows
}

fn checksum(response: &FetchRowsResponse) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    let fields = response.rows.iter().flat_map(|row| [&row.key, &row.value]).chain(&response.end);
    fields.for_each(|field| hasher.update(field));
    hasher.finalize()
}
