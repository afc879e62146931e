//! A put with a TTL: one write, or for a server that lacks it, the grant of a lease and then the put.

use std::future::IntoFuture;
use std::time::Duration;

use futures::future::BoxFuture;
use holdfast_proto::etcdserverpb::{PutRequest, PutResponse};
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use crate::client::RequestSettings;
use crate::{AttachedKeys, Client, Error, ErrorKind, ExecutionStatus, GuardedClient, Op, Put, Reason, Ttl};

/// Short, because the caller waits for the error of its put, and the lease also ends by itself.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes one key that expires. See [`Put::ttl`].
#[derive(Clone, Debug)]
#[must_use = "a put does nothing until it is awaited or added to a transaction"]
pub struct ExpiringPut<C = Client> {
    put: Put<C>,
    ttl_s: i64,
}

/// The result of an [`ExpiringPut`].
#[derive(Clone, Debug, PartialEq)]
pub struct ExpiringPutResponse {
    /// The response of the put.
    pub put: PutResponse,
    /// The ID of the key's lease. Renewing it extends the life of the key.
    pub lease: i64,
    /// The granted TTL. It is above the requested one if that is below the server's minimum.
    pub ttl_s: i64,
}

struct GrantedLease {
    id: i64,
    ttl_s: i64,
    /// False if an earlier call with the same idempotency key has granted it.
    is_new: bool,
}

impl<C> Put<C> {
    /// Lets the key expire after `ttl`, by a new lease of its own. That lease ends early if the key is put again.
    /// Call this after the other options.
    ///
    /// With an [idempotency key](Client::with_idempotency_key), a repetition does not extend the key's life.
    ///
    /// The put fails if `ttl` is zero, or with [`lease`](Self::lease) or [`ignore_lease`](Self::ignore_lease).
    ///
    /// etcd has no such put, nor has Holdfast below feature level 6 or before the cut-over of a migration. There the
    /// client grants the lease first, which then lasts for its whole TTL, and a transaction or a guarded put is
    /// rejected.
    pub fn ttl(self, ttl: impl Into<Ttl>) -> ExpiringPut<C> {
        ExpiringPut { put: self, ttl_s: ttl.into().seconds }
    }
}

impl<C> ExpiringPut<C> {
    fn into_put(mut self) -> Put<C> {
        // To a server, zero would mean that the key does not expire. It rejects a negative TTL.
        self.put.request.ttl = if self.ttl_s == 0 { -1 } else { self.ttl_s };
        self.put
    }

    fn check(&self) -> Result<(), Error> {
        if self.put.request.lease != 0 || self.put.request.ignore_lease {
            return Err(Error::InvalidArgument("put has both a TTL and a lease; use only one".to_owned()));
        }
        if self.ttl_s <= 0 {
            return Err(Error::InvalidArgument("TTL is zero; omit it for a key that does not expire".to_owned()));
        }
        Ok(())
    }
}

impl<C> From<ExpiringPut<C>> for Op {
    fn from(put: ExpiringPut<C>) -> Self {
        put.into_put().into()
    }
}

impl From<PutResponse> for ExpiringPutResponse {
    fn from(put: PutResponse) -> Self {
        Self { lease: put.lease, ttl_s: put.ttl, put }
    }
}

impl IntoFuture for ExpiringPut<GuardedClient> {
    type Output = Result<ExpiringPutResponse, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.check()?;
            Ok(self.into_put().into_txn().await?.first_put().into())
        })
    }
}

impl IntoFuture for ExpiringPut {
    type Output = Result<ExpiringPutResponse, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.check()?;
            match self.clone().into_put().into_txn().await {
                Err(error) if error.kind() == ErrorKind::Unsupported => self.grant_and_put().await,
                // The first call with this key may have been made before the upgrade.
                Err(error) if error.reason() == Some(Reason::KeyReused) => self.grant_and_put().await,
                response => Ok(response?.first_put().into()),
            }
        })
    }
}

impl ExpiringPut {
    /// The two writes share one deadline, and an error describes the put. After a rejected put, the lease is revoked.
    async fn grant_and_put(self) -> Result<ExpiringPutResponse, Error> {
        let ttl_s = self.ttl_s;
        let Put { request, client } = self.put;
        let settings = RequestSettings { deadline: Some(client.request_deadline()), ..client.settings.clone() };
        let caller_key = settings.key.clone();
        let grantor = client.with_settings(RequestSettings { key: None, ..settings.clone() });
        let granted = match &caller_key {
            Some(key) => grant_once(&grantor, derive_lease_id(key.text(), &request, ttl_s), ttl_s).await,
            None => grant(&grantor, 0, ttl_s).await,
        };
        let lease = granted.map_err(|error| match error {
            // At most an unused lease exists. The put was not sent.
            Error::OutcomeUnknown { code, message } => Error::Unavailable { code, message },
            error => error,
        })?;
        let error = match (Put { request, client: client.with_settings(settings) }).lease(lease.id).await {
            Ok(put) => return Ok(ExpiringPutResponse { put, lease: lease.id, ttl_s: lease.ttl_s }),
            Err(error) => error,
        };
        // A revocation deletes the key if it was written, also by a concurrent call with the same idempotency key.
        let is_unused = match caller_key {
            Some(_) => lease.is_new && matches!(error, Error::Rejected { .. } | Error::InvalidArgument(_)),
            None => error.execution_status() == ExecutionStatus::NotExecuted,
        };
        if is_unused {
            let _expires_anyway = client.long_lived().with_timeout(REVOKE_TIMEOUT).lease_revoke(lease.id).await;
        }
        Err(error)
    }
}

/// The server chooses the ID if `id` is 0.
async fn grant(client: &Client, id: i64, ttl_s: i64) -> Result<GrantedLease, Error> {
    let granted = client.lease_grant_with_id(id, ttl_s).await?;
    Ok(GrantedLease { id: granted.id, ttl_s: granted.ttl, is_new: true })
}

/// Grants the lease `id`, or uses the one that an earlier call has granted.
async fn grant_once(client: &Client, id: i64, ttl_s: i64) -> Result<GrantedLease, Error> {
    match grant(client, id, ttl_s).await {
        Err(error @ Error::Rejected { .. }) if error.reason() == Some(Reason::LeaseExists) => {}
        granted => return granted,
    }
    let earlier = client.lease_time_to_live(id, AttachedKeys::List).await?;
    if earlier.ttl < 0 {
        return grant(client, id, ttl_s).await;
    }
    if earlier.keys.is_empty() {
        // The earlier put was not executed, so the whole TTL is still due.
        client.lease_keep_alive_once(id).await?;
    }
    Ok(GrantedLease { id, ttl_s: earlier.granted_ttl, is_new: false })
}

/// A positive ID that is the same in every repetition, because the server rejects an idempotency key with another
/// request. An idempotency key for the grant would not do: its replay may name a lease that has expired.
fn derive_lease_id(idempotency_key: &str, request: &PutRequest, ttl_s: i64) -> i64 {
    let digest = Sha256::new_with_prefix(ttl_s.to_be_bytes())
        .chain_update(request.encode_length_delimited_to_vec())
        .chain_update(idempotency_key)
        .finalize();
    let id = i64::from_be_bytes(*digest.first_chunk().expect("a digest has 32 bytes"));
    (id & i64::MAX).max(1)
}
