//! Users, roles and authentication.

use bytes::Bytes;
use holdfast_client::internal::Route;
use holdfast_client::{Client, Error, prefix_end};
use holdfast_proto::authpb::{Permission, UserAddOptions};
use holdfast_proto::etcdserverpb as pb;
use holdfast_proto::etcdserverpb::auth_client::AuthClient;
use holdfast_proto::v1::tokens_client::TokensClient;
use holdfast_proto::v1::{RotateTokensRequest, RotateTokensResponse};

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
        /// Users, roles and authentication.
        #[easy_ext::ext(Users)]
        impl Client {
            $($(#[$doc])*
            pub async fn $name(&self, $($arg: $type),*) -> Result<$answer, Error> {
                let send = |channel, request| async move { AuthClient::new(channel).$method(request).await };
                self.unary(Route::$route(), $request, send).await
            })*
        }
    };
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
    /// Adds a user. Without a password it authenticates by a certificate, or by a JWT.
    user_add, user_add, write, (name: &str, password: Option<&str>),
        pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: password.unwrap_or_default().to_owned(),
            options: Some(UserAddOptions { no_password: password.is_none() }),
            hashed_password: String::new(),
        },
        pb::AuthUserAddResponse;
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

/// The keys that sign tokens.
#[easy_ext::ext(Tokens)]
impl Client {
    /// Replaces the keys that sign simple tokens, which revokes all tokens. Holdfast only.
    ///
    /// # Errors
    /// Rejected while authentication is disabled, and with JSON web tokens.
    pub async fn auth_rotate(&self) -> Result<RotateTokensResponse, Error> {
        let send = |channel, request| async move { TokensClient::new(channel).rotate(request).await };
        self.unary(Route::write(), RotateTokensRequest {}, send).await
    }
}
