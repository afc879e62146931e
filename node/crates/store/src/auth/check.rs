//! Authorization.

use std::sync::Arc;

use holdfast_base::types::LeaseId;
use holdfast_proto::log;

use super::BuiltinRole;
use super::permissions::{Gap, Interval, KeyPermissions, KeySet};
use super::required_access::RequiredAccess;
use super::rows::{self, AuthState, ROOT, User};
use crate::lease;
use crate::storage::{EngineError, View};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserIdentity {
    pub user: Arc<str>,
    /// The auth revision at which it was authenticated.
    pub auth_revision: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Caller {
    /// An unauthenticated client.
    #[default]
    Anonymous,
    /// A member, for internal requests.
    Internal,
    User(UserIdentity),
}

impl Caller {
    /// Name for logs. Empty if anonymous.
    pub fn name(&self) -> &str {
        match self {
            Caller::Anonymous => "",
            Caller::Internal => "(member)",
            Caller::User(identity) => &identity.user,
        }
    }

    pub fn user(&self) -> Option<&Arc<str>> {
        match self {
            Caller::User(identity) => Some(&identity.user),
            Caller::Anonymous | Caller::Internal => None,
        }
    }

    /// The same caller, whatever the age of its credentials. Calls that stay open use
    /// [`super::AuthCache::caller_of_open_call`].
    #[must_use]
    pub fn at_any_revision(&self) -> Self {
        match self {
            Caller::User(identity) => Caller::User(UserIdentity { auth_revision: u64::MAX, ..identity.clone() }),
            Caller::Anonymous | Caller::Internal => self.clone(),
        }
    }

    pub fn to_wire(&self) -> Option<log::Caller> {
        match self {
            Caller::Anonymous => None,
            Caller::Internal => Some(log::Caller { is_member: true, ..log::Caller::default() }),
            Caller::User(identity) => Some(log::Caller {
                user: identity.user.to_string(),
                auth_revision: identity.auth_revision,
                is_member: false,
            }),
        }
    }

    pub fn from_wire(wire: Option<&log::Caller>) -> Self {
        match wire {
            None => Caller::Anonymous,
            Some(caller) if caller.is_member => Caller::Internal,
            Some(caller) => {
                Caller::User(UserIdentity { user: caller.user.as_str().into(), auth_revision: caller.auth_revision })
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    #[error("no user name")]
    UserEmpty,
    #[error("credentials outdated: user or password changed")]
    OldCredentials,
    #[error("permission denied")]
    NotPermitted,
    #[error(transparent)]
    Engine(#[from] EngineError),
}

/// Whether `caller` has all of `needs` in `view`, from which `state` must be read too.
///
/// Uses the current permissions, so role changes require no new authentication. Only a password change or a recreated
/// user does.
pub fn check(view: &dyn View, state: &AuthState, caller: &Caller, needs: &[RequiredAccess]) -> Result<(), AccessError> {
    if !state.is_enabled {
        return Ok(());
    }
    let identity = match caller {
        Caller::Internal => return Ok(()),
        Caller::Anonymous => return Err(AccessError::UserEmpty),
        Caller::User(identity) => identity,
    };
    let user = rows::user(view, &identity.user)?.ok_or(AccessError::NotPermitted)?;
    if identity.auth_revision < user.credential_revision {
        return Err(AccessError::OldCredentials);
    }
    if user.is_root() {
        return Ok(());
    }
    let permissions = permissions_of(view, &user)?;
    for need in needs {
        if !is_granted(view, &user, &permissions, need)? {
            return Err(AccessError::NotPermitted);
        }
    }
    Ok(())
}

/// Like [`check`], but whatever the age of the caller's credentials.
pub fn is_permitted(view: &dyn View, caller: &Caller, needs: &[RequiredAccess]) -> Result<bool, EngineError> {
    Ok(check(view, &AuthState::load(view)?, &caller.at_any_revision(), needs).is_ok())
}

/// The keys that the caller may read. Fails as [`check`] does for a caller that is no user.
pub fn readable_keys(view: &dyn View, caller: &Caller) -> Result<KeySet, AccessError> {
    let state = AuthState::load(view)?;
    check(view, &state, caller, &[RequiredAccess::User])?;
    match rows::user(view, caller.name())?.filter(|user| state.is_enabled && !user.is_root()) {
        Some(user) if *caller != Caller::Internal => Ok(permissions_of(view, &user)?.into_readable()),
        _ => Ok(KeySet::all()),
    }
}

/// The keys that a user may write. `None` if there is no such user.
pub fn writable_ranges(view: &dyn View, name: &str) -> Result<Option<Vec<Interval>>, EngineError> {
    match rows::user(view, name)? {
        None => Ok(None),
        Some(user) if user.is_root() => Ok(Some(vec![Interval::default()])),
        Some(user) => Ok(Some(permissions_of(view, &user)?.into_writable())),
    }
}

/// Union of the permissions of all roles. Deleted roles grant nothing.
fn permissions_of(view: &dyn View, user: &User) -> Result<KeyPermissions, EngineError> {
    let mut granted = Vec::new();
    for name in user.fields.roles.iter().filter(|name| *name != ROOT) {
        if let Some(role) = rows::role(view, name)? {
            granted.extend(role.key_permission);
        }
        granted.extend(BuiltinRole::named(view, name)?.and_then(BuiltinRole::permission));
    }
    Ok(KeyPermissions::of(granted))
}

fn is_granted(
    view: &dyn View,
    user: &User,
    permissions: &KeyPermissions,
    need: &RequiredAccess,
) -> Result<bool, EngineError> {
    match need {
        RequiredAccess::Read(keys) => Ok(permissions.can_read(keys)),
        RequiredAccess::Write(keys) => Ok(permissions.can_write(keys)),
        RequiredAccess::WriteKeysOf(lease) => has_no_key_in(view, *lease, permissions.unwritable_gaps()),
        RequiredAccess::ReadKeysOf(lease) => has_no_key_in(view, *lease, permissions.unreadable_gaps()),
        RequiredAccess::User => Ok(true),
        RequiredAccess::Role(role) => role.is_held_by(view, user),
        RequiredAccess::Root => Ok(false),
    }
}

/// Whether the lease has no keys in `gaps`. One lookup per gap, because a lease may have many keys, and every put with
/// a lease runs this check.
fn has_no_key_in<'p>(
    view: &dyn View,
    lease: LeaseId,
    gaps: impl Iterator<Item = Gap<'p>>,
) -> Result<bool, EngineError> {
    for (from, to) in gaps {
        if lease::has_key_in(view, lease, from, to)? {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {

    use bytes::Bytes;
    use holdfast_proto::authpb;

    use super::*;
    use crate::mvcc::Overlay;
    use crate::mvcc::tests::CountingView;
    use crate::storage::Column;

    #[test]
    fn access_check_cost_is_independent_of_the_keys_of_a_lease() {
        const LEASE: LeaseId = LeaseId(7);
        let engine = crate::storage::empty_engine();
        let view = engine.view();
        let mut state = Overlay::new(&*view);
        let permission = authpb::Permission {
            perm_type: authpb::permission::Type::Readwrite as i32,
            key: "a/".into(),
            range_end: "a0".into(),
        };
        state.put(
            Column::Auth,
            rows::role_key("r"),
            rows::role_row(&authpb::Role { name: "r".into(), key_permission: vec![permission] }),
        );
        let fields = authpb::User { name: "ann".into(), roles: vec!["r".to_owned()], ..authpb::User::default() };
        state.put(Column::Auth, rows::user_key("ann"), rows::user_row(&User { credential_revision: 1, fields }));
        for number in 0..10_000 {
            state.put(Column::LeaseKey, lease::attachment(LEASE, format!("a/{number}").as_bytes()), Bytes::new());
        }
        // Neighboring leases with keys that the user may not access.
        for neighbour in [6, 8] {
            state.put(Column::LeaseKey, lease::attachment(LeaseId(neighbour), b"secret"), Bytes::new());
        }
        let ann = Caller::User(UserIdentity { user: "ann".into(), auth_revision: 1 });
        let auth = AuthState { is_enabled: true, ..AuthState::default() };
        let count_reads = |state: &Overlay<'_>| {
            let counted = CountingView::new(state);
            let needs = [RequiredAccess::WriteKeysOf(LEASE), RequiredAccess::ReadKeysOf(LEASE)];
            let is_permitted = check(&counted, &auth, &ann, &needs).is_ok();
            assert!(counted.rows.get() < 10, "{} rows were read", counted.rows.get());
            is_permitted
        };
        assert!(count_reads(&state));
        for foreign in ["", "a", "a0", "z"] {
            state.savepoint();
            state.put(Column::LeaseKey, lease::attachment(LEASE, foreign.as_bytes()), Bytes::new());
            assert!(!count_reads(&state), "{foreign:?} is not ann's");
            state.rollback();
        }
    }
}
