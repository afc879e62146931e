//! Both ends of `FetchRows`: reads the rows of this member or of a peer, as far as they are not damaged.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_proto::peer::fetch_rows_request::Wanted;
use holdfast_proto::peer::fetch_rows_response::Row;
use holdfast_proto::peer::{FetchRowsRequest, FetchRowsResponse};
use prost::Message as _;
use tonic::Status;

use crate::metrics::RepairMetrics;
use crate::mvcc::{HistoryPoint, ReadError, VersionPage};
use crate::raft::{PeerPool, Purpose};
use crate::storage::{Column, Store, View};
use crate::types::Revision;
use crate::{rt, state};

/// Rows that are read for one response.
const ROWS_MAX: usize = 2048;
/// Size at which a response with events ends. A single larger one is still sent.
const BYTES_MAX: usize = 1024 * 1024;
/// Time for a peer to read the rows from a failing disk and send them.
const TIMEOUT: Duration = Duration::from_secs(30);

pub async fn fetch_rows(
    peers: &PeerPool,
    member: u64,
    wanted: Wanted,
    metrics: &RepairMetrics,
) -> Result<FetchRowsResponse, Status> {
    let mut client = peers.raft(member, Purpose::Snapshot)?;
    let request = FetchRowsRequest { envelope: Some(peers.envelope(member)), wanted: Some(wanted) };
    let response = rt::timeout(TIMEOUT, Box::pin(client.fetch_rows(request))).await;
    let response = response.map_err(|_elapsed| Status::deadline_exceeded("rows timed out"))??.into_inner();
    metrics.received_bytes.inc_by(response.encoded_len() as u64);
    if response.checksum != checksum(&response) {
        return Err(Status::unavailable("rows damaged in transit"));
    }
    Ok(response)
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
