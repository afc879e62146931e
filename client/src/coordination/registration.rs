//! Registrations: a key that exists while its process lives and reaches the cluster.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::retry::Backoff;
use crate::{Client, Error, Put, Session, Ttl, rt};

/// Longest backoff between two attempts to register again.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// A key under a lease that is kept alive. After the loss of that lease, the key is put again under a new one. Dropping
/// this deletes the key in the background.
#[derive(Debug)]
#[must_use = "the key is deleted when this is dropped"]
pub struct Registration {
    state: Arc<Mutex<RegistrationState>>,
    _restorer: rt::Task,
}

#[derive(Debug, Default)]
struct RegistrationState {
    /// Set before the put, so that closing it also stops a put that is on its way.
    session: Option<Session>,
    is_put: bool,
    is_ended: bool,
}

impl Client {
    /// Puts `key`, and keeps it until the registration is dropped. If this process dies or is cut off, the key expires
    /// after `ttl`, and returns when the process reaches the cluster again. Give each process its own key.
    pub async fn register(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        ttl: impl Into<Ttl>,
    ) -> Result<Registration, Error> {
        let state = Arc::default();
        let registrar = Registrar {
            client: self.long_lived(),
            put: Put::new(key, value),
            ttl: ttl.into(),
            state: Arc::clone(&state),
        };
        let session = registrar.register().await?;
        Ok(Registration { state, _restorer: rt::spawn(registrar.keep_registered(session)) })
    }
}

impl Registration {
    /// Whether the key was put, and its lease certainly lasts. Another client may have deleted the key itself.
    #[must_use]
    pub fn is_registered(&self) -> bool {
        let state = self.state.lock();
        state.is_put && state.session.as_ref().is_some_and(|session| !session.remaining().is_zero())
    }

    /// Deletes the key.
    ///
    /// # Errors
    /// As for [`Session::close`].
    pub async fn deregister(self) -> Result<(), Error> {
        let Some(session) = self.end() else { return Ok(()) };
        drop(self);
        session.close().await
    }

    fn end(&self) -> Option<Session> {
        let mut state = self.state.lock();
        state.is_ended = true;
        state.session.take()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let Some(session) = self.end() else { return };
        rt::spawn_if_running(async move {
            let _expires_anyway = session.close().await;
        });
    }
}

struct Registrar {
    client: Client,
    put: Put,
    ttl: Ttl,
    state: Arc<Mutex<RegistrationState>>,
}

impl Registrar {
    async fn register(&self) -> Result<Session, Error> {
        let session = self.client.session(self.ttl).await?;
        {
            let mut state = self.state.lock();
            if state.is_ended {
                return Err(Error::LeaseGone { id: session.lease() });
            }
            state.session = Some(session.clone());
            state.is_put = false;
        }
        self.put.clone().lease(session.lease()).with(session.client()).await?;
        self.state.lock().is_put = true;
        Ok(session)
    }

    async fn keep_registered(self, mut session: Session) {
        loop {
            let why = session.lost().await;
            tracing::warn!(%why, key = %self.put.request.key.escape_ascii(), "registration lost, registering again");
            let mut backoff = Backoff::new(BACKOFF_MAX);
            session = loop {
                match self.register().await {
                    Ok(session) => break session,
                    Err(error) => tracing::debug!(%error, "registration failed"),
                }
                rt::sleep(backoff.step()).await;
            };
        }
    }
}
