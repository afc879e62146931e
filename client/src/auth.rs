//! Users, roles and authentication. The token is fetched with the first connection, sent with every request, and
//! fetched again when a server rejects it.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_proto::authpb::{Permission, UserAddOptions};
use holdfast_proto::etcdserverpb as pb;
use holdfast_proto::etcdserverpb::auth_client::AuthClient;
use holdfast_proto::v1::tokens_client::TokensClient;
use holdfast_proto::v1::{RotateTokensRequest, RotateTokensResponse};
use http::HeaderValue;
use parking_lot::Mutex;
use tonic::Status;
use tower::ServiceExt;

use crate::call::Route;
use crate::connection::connect::Channel;
use crate::keys::range::prefix_end;
use crate::{Client, Error, Reason, rt};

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
        self.fetch(channel.clone(), timeout).await?;
        let token = Arc::clone(&self.token);
        Ok(Channel::new(channel.map_request(move |mut request: http::Request<tonic::body::Body>| {
            if let TokenState::Known(token) = &*token.lock() {
                request.headers_mut().insert(TOKEN_METADATA_KEY, token.clone());
            }
            request
        })))
    }

    async fn fetch(&self, channel: Channel, timeout: std::time::Duration) -> Result<(), Status> {
        if !matches!(*self.token.lock(), TokenState::Unknown) {
            return Ok(());
        }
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

/// The key or range that a permission covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PermittedKeys {
    key: Bytes,
    range_end: Bytes,
}

impl PermittedKeys {
    /// Only this key.
    #[must_use]
    pub fn key(key: impl Into<Vec<u8>>) -> Self {
        Self { key: Bytes::from(key.into()), range_end: Bytes::new() }
    }

    /// Up to `end`, exclusive.
    #[must_use]
    pub fn range(key: impl Into<Vec<u8>>, end: impl Into<Vec<u8>>) -> Self {
        Self { range_end: Bytes::from(end.into()), ..Self::key(key) }
    }

    /// All keys that begin with `prefix`.
    #[must_use]
    pub fn prefix(prefix: impl Into<Vec<u8>>) -> Self {
        let prefix = prefix.into();
        if prefix.is_empty() { Self::from_key(prefix) } else { Self::range(prefix.clone(), prefix_end(&prefix)) }
    }

    /// The key and all after it.
    #[must_use]
    pub fn from_key(key: impl Into<Vec<u8>>) -> Self {
        let key = key.into();
        Self::range(if key.is_empty() { vec![0] } else { key }, [0])
    }
}

pub use holdfast_proto::authpb::permission::Type as Access;

macro_rules! calls {
    ($(
        $(#[$doc:meta])*
        $name:ident, $method:ident, $route:ident, ($($arg:ident: $type:ty),*), $request:expr, $answer:ty;
    )*) => {
        $($(#[$doc])*
        pub async fn $name(&self, $($arg: $type),*) -> Result<$answer, Error> {
            let send = |channel, request| async move { AuthClient::new(channel).$method(request).await };
            self.unary(Route::$route(), $request, send).await
        })*
    };
}

/// Users, roles and authentication.
impl Client {
    /// Replaces the keys that sign simple tokens, which revokes all tokens. Holdfast only.
    ///
    /// # Errors
    /// Rejected while authentication is disabled, and with JSON web tokens.
    pub async fn auth_rotate(&self) -> Result<RotateTokensResponse, Error> {
        let send = |channel, request| async move { TokensClient::new(channel).rotate(request).await };
        self.unary(Route::write(), RotateTokensRequest {}, send).await
    }

    calls! {
        /// Enables authentication. Requires the user root with the role root.
        auth_enable, auth_enable, write, (), pb::AuthEnableRequest {}, pb::AuthEnableResponse;
        /// Disables authentication.
        auth_disable, auth_disable, write, (), pb::AuthDisableRequest {}, pb::AuthDisableResponse;
        /// Whether authentication is enabled, and the auth revision.
        auth_status, auth_status, read, (), pb::AuthStatusRequest {}, pb::AuthStatusResponse;
        /// The names of all users.
        user_list, user_list, read, (), pb::AuthUserListRequest {}, pb::AuthUserListResponse;
        /// The roles of a user.
        user_get, user_get, read, (name: &str), pb::AuthUserGetRequest { name: name.to_owned() },
            pb::AuthUserGetResponse;
        /// Removes a user and invalidates its tokens.
        user_delete, user_delete, write, (name: &str), pb::AuthUserDeleteRequest { name: name.to_owned() },
            pb::AuthUserDeleteResponse;
        /// Changes a password and invalidates earlier tokens.
        user_change_password, user_change_password, write, (name: &str, password: &str),
            pb::AuthUserChangePasswordRequest {
                name: name.to_owned(), password: password.to_owned(), hashed_password: String::new(),
            },
            pb::AuthUserChangePasswordResponse;
        /// Grants a role to a user.
        user_grant_role, user_grant_role, write, (user: &str, role: &str),
            pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() },
            pb::AuthUserGrantRoleResponse;
        /// Revokes a role from a user.
        user_revoke_role, user_revoke_role, write, (user: &str, role: &str),
            pb::AuthUserRevokeRoleRequest { name: user.to_owned(), role: role.to_owned() },
            pb::AuthUserRevokeRoleResponse;
        /// The names of all roles.
        role_list, role_list, read, (), pb::AuthRoleListRequest {}, pb::AuthRoleListResponse;
        /// The permissions of a role.
        role_get, role_get, read, (role: &str), pb::AuthRoleGetRequest { role: role.to_owned() },
            pb::AuthRoleGetResponse;
        /// Adds a role without permissions.
        role_add, role_add, write, (name: &str), pb::AuthRoleAddRequest { name: name.to_owned() },
            pb::AuthRoleAddResponse;
        /// Removes a role, also from its users.
        role_delete, role_delete, write, (role: &str), pb::AuthRoleDeleteRequest { role: role.to_owned() },
            pb::AuthRoleDeleteResponse;
        /// Grants access to keys. Replaces the permission for exactly the same keys.
        role_grant_permission, role_grant_permission, write, (role: &str, access: Access, keys: PermittedKeys),
            pb::AuthRoleGrantPermissionRequest {
                name: role.to_owned(),
                perm: Some(Permission { perm_type: access as i32, key: keys.key, range_end: keys.range_end }),
            },
            pb::AuthRoleGrantPermissionResponse;
        /// Revokes the permission for exactly these keys.
        role_revoke_permission, role_revoke_permission, write, (role: &str, keys: PermittedKeys),
            pb::AuthRoleRevokePermissionRequest {
                role: role.to_owned(), key: keys.key, range_end: keys.range_end,
            },
            pb::AuthRoleRevokePermissionResponse;
    }

    /// Adds a user. Without a password it authenticates by a certificate, or by a JWT.
    pub async fn user_add(&self, name: &str, password: Option<&str>) -> Result<pb::AuthUserAddResponse, Error> {
        let request = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: password.unwrap_or_default().to_owned(),
            options: Some(UserAddOptions { no_password: password.is_none() }),
            hashed_password: String::new(),
        };
        let send = |channel, request| async move { AuthClient::new(channel).user_add(request).await };
        self.unary(Route::write(), request, send).await
    }
}
