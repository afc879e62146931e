//! Idempotency keys: a server executes a keyed write at most once, so the client may repeat it.
//!
//! An automatic key is `<session>/<number>`. Each attempt also carries the lowest number that the client may still
//! repeat, and the server drops its records below that. The value 1 creates the session.
//!
//! ```text
//!   last successful write      latest new write      its latest repetition: the server may forget the session
//!   |------------ 5 min -------------|------------------ 10 min ------------------|
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use holdfast_proto::etcdserverpb::request_op::Request;
use holdfast_proto::etcdserverpb::{self as pb, RequestOp};
use holdfast_proto::metadata::{
    IDEMPOTENCY_FEATURE_LEVEL, IDEMPOTENCY_KEY, IDEMPOTENCY_KEY_BYTES_MAX, IDEMPOTENCY_TTL, IDEMPOTENCY_TTL_S_MAX,
    IDEMPOTENCY_UNANSWERED, REQUIRE_LEADER,
};
use holdfast_proto::v1;
use parking_lot::Mutex;
use tonic::Status;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};

use crate::call::HasHeader;
use crate::client::RequestSettings;
use crate::keys::txn;
use crate::retry::RequestKind;
use crate::{Client, Error, Reason, rt};

/// A session without a successful write for this long is replaced. Rejected writes do not renew it on the server.
const SESSION_IDLE_MAX: Duration = Duration::from_secs(5 * 60);
/// How long after its first attempt a write may be repeated.
const REPEAT_TIME_MAX: Duration = Duration::from_secs(10 * 60);
/// How long writes carry no automatic key after the cluster has rejected one. Each rejection costs a round trip.
const SUSPENSION: Duration = Duration::from_secs(1);

/// Why a cluster cannot use an idempotency key. The attempt was not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyRejection {
    /// The cluster is below the feature level, or follows the source of a migration.
    Unsupported,
    /// The session or the number is unknown.
    OutcomeForgotten,
    /// The cluster has no space for another outcome.
    RecordsFull,
}

impl KeyRejection {
    pub(crate) fn of(failure: &Status) -> Option<Self> {
        match Reason::of(failure)? {
            Reason::KeysNeedUpgrade | Reason::KeysNeedCutover => Some(Self::Unsupported),
            Reason::OutcomeNoLongerKnown => Some(Self::OutcomeForgotten),
            Reason::RecordsFull => Some(Self::RecordsFull),
            _ => None,
        }
    }
}

pub(crate) fn keys_unsupported() -> Status {
    let text = Reason::KeysNeedUpgrade.text();
    Status::failed_precondition(format!("{text} {IDEMPOTENCY_FEATURE_LEVEL}; the write was not sent"))
}

/// Whether writes carry idempotency keys by themselves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Idempotency {
    /// Puts, deletions, transactions, and grants and revocations of leases carry keys if the cluster supports them. The
    /// client repeats such a write until it knows the outcome or the deadline passes.
    #[default]
    Automatic,
    /// Only writes through [`Client::with_idempotency_key`] carry a key.
    Off,
}

/// A key that the caller chose. It is checked when a write uses it.
#[derive(Clone, Debug)]
pub(crate) struct CallerKey {
    text: Arc<str>,
    ttl: Duration,
    /// The key is in the metadata of a relayed call, and `text` is empty.
    is_relayed: bool,
}

impl Client {
    /// A handle for one write that carries `key`. The cluster executes the write at most once within `ttl`, also if
    /// another process of the same user repeats it; a repetition gets the first response. The same key with another
    /// request is rejected.
    ///
    /// An error describes this call only: an earlier call with the same key may have been executed.
    ///
    /// The write fails without being sent
    /// - with [`Error::InvalidArgument`] unless `key` is 1 to 256 visible ASCII characters, `ttl` is above zero and at
    ///   most 24 hours, and the write is a put, a deletion, a transaction, or the grant or revocation of a lease;
    /// - with [`Error::Rejected`] and `FailedPrecondition` if the cluster does not
    ///   [support keys](Self::supports_idempotency_keys).
    #[must_use]
    pub fn with_idempotency_key(&self, key: impl Into<String>, ttl: Duration) -> Self {
        let key = Some(CallerKey { text: key.into().into(), ttl, is_relayed: false });
        self.with_settings(RequestSettings { key, ..self.settings.clone() })
    }
}

impl CallerKey {
    pub(crate) fn relayed(ttl_s: u32) -> Self {
        Self { text: Arc::default(), ttl: Duration::from_secs(ttl_s.into()), is_relayed: true }
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn to_key(&self) -> Result<WriteKey, Error> {
        let Self { text, ttl, is_relayed } = self;
        if *is_relayed {
            return Ok(WriteKey::new(text, repeat_time_within(*ttl), Origin::Relayed));
        }
        let is_visible = text.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_visible || !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&text.len()) {
            return Err(Error::InvalidArgument(format!(
                "invalid idempotency key: use 1 to {IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters"
            )));
        }
        if ttl.is_zero() || *ttl > Duration::from_secs(IDEMPOTENCY_TTL_S_MAX.into()) {
            return Err(Error::InvalidArgument(format!("invalid idempotency TTL: {ttl:?}; use 1 s to 24 h")));
        }
        let ttl_s = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
        Ok(WriteKey::new(text, repeat_time_within(Duration::from_secs(ttl_s)), Origin::Caller { ttl_s }))
    }
}

/// The last third of a key's life is a margin for attempts in flight, and for clocks that differ.
fn repeat_time_within(ttl: Duration) -> Duration {
    (ttl * 2 / 3).min(REPEAT_TIME_MAX)
}

/// Makes the automatic keys of a client.
#[derive(Default)]
pub(crate) struct KeySource {
    current: Mutex<Option<Arc<Mutex<KeySession>>>>,
    suspended_until: Mutex<Option<rt::Instant>>,
}

struct KeySession {
    id: u128,
    next_number: u64,
    /// The numbers of the writes in progress.
    unanswered: BTreeSet<u64>,
    /// A write has succeeded, so the server has the session.
    is_established: bool,
    /// New writes need a new session from then on.
    retires_at: rt::Instant,
}

impl KeySource {
    pub(crate) fn suspend(&self) {
        *self.suspended_until.lock() = Some(rt::Instant::now() + SUSPENSION);
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.suspended_until.lock().is_some_and(|until| rt::Instant::now() < until)
    }

    pub(crate) fn next_key(&self) -> WriteKey {
        let now = rt::Instant::now();
        let mut current = self.current.lock();
        current.take_if(|session| session.lock().retires_at <= now);
        let shared = current.get_or_insert_with(|| {
            let (id, unanswered, retires_at) = (rt::random_id(), BTreeSet::new(), now + SESSION_IDLE_MAX);
            Arc::new(Mutex::new(KeySession { id, next_number: 1, unanswered, is_established: false, retires_at }))
        });
        let mut session = shared.lock();
        let number = session.next_number;
        session.next_number += 1;
        session.unanswered.insert(number);
        let origin = Origin::Session { session: Arc::clone(shared), number };
        WriteKey::new(&format!("{:032x}/{number}", session.id), REPEAT_TIME_MAX, origin)
    }

    /// Ends the session of `key`, unless another write has done so.
    pub(crate) fn end_session(&self, key: &WriteKey) {
        if let Origin::Session { session, .. } = &key.origin {
            self.current.lock().take_if(|current| Arc::ptr_eq(current, session));
        }
    }
}

/// The key of one write, the same in all attempts. Dropping it gives up its number.
pub(crate) struct WriteKey {
    text: AsciiMetadataValue,
    created_at: rt::Instant,
    /// The monotonic clock stops while the machine is suspended; the server's does not.
    created_at_wall: SystemTime,
    repeat_time: Duration,
    origin: Origin,
}

enum Origin {
    Caller { ttl_s: u64 },
    Relayed,
    Session { session: Arc<Mutex<KeySession>>, number: u64 },
}

impl WriteKey {
    fn new(text: &str, repeat_time: Duration, origin: Origin) -> Self {
        let text = text.parse().expect("keys are visible ASCII");
        Self { text, created_at: rt::Instant::now(), created_at_wall: SystemTime::now(), repeat_time, origin }
    }

    pub(crate) fn is_automatic(&self) -> bool {
        matches!(self.origin, Origin::Session { .. })
    }

    /// Whether an earlier call of this client's user may have had the key. The sender of a relayed call checks itself
    /// that the server knows keys.
    pub(crate) fn may_be_repetition(&self) -> bool {
        matches!(self.origin, Origin::Caller { .. })
    }

    /// How much longer the server certainly knows the outcome of an earlier attempt.
    pub(crate) fn repeat_time_left(&self) -> Duration {
        let age = self.created_at.elapsed().max(self.created_at_wall.elapsed().unwrap_or_default());
        self.repeat_time.saturating_sub(age)
    }

    pub(crate) fn insert_into(&self, metadata: &mut MetadataMap) {
        match &self.origin {
            Origin::Relayed => return,
            Origin::Caller { ttl_s } => {
                // Waiting for a leader would end with an unknown outcome, which the caller can resolve only for a time.
                metadata.insert(REQUIRE_LEADER, AsciiMetadataValue::from_static("true"));
                metadata.insert(IDEMPOTENCY_TTL, (*ttl_s).into())
            }
            Origin::Session { session, number } => {
                let session = session.lock();
                let lowest = if session.is_established { *session.unanswered.first().unwrap_or(number) } else { 1 };
                metadata.insert(IDEMPOTENCY_UNANSWERED, lowest.into())
            }
        };
        metadata.insert(IDEMPOTENCY_KEY, self.text.clone());
    }

    pub(crate) fn record_success(&self) {
        if let Origin::Session { session, .. } = &self.origin {
            let mut session = session.lock();
            session.is_established = true;
            // Counted from the first attempt, which may be the one that was executed.
            session.retires_at = session.retires_at.max(self.created_at + SESSION_IDLE_MAX);
        }
    }
}

impl Drop for WriteKey {
    fn drop(&mut self) {
        if let Origin::Session { session, number } = &self.origin {
            session.lock().unanswered.remove(number);
        }
    }
}

/// A request of a method that takes an idempotency key.
pub(crate) trait KeyedWrite: Clone {
    type Response: HasHeader;

    fn is_read_only(&self) -> bool {
        false
    }

    /// Whether the caller requested more than the header, `succeeded` and `deleted`.
    fn needs_whole_response(&self, _response: &Self::Response) -> bool {
        false
    }

    /// False if a transaction's conditions failed.
    fn has_succeeded(_response: &Self::Response) -> bool {
        true
    }
}

impl KeyedWrite for pb::PutRequest {
    type Response = pb::PutResponse;

    fn needs_whole_response(&self, _: &Self::Response) -> bool {
        self.prev_kv
    }
}

impl KeyedWrite for pb::DeleteRangeRequest {
    type Response = pb::DeleteRangeResponse;

    fn needs_whole_response(&self, _: &Self::Response) -> bool {
        self.prev_kv
    }
}

impl KeyedWrite for pb::TxnRequest {
    type Response = pb::TxnResponse;

    fn is_read_only(&self) -> bool {
        txn::request_kind(self) == RequestKind::Read
    }

    fn needs_whole_response(&self, response: &Self::Response) -> bool {
        let has_no_result = |op: &RequestOp| matches!(&op.request, Some(Request::RequestPut(put)) if !put.prev_kv);
        let executed = if response.succeeded { &self.success } else { &self.failure };
        !executed.iter().all(has_no_result)
    }

    fn has_succeeded(response: &Self::Response) -> bool {
        response.succeeded
    }
}

impl KeyedWrite for pb::LeaseGrantRequest {
    type Response = pb::LeaseGrantResponse;
}

impl KeyedWrite for pb::LeaseRevokeRequest {
    type Response = pb::LeaseRevokeResponse;
}

/// Implements [`KeyedWrite`] for a guarded request by the request inside it.
macro_rules! guarded {
    ($request:ty, $field:ident: $inner:ty) => {
        impl KeyedWrite for $request {
            type Response = <$inner as KeyedWrite>::Response;

            fn is_read_only(&self) -> bool {
                self.$field.as_ref().is_some_and(KeyedWrite::is_read_only)
            }

            fn needs_whole_response(&self, response: &Self::Response) -> bool {
                self.$field.as_ref().is_some_and(|inner| inner.needs_whole_response(response))
            }

            fn has_succeeded(response: &Self::Response) -> bool {
                <$inner>::has_succeeded(response)
            }
        }
    };
}

guarded!(v1::GuardedPutRequest, put: pb::PutRequest);
guarded!(v1::GuardedDeleteRangeRequest, delete_range: pb::DeleteRangeRequest);
guarded!(v1::GuardedTxnRequest, txn: pb::TxnRequest);
