//! The peer port of a member that waits for its replacement.
//!
//! Its log cannot be opened, but may have the only whole copy of an entry. Without that, the others would never elect
//! the leader that replaces it.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request as HttpRequest;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use holdfast_base::env::Disk;
use holdfast_base::rt;
use holdfast_proto::peer::{FetchEntriesRequest, HelloRequest};
use tokio::sync::Mutex;
use tonic::server::Grpc;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::router::reject_early_request;
use crate::api::not_proven;
use crate::net::{self, Dialer, PresentedProof};
use crate::node::bootstrap::other_urls;
use crate::node::data_dir::identity::NodeIdentity;
use crate::node::settings::Settings;
use crate::raft::peer_client;
use crate::repair::salvage_wanted;

const FETCH_ENTRIES: &str = "/holdfast.peer.v1.Repair/FetchEntries";
const DIALBACK_TIMEOUT: Duration = Duration::from_millis(500);

/// Decides who gets entries. This member cannot read its state, so it has only the answers of its peers for that.
struct SalvageGate {
    identity: NodeIdentity,
    dialer: Dialer,
    peer_urls: Vec<String>,
}

impl SalvageGate {
    /// Whether the caller is at the URL of a peer, or the running peers require no proof.
    async fn admits(&self, proof: Option<PresentedProof>) -> bool {
        let proofs = self.dialer.proofs();
        let is_proven = || proof.is_some_and(|proof| !proofs.urls_of(proof.digest, |_| true).is_empty());
        let dial_back = async |url: &String| {
            let channel = proofs.dial_back(self.identity.member, url, net::connect(url, &self.dialer).ok()?);
            let mut client = peer_client(channel);
            let answer = rt::timeout(DIALBACK_TIMEOUT, Box::pin(client.hello(HelloRequest::default()))).await;
            Some(answer.ok()?.ok()?.into_inner())
        };
        let mut answers: FuturesUnordered<_> = self.peer_urls.iter().map(dial_back).collect();
        let mut requirements = Vec::new();
        while !is_proven() {
            let Some(answer) = answers.next().await else {
                return !requirements.is_empty() && !requirements.contains(&true);
            };
            // A member that is starting has no level, and does not know what is required.
            let running = answer.filter(|it| it.cluster_id == self.identity.cluster.0 && it.feature_level != 0);
            requirements.extend(running.map(|it| it.requires_proofs));
        }
        true
    }
}

pub fn salvage_routes(
    disk: Arc<dyn Disk>,
    settings: &Settings,
    dialer: &Dialer,
    identity: &NodeIdentity,
) -> axum::Router {
    let wal_dir = settings.wal_dir.clone();
    let gate = SalvageGate { identity: identity.clone(), dialer: dialer.clone(), peer_urls: other_urls(settings) };
    let gate = Arc::new(gate);
    // One request at a time, because each holds a segment in memory.
    let (own, turn) = ((identity.cluster.0, identity.member.0), Arc::new(Mutex::new(())));
    let fetch = tower::service_fn(move |request: Request<FetchEntriesRequest>| {
        let (disk, wal_dir, turn) = (Arc::clone(&disk), wal_dir.clone(), Arc::clone(&turn));
        let gate = Arc::clone(&gate);
        async move {
            let proof = PresentedProof::of(request.metadata().as_ref());
            let FetchEntriesRequest { envelope, wanted } = request.into_inner();
            if envelope.is_none_or(|envelope| (envelope.cluster_id, envelope.to_member) != own) {
                return Err(Status::failed_precondition("holdfast: request for another member or cluster"));
            }
            if !gate.admits(proof).await {
                return Err(not_proven());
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
