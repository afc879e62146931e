//! Keeps all but members from the peer port while authentication is on.
//!
//! ```text
//!   the caller                                          may call
//!   has a certificate that only members have            everything
//!   is at a member's peer URL (net/peer_proofs.rs)      everything, but joins only as that member
//!   neither                                             Hello
//! ```
//!
//! The probes repeat the dialbacks every second, so a call waits only if its caller has just started, or was added or
//! moved while this member was away. It then gets the newer URLs from the peers that it knows.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_base::rt;
use holdfast_base::tls::PeerPortAccess;
use holdfast_proto::peer::{HelloRequest, HelloResponse};
use tonic::Status;
use tonic::body::Body;

use crate::api::{grpc_status, proxy};
use crate::member::Member;
use crate::net::{self, PeerProofs, PresentedProof, ProofDigest};
use crate::raft::{PeerError, Purpose, peer_client};

const HELLO: &str = "/holdfast.peer.v1.Peer/Hello";
/// For a dialback, including a new connection. A call waits as long for its confirmation.
const DIALBACK_TIMEOUT: Duration = Duration::from_secs(2);
/// Between two rounds of dialbacks, which any caller can cause.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// An extension of each request that has passed the gate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerCaller {
    /// It has a member's certificate, or the cluster requires no proof.
    Trusted,
    /// The process at these peer URLs.
    At(Vec<String>),
}

pub fn not_proven() -> Status {
    let text = "holdfast: caller not confirmed as a member; see docs/runbooks/network.md#peer-call-rejected";
    grpc_status::as_not_proposed(PeerError::NotProven.attach_to(Status::unavailable(text)))
}

pub struct PeerGate {
    member: Arc<Member>,
    access: PeerPortAccess,
    /// Of the other members, from the settings.
    configured_urls: Vec<String>,
    round_limit: rt::LogLimit,
    log_limit: rt::LogLimit,
}

impl PeerGate {
    pub fn new(member: Arc<Member>, access: PeerPortAccess, configured_urls: Vec<String>) -> Self {
        let round_limit = rt::LogLimit::new(ROUND_INTERVAL);
        Self { member, access, configured_urls, round_limit, log_limit: rt::LogLimit::new(REJECTION_LOG_INTERVAL) }
    }

    /// A rejected request is never decoded.
    pub(in crate::api) fn guard(self, services: net::Handler) -> net::Handler {
        let gate = Arc::new(self);
        net::Handler::new(move |mut request| {
            if let Some(caller) = gate.known_caller(&request) {
                request.extensions_mut().insert(caller);
                return services.handle(request);
            }
            if request.uri().path() == HELLO {
                return services.handle(request);
            }
            let (gate, services) = (Arc::clone(&gate), services.clone());
            let proof = PresentedProof::of(request.headers());
            Box::pin(async move {
                let caller = match proof {
                    // A successor gets the calls for the member that it replaces, until that has left.
                    Some(proof) if proof.callee != gate.member.member_id() => return Ok(not_proven().into_http()),
                    Some(proof) => rt::timeout(DIALBACK_TIMEOUT, Box::pin(gate.confirm(proof.digest))).await.ok(),
                    None => None,
                };
                let Some(caller) = caller else {
                    gate.log_rejection(&request);
                    return Ok(not_proven().into_http());
                };
                request.extensions_mut().insert(caller);
                services.handle(request).await
            })
        })
    }

    fn proofs(&self) -> &PeerProofs {
        self.member.peers().dialer().proofs()
    }

    /// The cheap checks come first, because each message of Raft passes here.
    fn known_caller(&self, request: &http::Request<Body>) -> Option<PeerCaller> {
        let is_behind = self.proofs().are_required_after(self.member.replica().applied().index);
        if !is_behind && !self.member.auth_cache().is_enabled() {
            return Some(PeerCaller::Trusted);
        }
        let proven = PresentedProof::of(request.headers()).and_then(|proof| self.caller_with(proof.digest));
        let is_trusted = || (!is_behind && !self.member.requires_peer_proofs()) || self.access.open_reason().is_none();
        // A certificate allows more changes of members than a URL does.
        let may_join = request.uri().path().ends_with("/ChangeMembers");
        if (proven.is_none() || may_join) && is_trusted() { Some(PeerCaller::Trusted) } else { proven }
    }

    fn caller_with(&self, digest: ProofDigest) -> Option<PeerCaller> {
        let urls = self.proofs().urls_of(digest, |url| self.member.peers().is_member_url(url));
        (!urls.is_empty()).then_some(PeerCaller::At(urls))
    }

    /// Never resolves for a stranger.
    async fn confirm(self: &Arc<Self>, digest: ProofDigest) -> PeerCaller {
        loop {
            let next_digest = self.proofs().next_digest();
            if let Some(caller) = self.caller_with(digest) {
                return caller;
            }
            // In its own task, because a heartbeat may be canceled before a dialback on a long link returns.
            if self.round_limit.admit(rt::now()).is_some() {
                self.member.halt().supervise_job("dialbacks", Arc::clone(self).run_round());
            }
            let _answered_or_not = rt::timeout(ROUND_INTERVAL, Box::pin(next_digest)).await;
        }
    }

    /// Dials back all members that this one knows, and those that they know.
    async fn run_round(self: Arc<Self>) {
        let peers = self.member.peers();
        let mut known: BTreeSet<String> = peers.others().into_iter().flat_map(|id| peers.addresses_of(id)).collect();
        // A removal that is only in the log may still be undone.
        let applied = self.member.applied_members().unwrap_or_default().members.into_iter();
        known.extend(applied.filter(|it| it.id != peers.member_id()).flat_map(|it| it.member.peer_urls));
        // The settings may name former members, so they count only while this member is out of touch.
        let is_out_of_touch = self.member.replica().live_leader().is_none();
        let configured = self.configured_urls.iter().filter(|url| is_out_of_touch && !known.contains(*url));
        let query = async |url: &String| {
            let channel = match known.contains(url) {
                true => peers.dialback_channel(url, Purpose::Vote),
                false => net::connect(url, peers.dialer()),
            };
            let Some(answer) = hello(channel).await.filter(|answer| self.has_current_members(answer)) else { return };
            let others = answer.members.iter().filter(|member| member.id != peers.member_id().0);
            let unknown = others.flat_map(|member| &member.peer_urls).filter(|url| !known.contains(*url));
            join_all(unknown.map(|url| hello(peers.dialback_channel(url, Purpose::Vote)))).await;
        };
        join_all(known.iter().chain(configured).map(query)).await;
    }

    /// An older list may have a member that was removed.
    fn has_current_members(&self, answer: &HelloResponse) -> bool {
        let peers = self.member.peers();
        answer.cluster_id == peers.cluster().0
            && peers.acknowledged().check_history(answer.history_id).is_ok()
            && answer.applied_index >= self.member.replica().applied().index
    }

    fn log_rejection(&self, request: &http::Request<Body>) {
        if let Some(suppressed) = self.log_limit.admit(rt::now()) {
            let remote_addr = proxy::client_address(request.extensions()).map(tracing::field::display);
            let doc = "docs/runbooks/network.md#peer-call-rejected";
            tracing::warn!(remote_addr, suppressed, doc, "peer call rejected");
        }
    }
}

async fn hello(channel: Result<net::Channel, Status>) -> Option<HelloResponse> {
    let mut client = peer_client(channel.ok()?);
    let answer = rt::timeout(DIALBACK_TIMEOUT, Box::pin(client.hello(HelloRequest::default()))).await;
    Some(answer.ok()?.ok()?.into_inner())
}
