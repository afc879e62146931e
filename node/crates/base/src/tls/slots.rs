//! Replaceable TLS configurations of listeners and peer connections.
//!
//! Existing connections keep their configuration.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use rustls::pki_types::CertificateDer;

/// TLS of a listener. Cheap to clone; clones share it.
#[derive(Clone)]
pub struct ServerTls {
    inner: Arc<ServerSlot>,
    is_optional: bool,
}

struct ServerSlot {
    config: RwLock<Arc<ServerTlsConfig>>,
    failed_handshakes: AtomicU64,
}

/// The current configuration of a listener.
pub struct ServerTlsConfig {
    pub config: Arc<rustls::ServerConfig>,
    /// Reads the user name from a verified certificate, if used.
    pub user_name_of: Option<fn(&CertificateDer<'_>) -> String>,
}

impl ServerTls {
    pub fn new(config: ServerTlsConfig) -> Self {
        let terms = RwLock::new(Arc::new(config));
        Self { inner: Arc::new(ServerSlot { config: terms, failed_handshakes: AtomicU64::new(0) }), is_optional: false }
    }

    /// For a listener that also serves clients without TLS.
    #[must_use]
    pub fn optional(self) -> Self {
        Self { is_optional: true, ..self }
    }

    pub fn is_optional(&self) -> bool {
        self.is_optional
    }

    /// Takes effect with the next connection.
    pub fn replace(&self, config: ServerTlsConfig) {
        *self.inner.config.write() = Arc::new(config);
    }

    /// The number of failed handshakes.
    pub fn failed_handshakes(&self) -> u64 {
        self.inner.failed_handshakes.load(Ordering::Relaxed)
    }

    pub fn config(&self) -> Arc<ServerTlsConfig> {
        Arc::clone(&self.inner.config.read())
    }

    /// Returns the number before.
    pub fn count_failed(&self) -> u64 {
        self.inner.failed_handshakes.fetch_add(1, Ordering::Relaxed)
    }
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerTls").finish_non_exhaustive()
    }
}

/// TLS to other members. Without it (the default), `https` URLs fail. Cheap to clone; clones share it.
#[derive(Clone, Default)]
pub struct PeerTls {
    config: Option<Arc<RwLock<Arc<rustls::ClientConfig>>>>,
}

impl PeerTls {
    pub fn new(config: Arc<rustls::ClientConfig>) -> Self {
        Self { config: Some(Arc::new(RwLock::new(config))) }
    }

    /// Takes effect with the next connection.
    pub fn replace(&self, config: Arc<rustls::ClientConfig>) {
        if let Some(slot) = &self.config {
            *slot.write() = config;
        }
    }

    pub fn config(&self) -> Option<Arc<rustls::ClientConfig>> {
        self.config.as_ref().map(|slot| Arc::clone(&slot.read()))
    }
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTls").field("is_on", &self.config.is_some()).finish_non_exhaustive()
    }
}
