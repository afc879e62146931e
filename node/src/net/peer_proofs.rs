//! Proves to a member that a call comes from the process at a certain peer URL, without TLS.
//!
//! ```text
//!   caller                                      callee
//!     | --- any call, with its proof for the callee --> |
//!     | <-- Hello, at the caller's recorded peer URL -- |   the dialback, as in XMPP (XEP-0220)
//!     | --- the digest of that proof -----------------> |   equal: the call is from that URL
//! ```
//!
//! A process derives a separate proof for each callee from a secret that it draws at its start. So a callee cannot use
//! what it receives anywhere else, also after its removal. All of this travels in headers, so a process answers a
//! dialback before it has an identity. `api/peer/gate.rs` decides which URLs count.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::peer::HelloResponse;
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tonic::body::Body;
use tower::ServiceExt as _;

use super::{Channel, Handler};

/// In each call: the callee's ID, a colon, and the proof, all in hexadecimal.
const PROOF: HeaderName = HeaderName::from_static("holdfast-peer-proof");
/// In a dialback: the ID of the member that wants the digest of the proof for itself.
const DIALBACK: HeaderName = HeaderName::from_static("holdfast-dialback");
/// In the response to that.
const DIGEST: HeaderName = HeaderName::from_static("holdfast-proof-digest");
/// The digest of a URL that has not answered for so long is forgotten, unless the URL is a member's.
const UNLISTED_TTL: Duration = Duration::from_secs(5);

/// Identifies a proof, and does not reveal it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProofDigest(u128);

impl ProofDigest {
    fn of(proof: u128) -> Self {
        Self(hash(&proof.to_le_bytes(), &[]))
    }
}

fn hash(first: &[u8], second: &[u8]) -> u128 {
    let digest = Sha256::new().chain_update(first).chain_update(second).finalize();
    u128::from_le_bytes(*digest.first_chunk().expect("SHA-256 has 32 bytes"))
}

fn parse_hex(value: &HeaderValue) -> Option<u128> {
    u128::from_str_radix(value.to_str().ok()?, 16).ok()
}

fn to_header(text: String) -> HeaderValue {
    HeaderValue::try_from(text).expect("digits are valid in a header")
}

/// The proof in a request.
#[derive(Clone, Copy, Debug)]
pub struct PresentedProof {
    pub callee: MemberId,
    pub digest: ProofDigest,
}

impl PresentedProof {
    pub fn of(headers: &HeaderMap) -> Option<Self> {
        let (callee, proof) = headers.get(PROOF)?.to_str().ok()?.split_once(':')?;
        let callee = MemberId(u64::from_str_radix(callee, 16).ok()?);
        Some(Self { callee, digest: ProofDigest::of(u128::from_str_radix(proof, 16).ok()?) })
    }
}

/// The secret of this process, and what the dialbacks to others have returned. Cheap to clone; clones share them.
#[derive(Clone, Default)]
pub struct PeerProofs(Arc<Inner>);

#[derive(Default)]
struct Inner {
    secret: Vec<u8>,
    /// By peer URL, with the time of the answer.
    digests: Mutex<BTreeMap<String, (ProofDigest, rt::Instant)>>,
    recorded: Notify,
    /// The highest applied index at which a peer has required proofs; 0 if none has.
    required_at_index: AtomicU64,
}

impl PeerProofs {
    pub fn generate() -> Self {
        let secret = [rt::random_u64(), rt::random_u64()].map(u64::to_le_bytes).concat();
        Self(Arc::new(Inner { secret, ..Inner::default() }))
    }

    fn proof_for(&self, callee: MemberId) -> u128 {
        hash(&self.0.secret, &callee.0.to_le_bytes())
    }

    /// Adds the proof for `callee` to each call on a channel to its peer URL.
    pub fn prove_to(&self, callee: MemberId, channel: Channel) -> Channel {
        let mut proof = to_header(format!("{:x}:{:x}", callee.0, self.proof_for(callee)));
        proof.set_sensitive(true);
        Channel::new(channel.map_request(move |mut request: http::Request<Body>| {
            request.headers_mut().insert(PROOF, proof.clone());
            request
        }))
    }

    /// Makes each call on a channel to `url` a dialback of the member `own_id`, and records the digest.
    pub fn dial_back(&self, own_id: MemberId, url: &str, channel: Channel) -> Channel {
        let (proofs, url, own_id) = (self.clone(), url.to_owned(), to_header(format!("{:x}", own_id.0)));
        let channel = channel.map_request(move |mut request: http::Request<Body>| {
            request.headers_mut().insert(DIALBACK, own_id.clone());
            request
        });
        Channel::new(channel.map_response(move |response: http::Response<Body>| {
            if let Some(digest) = response.headers().get(DIGEST).and_then(parse_hex) {
                proofs.0.digests.lock().insert(url, (ProofDigest(digest), rt::now()));
                proofs.0.recorded.notify_waiters();
            }
            response
        }))
    }

    /// The routes of a peer port, with the digest in each response to a dialback, whatever its status.
    pub fn answer_dialbacks(&self, routes: Handler) -> Handler {
        let proofs = self.clone();
        Handler::new(move |request| {
            let member = request.headers().get(DIALBACK).and_then(parse_hex).and_then(|id| u64::try_from(id).ok());
            let response = routes.handle(request);
            let Some(member) = member else { return response };
            let ProofDigest(digest) = ProofDigest::of(proofs.proof_for(MemberId(member)));
            Box::pin(async move {
                let Ok(mut response) = response.await;
                response.headers_mut().insert(DIGEST, to_header(format!("{digest:x}")));
                Ok(response)
            })
        })
    }

    /// The peer URLs whose process has this proof. One that is not listed counts for a few seconds after its answer: a
    /// leader that removes itself must still transfer its leadership.
    pub fn urls_of(&self, digest: ProofDigest, is_listed: impl Fn(&str) -> bool) -> Vec<String> {
        let mut digests = self.0.digests.lock();
        digests.retain(|url, (_, at)| rt::elapsed_since(*at) < UNLISTED_TTL || is_listed(url));
        digests.iter().filter(|(_, (known, _))| *known == digest).map(|(url, _)| url.clone()).collect()
    }

    /// Resolves at the next answer to a dialback.
    pub fn next_digest(&self) -> Notified<'_> {
        self.0.recorded.notified()
    }

    /// For the answer of a member of this cluster.
    pub fn record_requirement(&self, answer: &HelloResponse) {
        if answer.requires_proofs {
            self.0.required_at_index.fetch_max(answer.applied_index, Ordering::Relaxed);
        }
    }

    /// Whether a peer with a newer state requires proofs. An empty member does not know that from its own state.
    pub fn are_required_after(&self, applied_index: u64) -> bool {
        applied_index < self.0.required_at_index.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A channel to a process, and the headers of the last call that it has received.
    fn channel_to(process: &PeerProofs) -> (Channel, Arc<Mutex<HeaderMap>>) {
        let received = Arc::<Mutex<HeaderMap>>::default();
        let last = Arc::clone(&received);
        let routes = process.answer_dialbacks(Handler::new(move |request| {
            *last.lock() = request.headers().clone();
            Box::pin(std::future::ready(Ok(http::Response::default())))
        }));
        (Channel::new(routes.map_err(|never| -> tonic::Status { match never {} })), received)
    }

    #[tokio::test]
    async fn proof_counts_only_for_its_url_and_its_callee() {
        let [caller, callee, stranger] = [(); 3].map(|()| PeerProofs::generate());
        let proof = async |from: &PeerProofs, to| {
            let (channel, received) = channel_to(&callee);
            from.prove_to(MemberId(to), channel).oneshot(http::Request::default()).await.unwrap();
            PresentedProof::of(&received.lock()).unwrap().digest
        };
        let urls_of = |digest| callee.urls_of(digest, |_| true);
        assert!(urls_of(proof(&caller, 2).await).is_empty(), "before the dialback");
        let dialback = callee.dial_back(MemberId(2), "http://caller", channel_to(&caller).0);
        dialback.oneshot(http::Request::default()).await.unwrap();
        assert_eq!(urls_of(proof(&caller, 2).await), ["http://caller"]);
        assert!(urls_of(proof(&caller, 3).await).is_empty(), "what member 3 has received");
        assert!(urls_of(proof(&stranger, 2).await).is_empty());
    }

    #[test]
    fn member_that_is_behind_requires_what_its_peers_do() {
        let proofs = PeerProofs::default();
        proofs.record_requirement(&HelloResponse { applied_index: 9, ..HelloResponse::default() });
        assert!(!proofs.are_required_after(0));
        proofs.record_requirement(&HelloResponse { applied_index: 5, requires_proofs: true, ..Default::default() });
        assert!(proofs.are_required_after(0) && !proofs.are_required_after(5));
    }
}
