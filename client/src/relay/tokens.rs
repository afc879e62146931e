//! What the relay keeps for each token of its callers.
//!
//! - A cluster keeps the outcomes of keyed writes by user, so each token has its own session of idempotency keys.
//! - A simple token stays valid only on the members where it is in use. So while a caller uses its token, the relay
//!   shows it to every member. Otherwise it would be invalid at the member that takes over after a failure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_proto::etcdserverpb::MemberListRequest;
use holdfast_proto::etcdserverpb::cluster_client::ClusterClient;
use holdfast_proto::metadata::TOKEN_FIELDS;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tonic::metadata::MetadataMap;

use crate::call::idempotency::KeySource;
use crate::{Client, rt};

/// A further token replaces the half that was unused longest. That costs their callers only a new session.
const TOKENS_MAX: usize = 1024;
/// A tenth of the default lifetime of a simple token.
const SHOW_INTERVAL: Duration = Duration::from_secs(30);

type TokenDigest = [u8; 32];

#[derive(Default)]
pub(super) struct Tokens {
    /// With the time of the last call.
    by_digest: Mutex<BTreeMap<TokenDigest, (Arc<Token>, rt::Instant)>>,
}

pub(super) struct Token {
    pub(super) keys: Arc<KeySource>,
    shown_at: Mutex<rt::Instant>,
}

impl Tokens {
    /// `None` if `metadata` has no token.
    pub(super) fn find(&self, metadata: &MetadataMap) -> Option<Arc<Token>> {
        let (digest, now) = (digest_of(metadata)?, rt::Instant::now());
        let mut by_digest = self.by_digest.lock();
        if by_digest.len() >= TOKENS_MAX && !by_digest.contains_key(&digest) {
            let mut times: Vec<_> = by_digest.values().map(|(_, called_at)| *called_at).collect();
            let median = *times.select_nth_unstable(TOKENS_MAX / 2).1;
            by_digest.retain(|_, (_, called_at)| *called_at > median);
        }
        let new = || (Arc::new(Token { keys: Arc::default(), shown_at: Mutex::new(now) }), now);
        let (token, called_at) = by_digest.entry(digest).or_insert_with(new);
        *called_at = now;
        Some(Arc::clone(token))
    }
}

impl Token {
    pub(super) fn record_use(&self, client: &Client, metadata: &MetadataMap) {
        let mut shown_at = self.shown_at.lock();
        if shown_at.elapsed() >= SHOW_INTERVAL {
            *shown_at = rt::Instant::now();
            rt::spawn_detached(show_to_members(client.clone(), super::token_of(metadata)));
        }
    }
}

fn digest_of(metadata: &MetadataMap) -> Option<TokenDigest> {
    let values = TOKEN_FIELDS.map(|name| metadata.get(name).map(|value| value.as_encoded_bytes()));
    values.iter().any(Option::is_some).then(|| {
        // No value contains a line break.
        let add =
            |hasher: Sha256, value: Option<&[u8]>| hasher.chain_update(value.unwrap_or_default()).chain_update("\n");
        values.into_iter().fold(Sha256::new(), add).finalize().into()
    })
}

/// Any call counts as a use of its token. This one needs neither a permission nor a quorum.
async fn show_to_members(client: Client, token: MetadataMap) {
    let (core, deadline) = (&client.core, client.request_deadline());
    let slots = core.endpoints.all();
    let calls = slots.iter().filter(|slot| !slot.is_excluded()).map(|slot| {
        let request = tonic::Request::from_parts(token.clone(), Default::default(), MemberListRequest::default());
        async move {
            let connection = core.open(slot, deadline).await.ok()?;
            ClusterClient::new(connection.channel).member_list(request).await.ok()
        }
    });
    let _any_result = rt::timeout_at(deadline, join_all(calls)).await;
}
