//! The peer port of a member that waits for its replacement.
//!
//! Its log cannot be opened, but may have the only whole copy of an entry. Without that, the others would never elect
//! the leader that replaces it.

use std::path::PathBuf;
use std::sync::Arc;

use axum::extract::Request as HttpRequest;
use holdfast_base::env::Disk;
use holdfast_base::rt;
use holdfast_proto::peer::FetchEntriesRequest;
use tokio::sync::Mutex;
use tonic::server::Grpc;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::router::reject_early_request;
use crate::node::data_dir::identity::NodeIdentity;
use crate::repair::salvage_wanted;

const FETCH_ENTRIES: &str = "/holdfast.peer.v1.Repair/FetchEntries";

pub fn salvage_routes(disk: Arc<dyn Disk>, wal_dir: PathBuf, identity: &NodeIdentity) -> axum::Router {
    // One request at a time, because each holds a segment in memory.
    let (own, turn) = ((identity.cluster.0, identity.member.0), Arc::new(Mutex::new(())));
    let fetch = tower::service_fn(move |request: Request<FetchEntriesRequest>| {
        let (disk, wal_dir, turn) = (Arc::clone(&disk), wal_dir.clone(), Arc::clone(&turn));
        async move {
            let FetchEntriesRequest { envelope, wanted } = request.into_inner();
            if envelope.is_none_or(|envelope| (envelope.cluster_id, envelope.to_member) != own) {
                return Err(Status::failed_precondition("holdfast: request for another member or cluster"));
            }
            let turn = turn.lock_owned().await;
            let salvage = move || {
                let _turn = turn;
                salvage_wanted(disk.as_ref(), &wal_dir, &wanted)
            };
            Ok(Response::new(rt::spawn_blocking(salvage).await??))
        }
    });
    let handle =
        move |request: HttpRequest| async move { Grpc::new(ProstCodec::default()).unary(fetch, request).await };
    axum::Router::new().route(FETCH_ENTRIES, axum::routing::post(handle)).fallback(reject_early_request)
}
