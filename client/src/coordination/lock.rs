//! Locks: one holder per name, and a fencing token that grows with each holder.

use std::time::Duration;

use crate::coordination::key_monitor::KeyMonitor;
use crate::coordination::lock_queue::{self, QueuedKey, SessionOwner};
use crate::{Client, Error, Guard, GuardedClient, Session, Ttl};
use holdfast_proto::etcdserverpb::ResponseHeader;

/// A held lock. Dropping it releases it in the background; [`unlock`](Lock::unlock) waits until that is done.
///
/// Stop the work when [`lost`](Lock::lost) returns. A process that is paused cannot do that in time, and a request that
/// it has sent may arrive late. So also write through [`guarded`](Lock::guarded), or pass [`token`](Lock::token) to the
/// resource that the lock protects; see docs/start/locks.md.
#[derive(Debug)]
#[must_use = "the lock is given up when this is dropped"]
pub struct Lock {
    monitor: KeyMonitor,
    queued_key: QueuedKey,
    header: ResponseHeader,
}

impl Client {
    /// Waits for the lock `name`, in a session of its own that ends with the lock.
    ///
    /// # Errors
    /// [`Error::LeaseGone`] if the session is lost while waiting, and [`Error::LockBlocked`] behind an ordinary key.
    /// Dropping the future, for example by a timeout, leaves the queue.
    pub async fn lock(&self, name: impl Into<Vec<u8>>, ttl: impl Into<Ttl>) -> Result<Lock, Error> {
        acquire(self.session(ttl).await?, name.into(), SessionOwner::Session).await
    }

    /// Like [`lock`](Self::lock), but returns `None` if another session holds the lock.
    pub async fn try_lock(&self, name: impl Into<Vec<u8>>, ttl: impl Into<Ttl>) -> Result<Option<Lock>, Error> {
        let name = name.into();
        // Saves three writes while the lock is taken.
        if self.queue_holder(&name).await?.1.is_some() {
            return Ok(None);
        }
        try_acquire(self.session(ttl).await?, name, SessionOwner::Session).await
    }

    /// Waits for the lock `name`, runs `work`, and releases the lock. As soon as the lock [may be lost](Lock::lost),
    /// the work is canceled: its future is dropped at its next `await`, and tasks that it has spawned go on. That
    /// happens before the lease can expire, but only after a revocation, so also write [with a guard](Lock::guarded).
    ///
    /// # Errors
    /// That of `work`, those of [`lock`](Self::lock), and one of [`ErrorKind::Lost`](crate::ErrorKind::Lost) if the
    /// work was canceled. A failed release is no error, because the work is done and the lock ends with its TTL.
    pub async fn under_lock<T, E: From<Error>>(
        &self,
        name: impl Into<Vec<u8>>,
        ttl: impl Into<Ttl>,
        work: impl AsyncFnOnce(&Lock) -> Result<T, E>,
    ) -> Result<T, E> {
        let lock = self.lock(name, ttl).await?;
        let result = lock.monitor.unless_lost(work(&lock)).await?;
        let _ends_with_its_lease = lock.unlock().await;
        result
    }
}

impl Session {
    /// Waits for the lock `name`. Returns at once if this session already holds it. It is then released with the last
    /// [`Lock`].
    ///
    /// # Errors
    /// As for [`Client::lock`].
    pub async fn lock(&self, name: impl Into<Vec<u8>>) -> Result<Lock, Error> {
        acquire(self.clone(), name.into(), SessionOwner::Key).await
    }

    /// Like [`lock`](Self::lock), but returns `None` if another session holds the lock.
    pub async fn try_lock(&self, name: impl Into<Vec<u8>>) -> Result<Option<Lock>, Error> {
        try_acquire(self.clone(), name.into(), SessionOwner::Key).await
    }
}

async fn acquire(session: Session, name: Vec<u8>, session_owner: SessionOwner) -> Result<Lock, Error> {
    let entered = lock_queue::enqueue(session, name, Vec::new(), session_owner).await?;
    wait_for_lock(entered.queued_key).await
}

async fn try_acquire(session: Session, name: Vec<u8>, session_owner: SessionOwner) -> Result<Option<Lock>, Error> {
    let queued_key = lock_queue::enqueue(session, name.clone(), Vec::new(), session_owner).await?.queued_key;
    let (_, holder) = queued_key.session.client().queue_holder(&name).await?;
    if holder.is_some_and(|holder| holder.key != queued_key.key) {
        return queued_key.leave().await.map(|()| None);
    }
    wait_for_lock(queued_key).await.map(Some)
}

async fn wait_for_lock(queued_key: QueuedKey) -> Result<Lock, Error> {
    let header = queued_key.wait_until_first().await?;
    Ok(Lock { monitor: KeyMonitor::start(&queued_key, header.revision), queued_key, header })
}

impl Lock {
    /// The key that exists as long as the lock is held.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.queued_key.key
    }

    /// The fencing token: greater than that of every earlier holder.
    #[must_use]
    pub fn token(&self) -> i64 {
        self.queued_key.created
    }

    /// The response header of the read that showed this client as the holder.
    #[must_use]
    pub fn header(&self) -> &ResponseHeader {
        &self.header
    }

    /// The session whose lease holds the lock.
    #[must_use]
    pub fn session(&self) -> &Session {
        &self.queued_key.session
    }

    /// How long the lock is certainly held. Zero means that it may be lost.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.monitor.remaining()
    }

    /// Waits until the lock is lost or its lease is about to expire, and returns the reason: [`Error::LockLost`] if its
    /// key was deleted, or one of [`KeepAlive::lost`](crate::KeepAlive::lost).
    ///
    /// A holder that is cut off from the cluster learns it before another client can get the lock. Work that needs
    /// time to stop should end earlier, when [`remaining`](Self::remaining) gets short.
    pub async fn lost(&self) -> Error {
        self.monitor.lost().await
    }

    /// A guard that holds as long as this lock.
    #[must_use]
    pub fn guard(&self) -> Guard {
        Guard::key(self.key(), self.token())
    }

    /// A client whose writes are rejected once the lock is lost.
    #[must_use]
    pub fn guarded(&self) -> GuardedClient {
        self.queued_key.session.guarded(self.guard())
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// If the release was rejected, or no server answered while the session was certain. The client then repeats it in
    /// the background until the session ends. A lock with a session of its own ends with its TTL instead.
    pub async fn unlock(self) -> Result<(), Error> {
        self.queued_key.leave().await
    }
}
