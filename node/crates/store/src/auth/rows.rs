//! Rows of users and roles. `storage/column.rs` documents their layout.

use std::ops::ControlFlow;

use bytes::{BufMut, Bytes, BytesMut};
use holdfast_proto::authpb;
use prost::Message;

use super::token::PUBLIC_KEY_BYTES;
use crate::storage::{Column, EngineError, Scan, View, try_scan};

/// Name of the superuser and of its role.
pub const ROOT: &str = "root";

const STATE: &[u8] = b"state";
const USERS: &[u8] = b"user/";
/// End of the keys that start with [`USERS`].
const USERS_END: &[u8] = b"user0";
const ROLES: &[u8] = b"role/";
const ROLES_END: &[u8] = b"role0";

/// Each start of a member may add one. The users of a key that is dropped log in again.
const TOKEN_KEYS_MAX: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthState {
    pub is_enabled: bool,
    /// Counts changes of users and roles, from 1.
    pub revision: u64,
    /// All simple tokens are bound to it. Renewed whenever authentication is enabled; empty while disabled.
    pub token_secret: Bytes,
}

impl Default for AuthState {
    fn default() -> Self {
        Self { is_enabled: false, revision: 1, token_secret: Bytes::new() }
    }
}

impl AuthState {
    pub fn load(view: &dyn View) -> Result<Self, EngineError> {
        let Some(row) = view.get(Column::Auth, STATE)? else { return Ok(Self::default()) };
        let (Some((&enabled, _)), Some(revision)) = (row.split_first(), row.get(1..9)) else {
            return Err(corrupt_row(STATE));
        };
        let revision = u64::from_le_bytes(revision.try_into().map_err(|_| corrupt_row(STATE))?);
        Ok(Self { is_enabled: enabled == 1, revision, token_secret: row.slice(9..) })
    }
}

pub fn state_row(state: &AuthState) -> (&'static [u8], Bytes) {
    let mut row = BytesMut::with_capacity(9 + state.token_secret.len());
    row.put_u8(u8::from(state.is_enabled));
    row.put_u64_le(state.revision);
    row.put_slice(&state.token_secret);
    (STATE, row.freeze())
}

/// The public keys of the members that have issued simple tokens, oldest first.
pub struct TokenKeys(Bytes);

impl TokenKeys {
    pub const ROW_KEY: &[u8] = b"token-keys";

    pub fn load(view: &dyn View) -> Result<Self, EngineError> {
        Ok(Self(view.get(Column::Auth, Self::ROW_KEY)?.unwrap_or_default()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, public_key: &[u8]) -> bool {
        self.0.chunks(PUBLIC_KEY_BYTES).any(|key| key == public_key)
    }

    /// The row with this key as the newest one.
    pub fn row_with(&self, public_key: &[u8]) -> Bytes {
        let others = self.0.chunks(PUBLIC_KEY_BYTES).filter(|key| *key != public_key);
        let keys: Vec<&[u8]> = others.chain([public_key]).collect();
        keys[keys.len().saturating_sub(TOKEN_KEYS_MAX)..].concat().into()
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct User {
    /// Auth revision of the user's creation or last password change. Older tokens are invalid.
    pub credential_revision: u64,
    pub fields: authpb::User,
}

impl User {
    pub fn is_root(&self) -> bool {
        self.fields.roles.iter().any(|role| role == ROOT)
    }

    pub fn has_no_password(&self) -> bool {
        self.fields.options.as_ref().is_some_and(|options| options.no_password)
    }

    fn decode(row_key: &[u8], row: &[u8]) -> Result<Self, EngineError> {
        let (revision, fields) = row.split_at_checked(8).ok_or_else(|| corrupt_row(row_key))?;
        let revision = revision.try_into().map_err(|_| corrupt_row(row_key))?;
        let fields = authpb::User::decode(fields).map_err(|_| corrupt_row(row_key))?;
        Ok(Self { credential_revision: u64::from_le_bytes(revision), fields })
    }
}

pub fn user_key(name: &str) -> Bytes {
    [USERS, name.as_bytes()].concat().into()
}

pub fn user_row(user: &User) -> Bytes {
    let mut row = BytesMut::with_capacity(8 + user.fields.encoded_len());
    row.put_u64_le(user.credential_revision);
    row.put_slice(&user.fields.encode_to_vec());
    row.freeze()
}

pub fn user(view: &dyn View, name: &str) -> Result<Option<User>, EngineError> {
    let row_key = user_key(name);
    view.get(Column::Auth, &row_key)?.map(|row| User::decode(&row_key, &row)).transpose()
}

/// All users, sorted by name.
pub fn users(view: &dyn View) -> Result<Vec<User>, EngineError> {
    load_all(view, USERS, USERS_END, User::decode)
}

pub fn role_key(name: &str) -> Bytes {
    [ROLES, name.as_bytes()].concat().into()
}

pub fn role_row(role: &authpb::Role) -> Bytes {
    role.encode_to_vec().into()
}

pub fn role(view: &dyn View, name: &str) -> Result<Option<authpb::Role>, EngineError> {
    let row_key = role_key(name);
    view.get(Column::Auth, &row_key)?.map(|row| decode_role(&row_key, &row)).transpose()
}

/// All roles, sorted by name.
pub fn roles(view: &dyn View) -> Result<Vec<authpb::Role>, EngineError> {
    load_all(view, ROLES, ROLES_END, decode_role)
}

fn decode_role(row_key: &[u8], row: &[u8]) -> Result<authpb::Role, EngineError> {
    authpb::Role::decode(row).map_err(|_| corrupt_row(row_key))
}

fn load_all<T>(
    view: &dyn View,
    from: &[u8],
    to: &[u8],
    decode: impl Fn(&[u8], &[u8]) -> Result<T, EngineError>,
) -> Result<Vec<T>, EngineError> {
    let mut found = Vec::new();
    try_scan::<EngineError>(view, Column::Auth, Scan { from, to: Some(to), backwards: false }, &mut |row_key, row| {
        found.push(decode(row_key, row)?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

fn corrupt_row(row_key: &[u8]) -> EngineError {
    let detail = format!("invalid row: column {}, key {}", Column::Auth.name(), row_key.escape_ascii());
    EngineError::Corrupt { detail }
}
