//! Logins. The token is fetched with the first connection, sent with every request, and fetched again when a server
//! rejects it.

use std::sync::Arc;

use holdfast_proto::etcdserverpb as pb;
use holdfast_proto::etcdserverpb::auth_client::AuthClient;
use http::HeaderValue;
use parking_lot::Mutex;
use tonic::Status;
use tower::ServiceExt;

use crate::connection::connect::Channel;
use crate::{Reason, rt};

/// Metadata key of the token.
const TOKEN_METADATA_KEY: &str = "token";

/// Reasons that call for a new token. A request rejected for one was not executed.
pub(crate) const TOKEN_REASONS: [Reason; 3] = [Reason::InvalidAuthToken, Reason::OldAuthRevision, Reason::UserEmpty];

/// A user's name and password.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The name of the user.
    pub user: String,
    /// Sent to the server at each login, so use TLS.
    pub password: String,
}

impl std::fmt::Debug for Login {
    /// The password is not shown.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

#[derive(Clone, Debug)]
enum TokenState {
    /// To be fetched.
    Unknown,
    /// Authentication is disabled.
    NotNeeded,
    Known(HeaderValue),
}

pub(crate) struct Identity {
    login: Login,
    token: Arc<Mutex<TokenState>>,
    /// Held while the token is fetched, so that it is fetched once.
    fetching: tokio::sync::Mutex<()>,
}

impl Identity {
    pub(crate) fn new(login: Login) -> Self {
        Self { login, token: Arc::new(Mutex::new(TokenState::Unknown)), fetching: tokio::sync::Mutex::default() }
    }

    /// The channel, with the token added to every request. Fetches the token if there is none.
    pub(crate) async fn authenticate(&self, channel: Channel, timeout: std::time::Duration) -> Result<Channel, Status> {
        if matches!(*self.token.lock(), TokenState::Unknown) {
            // Boxed, because its future would be a large part of that of each request.
            Box::pin(self.fetch(channel.clone(), timeout)).await?;
        }
        let token = Arc::clone(&self.token);
        Ok(Channel::new(channel.map_request(move |mut request: http::Request<tonic::body::Body>| {
            if let TokenState::Known(token) = &*token.lock() {
                request.headers_mut().insert(TOKEN_METADATA_KEY, token.clone());
            }
            request
        })))
    }

    async fn fetch(&self, channel: Channel, timeout: std::time::Duration) -> Result<(), Status> {
        let (deadline, late) = (rt::Instant::now() + timeout, |_| Status::unavailable("authentication timeout"));
        let _one_at_a_time = rt::timeout_at(deadline, self.fetching.lock()).await.map_err(late)?;
        if !matches!(*self.token.lock(), TokenState::Unknown) {
            return Ok(());
        }
        let Login { user, password } = self.login.clone();
        let mut request = tonic::Request::new(pb::AuthenticateRequest { name: user, password });
        request.set_timeout(rt::time_until(deadline));
        let answer = rt::timeout_at(deadline, AuthClient::new(channel).authenticate(request)).await.map_err(late)?;
        *self.token.lock() = match answer {
            Ok(answer) => {
                let mut token = HeaderValue::from_str(&answer.into_inner().token)
                    .map_err(|_| Status::internal("invalid token from server"))?;
                token.set_sensitive(true);
                TokenState::Known(token)
            }
            Err(status) if Reason::of(&status) == Some(Reason::AuthNotEnabled) => TokenState::NotNeeded,
            Err(status) => return Err(status),
        };
        Ok(())
    }

    /// Whether the failure calls for a new token. The next connection fetches it.
    pub(crate) fn is_token_error(&self, text: &str) -> bool {
        let is_old = TOKEN_REASONS.iter().any(|reason| reason.quote_in(text).is_some());
        if is_old {
            *self.token.lock() = TokenState::Unknown;
        }
        is_old
    }
}
