//! Sessions: a lease that is kept alive, with the locks and leaderships attached to it.

use std::sync::Arc;
use std::time::Duration;

use crate::client::RequestSettings;
use crate::coordination::lock_queue::SessionKeys;
use crate::{Client, Error, Guard, GuardedClient, KeepAlive, Priority, Ttl};

/// A lease that is renewed as long as this handle or a clone of it exists.
///
/// After the last one is dropped, the lease expires after its TTL, and everything attached to it ends.
/// [`close`](Session::close) ends it at once.
#[derive(Clone, Debug)]
pub struct Session {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// For the session's own requests, with P0.
    client: Client,
    /// For guarded writes, which keep the priority that the caller chose.
    caller: Client,
    keep_alive: KeepAlive,
    keys: SessionKeys,
}

impl Client {
    /// Begins a session whose lease expires `ttl` after its last renewal. A short TTL frees the locks of a
    /// dead owner soon; a long one keeps the locks of a slow owner.
    ///
    /// # Errors
    /// Those of [`lease_grant`](Self::lease_grant) and [`lease_keep_alive`](Self::lease_keep_alive).
    pub async fn session(&self, ttl: impl Into<Ttl>) -> Result<Session, Error> {
        let settings = RequestSettings { priority: Some(Priority::P0), key: None, ..self.settings.clone() };
        let urgent = self.with_settings(settings);
        let lease = urgent.lease_grant(ttl).await?;
        let keeper = self.lease_keep_alive(lease.id).await?;
        let (client, caller) = (urgent.long_lived(), self.long_lived());
        let inner = Inner { client, caller, keep_alive: keeper, keys: SessionKeys::default() };
        Ok(Session { inner: Arc::new(inner) })
    }
}

impl Session {
    /// The lease ID.
    #[must_use]
    pub fn lease(&self) -> i64 {
        self.inner.keep_alive.id()
    }

    /// How long the session certainly lasts; see [`KeepAlive::remaining`].
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.inner.keep_alive.remaining()
    }

    /// Waits until the session is lost or about to expire, and returns the reason; see [`KeepAlive::lost`].
    pub async fn lost(&self) -> Error {
        self.inner.keep_alive.lost().await
    }

    /// Ends the session and everything attached to it.
    ///
    /// # Errors
    /// After [`Error::OutcomeUnknown`] the lease expires by itself.
    pub async fn close(self) -> Result<(), Error> {
        self.revoke().await
    }

    pub(crate) async fn revoke(&self) -> Result<(), Error> {
        match self.client().lease_revoke(self.lease()).await {
            Ok(_) => Ok(()),
            Err(Error::Rejected { code: tonic::Code::NotFound, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns a function that gives the session back while it has other handles.
    pub(crate) fn downgrade(&self) -> impl Fn() -> Option<Self> + Send + 'static {
        let inner = Arc::downgrade(&self.inner);
        move || inner.upgrade().map(|inner| Self { inner })
    }

    pub(crate) fn keep_alive(&self) -> &KeepAlive {
        &self.inner.keep_alive
    }

    pub(crate) fn keys(&self) -> &SessionKeys {
        &self.inner.keys
    }

    pub(crate) fn client(&self) -> &Client {
        &self.inner.client
    }

    pub(crate) fn guarded(&self, guard: Guard) -> GuardedClient {
        self.inner.caller.guarded(guard)
    }
}
