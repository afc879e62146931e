//! Sends the calls of other programs, as bytes, with this client's endpoints, retries and hedges. Only the crate
//! `holdfast-agent` uses it, and Semantic Versioning does not cover it.
//!
//! ```text
//!   Relay --- caller(metadata) --> Caller --- read, write ------> Answer      call.rs
//!     `- Tokens, RevisionFloor        |------ open -------------> Upstream    stream.rs
//!                                     `------ wait_until_first               queue.rs
//! ```
//!
//! Every failure is a [`Status`](tonic::Status) for the caller: see `status.rs`.

mod call;
mod codec;
mod floor;
mod queue;
mod status;
mod stream;
mod tokens;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use holdfast_proto::metadata::{
    IDEMPOTENCY_KEY, IDEMPOTENCY_TTL, IDEMPOTENCY_TTL_S, PRIORITY, REQUIRE_LEADER, TOKEN_FIELDS,
};
use parking_lot::Mutex;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

pub use self::call::{Answer, ReadKind, is_read_only};
pub use self::floor::RevisionFloor;
pub use self::status::{for_caller, is_outcome_unknown, is_passing, is_token_error, not_executed, outcome_unknown};
pub use self::stream::{Expect, Resumption, StreamKind, Upstream, passing_cancellation};
use self::tokens::{Token, Tokens};
use crate::call::idempotency::CallerKey;
use crate::client::{RequestSettings, TIMEOUT_MAX};
use crate::connection::endpoints::Target;
use crate::{Client, Error, Priority};

/// Tasks and time, real or simulated.
pub mod rt {
    pub use crate::rt::{Instant, Task, sleep, sleep_until, spawn, spawn_detached, time_until, timeout};
}

/// Wraps the body of a response to a read, so that its bytes can be limited while they arrive.
pub type ResponseLimit = Arc<dyn Fn(Body) -> Body + Send + Sync>;

/// What all callers share.
pub struct Relay {
    client: Client,
    tokens: Tokens,
    floor: Mutex<floor::NewestRevision>,
    /// A call has failed for lack of a leader, and none that needs one has succeeded since.
    lacks_quorum: AtomicBool,
    response_limit: ResponseLimit,
}

/// The sender of one call: its metadata, its deadline and its idempotency keys.
#[derive(Clone)]
pub struct Caller {
    relay: Arc<Relay>,
    client: Client,
    token: Option<Arc<Token>>,
    deadline: Option<rt::Instant>,
}

impl Relay {
    /// # Errors
    /// [`Error::InvalidArgument`] if the client has a login, which would replace the token of every caller.
    pub fn new(client: Client, response_limit: ResponseLimit) -> Result<Arc<Self>, Error> {
        if client.core.has_identity() {
            return Err(Error::InvalidArgument("an agent takes no login: its callers log in themselves".into()));
        }
        client.core.budget.fill();
        Ok(Arc::new(Self {
            client,
            tokens: Tokens::default(),
            floor: Mutex::default(),
            lacks_quorum: AtomicBool::new(false),
            response_limit,
        }))
    }

    /// The client that sends the calls.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The sender of a call that has arrived now, with this metadata.
    #[must_use]
    pub fn caller(self: &Arc<Self>, metadata: &MetadataMap) -> Caller {
        let timeout = holdfast_proto::grpc_timeout::timeout_of(metadata.as_ref());
        let text = |name| metadata.get(name).and_then(|value| value.to_str().ok());
        // The member validates both values.
        let priority = [Priority::P0, Priority::P2].into_iter().find(|it| text(PRIORITY) == Some(it.name()));
        let ttl_s = text(IDEMPOTENCY_TTL).and_then(|text| text.parse().ok()).unwrap_or(IDEMPOTENCY_TTL_S);
        let key = metadata.contains_key(IDEMPOTENCY_KEY).then(|| CallerKey::relayed(ttl_s));
        let mut relayed = codec::end_to_end(metadata);
        if key.is_none() {
            // It would shorten the life of the relay's own keys.
            relayed.remove(IDEMPOTENCY_TTL);
        }
        let token = self.tokens.find(metadata);
        let keys = token.as_ref().map(|token| Arc::clone(&token.keys));
        let settings = RequestSettings { priority, key, keys, metadata: Some(Arc::new(relayed)), ..Default::default() };
        Caller {
            relay: Arc::clone(self),
            client: self.client.with_settings(settings),
            token,
            deadline: timeout.map(|timeout| rt::Instant::now() + timeout.min(TIMEOUT_MAX)),
        }
    }
}

impl Caller {
    /// Records that the caller still uses its token, which keeps it valid on all members. Each call does that too.
    pub fn record_token_use(&self) {
        if let (Some(token), Some(metadata)) = (&self.token, &self.client.settings.metadata) {
            token.record_use(&self.relay.client, metadata);
        }
    }

    /// Whether the call has the priority that is rejected last.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        self.client.settings.priority == Some(Priority::P0)
    }

    /// `None` if the caller has set no timeout.
    #[must_use]
    pub fn deadline(&self) -> Option<rt::Instant> {
        self.deadline
    }

    /// Whether the caller prefers an error to waiting for a leader.
    #[must_use]
    pub fn requires_leader(&self) -> bool {
        let metadata = self.client.settings.metadata.as_deref();
        metadata.and_then(|metadata| metadata.get(REQUIRE_LEADER)).is_some_and(|value| value == "true")
    }

    /// Whether the call has an idempotency key of the caller.
    #[must_use]
    pub fn has_own_key(&self) -> bool {
        self.client.settings.key.is_some()
    }

    /// The newest revision that a caller of this relay has just got.
    #[must_use]
    pub fn revision_floor(&self) -> RevisionFloor {
        self.relay.floor.lock().floor(rt::Instant::now())
    }

    /// A sender whose calls each get `timeout`, or the client's `request_timeout`, instead of the caller's deadline.
    #[must_use]
    pub fn with_timeout(&self, timeout: Option<Duration>) -> Self {
        let settings = RequestSettings { timeout, ..self.client.settings.clone() };
        Self { client: self.client.with_settings(settings), deadline: None, ..self.clone() }
    }

    /// A sender for the steps of a lock or an election. It has the caller's token and deadline, and the highest
    /// priority. A member ignores guards and idempotency keys in such calls too.
    #[must_use]
    pub fn for_coordination(&self) -> Self {
        let metadata = self.client.settings.metadata.as_deref().map(|metadata| Arc::new(token_of(metadata)));
        let keys = self.client.settings.keys.clone();
        let settings = RequestSettings { priority: Some(Priority::P0), keys, metadata, ..RequestSettings::default() };
        Self { client: self.client.with_settings(settings), ..self.clone() }
    }

    /// A member in the client's zone; without a zone, `otherwise`.
    async fn near_target(&self, otherwise: Target) -> Target {
        let core = &self.client.core;
        let Some(zone) = &core.options.zone else { return otherwise };
        core.learn_zones(zone, self.deadline.unwrap_or_else(|| self.client.request_deadline())).await;
        Target::Zone(zone.clone())
    }
}

/// Only the fields that identify the caller.
fn token_of(metadata: &MetadataMap) -> MetadataMap {
    let mut token = MetadataMap::new();
    for name in TOKEN_FIELDS {
        if let Some(value) = metadata.get(name) {
            token.insert(name, value.clone());
        }
    }
    token
}
