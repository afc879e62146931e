//! Authentication and authorization: users, roles, permissions on key ranges, and credentials.
//!
//! ```text
//!   replicated, in Column::Auth          checked for each request                    credentials
//!   --------------------------------     -----------------------------------------   --------------------------
//!   state   enabled, auth revision       required_access.rs   request -> accesses    password.rs  bcrypt
//!   user/   roles, password hash         check.rs             has the caller them    token.rs     simple, signed
//!   role/   permissions on key ranges                         in this view?          jwt.rs       keys from files
//! ```
//!
//! - Pure functions of a view. Reads run [`check()`] on the view they are answered from, writes in apply, so
//!   permissions revoked earlier in the log are not effective.
//! - Only [`required_access()`] maps requests to required access: nested transactions, comparisons, previous values,
//!   leases. Whatever it omits is not checked.
//! - The auth revision counts changes of users and roles. After a password change, users must authenticate again.
//! - Users have the union of their roles' ranges. The role `root` grants everything, including administration.

mod auth_cache;
mod builtin_role;
mod check;
mod jwt;
mod keys;
mod password;
mod permissions;
mod required_access;
mod rows;
mod settings;
mod token;

pub use auth_cache::AuthCache;
pub use builtin_role::BuiltinRole;
pub use check::{AccessError, Caller, UserIdentity, check, is_permitted, readable_keys, writable_ranges};
pub use jwt::{Jwt, JwtError, JwtIdentity};
pub use password::{HASH_COST_DEFAULT, PASSWORD_BYTES_MAX, PasswordDigest, dummy_hash, hash_password, verify_password};
pub use permissions::{KeyPermissions, KeySet};
pub use required_access::{KeyRequest, RequiredAccess, keys_of_guard, required_access, required_access_of_command};
pub use rows::{
    AuthState, ROOT, TokenKeys, User, role, role_key, role_row, roles, state_row, user, user_key, user_row, users,
};
pub use settings::{AuthSettings, TokenProvider, TokenSettings};
pub use token::{SIMPLE_SECRET_BYTES, SimpleToken, TokenId, TokenKey};
