//! What the crate `holdfast-admin` needs to send calls of its own, with this client's endpoints, logins and retries.
//! Semantic Versioning does not cover it.

use std::sync::Arc;

use tonic::Status;

pub use crate::call::Route;
pub use crate::call::long_operation::{interrupted, next_message};
use crate::client_core::ClientCore;
pub use crate::connection::connect::{reason, url_of};
pub use crate::connection::endpoints::Target;
use crate::connection::endpoints::{Connection, Endpoint};
pub use crate::keys::archive::{Updates, explain};
pub use crate::keys::range::make_prefix;
use crate::{Channel, Client};

/// The clock, which the simulator replaces.
pub mod rt {
    pub use crate::rt::{Instant, sleep, time_until, timeout};
}

/// A connection to one member, for a call that is never repeated or sent elsewhere.
pub struct MemberConnection<'a> {
    core: &'a ClientCore,
    slot: Arc<Endpoint>,
    connection: Connection,
}

impl MemberConnection<'_> {
    pub fn channel(&self) -> Channel {
        self.connection.channel.clone()
    }

    /// Later calls carry the client's token, if it has a login.
    pub async fn log_in(self, deadline: rt::Instant) -> Result<Self, Status> {
        Ok(Self { connection: self.core.authenticate_connection(&self.slot, self.connection, deadline).await?, ..self })
    }
}

impl Client {
    /// Connects without a token.
    #[doc(hidden)]
    pub async fn connect_at(&self, endpoint: &str, deadline: rt::Instant) -> Result<MemberConnection<'_>, Status> {
        let slot = self.core.endpoints.pick(&Target::At(endpoint.to_owned()));
        let connection = self.core.open(&slot, deadline).await?;
        Ok(MemberConnection { core: &self.core, slot, connection })
    }

    /// Whether the failure calls for a new token, which the next login fetches.
    #[doc(hidden)]
    #[must_use]
    pub fn is_token_error(&self, text: &str) -> bool {
        self.core.is_token_error(text)
    }
}
