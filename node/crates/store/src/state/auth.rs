//! Applies changes of users and roles, with etcd's rules in etcd's order.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_proto::authpb;
use holdfast_proto::etcdserverpb::{self as pb, ResponseHeader};
use holdfast_proto::log::auth_change::Change;
use holdfast_proto::log::migration_change::Users;
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::log::{AuthChange, AuthChanged};

use super::command::error::CommandError;
use crate::auth::{self, AccessError, AuthState, BuiltinRole, Caller, ROOT, RequiredAccess, TokenKeys, User};
use crate::mvcc::Overlay;
use crate::storage::{Column, EngineError, View};

/// Checks access as of the command's log position.
pub(super) fn check_access(
    view: &dyn View,
    state: &AuthState,
    caller: &Caller,
    needs: &[RequiredAccess],
) -> Result<(), CommandError> {
    let Err(denied) = auth::check(view, state, caller, needs) else { return Ok(()) };
    let reason = match denied {
        AccessError::UserEmpty => Reason::AuthUserEmpty,
        AccessError::OldCredentials => Reason::AuthOldRevision,
        AccessError::NotPermitted => Reason::AuthPermissionDenied,
        AccessError::Engine(error) => return Err(error.into()),
    };
    reject(reason, &denied.to_string())
}

/// If this fails, nothing has changed.
pub(super) fn change(
    overlay: &mut Overlay<'_>,
    state: &mut AuthState,
    header: Option<ResponseHeader>,
    request: &AuthChange,
) -> Result<AuthChanged, CommandError> {
    let mut auth_update = AuthUpdate { overlay, is_enabled: state.is_enabled, next: state.revision + 1 };
    let effect = match request.change.as_ref().ok_or(CommandError::Unknown)? {
        Change::Enable(enable) => {
            auth_update.check_root()?;
            // A restored state has no token secret.
            if !state.is_enabled || state.token_secret.is_empty() {
                state.is_enabled = true;
                auth_update.set_token_secret(state, enable.token_secret.clone())?;
            }
            // As in etcd, as permissions are unchanged.
            Effect::SameRevision
        }
        Change::Disable(pb::AuthDisableRequest {}) => {
            let was_enabled = std::mem::take(&mut state.is_enabled);
            auth_update.set_token_secret(state, Bytes::new())?;
            if was_enabled { Effect::NextRevision } else { Effect::SameRevision }
        }
        Change::AddTokenKey(_) | Change::RotateTokenSecret(_) if !state.is_enabled => Effect::SameRevision,
        Change::AddTokenKey(public_key) => auth_update.add_token_key(public_key)?,
        Change::RotateTokenSecret(secret) => {
            auth_update.set_token_secret(state, secret.clone())?;
            Effect::SameRevision
        }
        Change::UserAdd(request) => auth_update.add_user(request)?,
        Change::UserDelete(request) => auth_update.delete_user(request)?,
        Change::UserChangePassword(request) => auth_update.change_password(request)?,
        Change::UserGrantRole(request) => auth_update.grant_role(request)?,
        Change::UserRevokeRole(request) => auth_update.revoke_role(request)?,
        Change::RoleAdd(request) => auth_update.add_role(request)?,
        Change::RoleDelete(request) => auth_update.delete_role(request)?,
        Change::RoleGrantPermission(request) => auth_update.grant_permission(request)?,
        Change::RoleRevokePermission(request) => auth_update.revoke_permission(request)?,
    };
    if effect == Effect::NextRevision {
        state.revision += 1;
    }
    let (row_key, row) = auth::state_row(state);
    overlay.put(Column::Auth, row_key, row);
    Ok(AuthChanged { header, auth_revision: state.revision })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    NextRevision,
    SameRevision,
}

struct AuthUpdate<'s, 'v> {
    overlay: &'s mut Overlay<'v>,
    is_enabled: bool,
    /// The auth revision after the change.
    next: u64,
}

fn reject<T>(reason: Reason, what: &str) -> Result<T, CommandError> {
    Err(CommandError::rejected(reason, what))
}

impl AuthUpdate<'_, '_> {
    /// Without a root user, everyone would be locked out.
    fn check_root(&self) -> Result<(), CommandError> {
        match auth::user(self.overlay, ROOT)? {
            None => reject(Reason::AuthRootUserNotExist, "user root missing"),
            Some(user) if !user.is_root() => reject(Reason::AuthRootRoleNotGranted, "user root lacks role root"),
            Some(_) => Ok(()),
        }
    }

    /// Also removes the members' keys, which belong to the old secret.
    fn set_token_secret(&mut self, state: &mut AuthState, secret: Bytes) -> Result<(), EngineError> {
        if !TokenKeys::load(self.overlay)?.is_empty() {
            self.overlay.delete(Column::Auth, TokenKeys::ROW_KEY);
        }
        state.token_secret = secret;
        Ok(())
    }

    fn add_token_key(&mut self, public_key: &[u8]) -> Result<Effect, CommandError> {
        let row = TokenKeys::load(self.overlay)?.row_with(public_key);
        self.overlay.put(Column::Auth, TokenKeys::ROW_KEY, row);
        Ok(Effect::SameRevision)
    }

    fn user(&self, name: &str) -> Result<User, CommandError> {
        auth::user(self.overlay, name)?.ok_or_else(|| CommandError::rejected(Reason::AuthUserNotFound, name))
    }

    fn role(&self, name: &str) -> Result<authpb::Role, CommandError> {
        auth::role(self.overlay, name)?.ok_or_else(|| CommandError::rejected(Reason::AuthRoleNotFound, name))
    }

    fn put_user(&mut self, name: &str, user: &User) {
        self.overlay.put(Column::Auth, auth::user_key(name), auth::user_row(user));
    }

    fn put_role(&mut self, name: &str, role: &authpb::Role) {
        self.overlay.put(Column::Auth, auth::role_key(name), auth::role_row(role));
    }

    fn add_user(&mut self, request: &pb::AuthUserAddRequest) -> Result<Effect, CommandError> {
        if request.name.is_empty() {
            return reject(Reason::AuthUserEmpty, "user name empty");
        }
        if auth::user(self.overlay, &request.name)?.is_some() {
            return reject(Reason::AuthUserExists, &request.name);
        }
        let fields = authpb::User {
            name: request.name.clone().into(),
            password: request.hashed_password.clone().into(),
            roles: Vec::new(),
            options: request.options,
        };
        self.put_user(&request.name, &User { credential_revision: self.next, fields });
        Ok(Effect::NextRevision)
    }

    fn delete_user(&mut self, request: &pb::AuthUserDeleteRequest) -> Result<Effect, CommandError> {
        if self.is_enabled && request.name == ROOT {
            return reject(Reason::AuthInvalidManagement, "root cannot be deleted while authentication is on");
        }
        self.user(&request.name)?;
        self.overlay.delete(Column::Auth, auth::user_key(&request.name));
        Ok(Effect::NextRevision)
    }

    fn change_password(&mut self, request: &pb::AuthUserChangePasswordRequest) -> Result<Effect, CommandError> {
        let mut user = self.user(&request.name)?;
        if !user.has_no_password() {
            user.fields.password = request.hashed_password.clone().into();
        }
        user.credential_revision = self.next;
        self.put_user(&request.name, &user);
        Ok(Effect::NextRevision)
    }

    fn grant_role(&mut self, request: &pb::AuthUserGrantRoleRequest) -> Result<Effect, CommandError> {
        let mut user = self.user(&request.user)?;
        if request.role != ROOT && BuiltinRole::named(self.overlay, &request.role)?.is_none() {
            self.role(&request.role)?;
        }
        let Err(position) = user.fields.roles.binary_search(&request.role) else { return Ok(Effect::SameRevision) };
        user.fields.roles.insert(position, request.role.clone());
        self.put_user(&request.user, &user);
        Ok(Effect::NextRevision)
    }

    fn revoke_role(&mut self, request: &pb::AuthUserRevokeRoleRequest) -> Result<Effect, CommandError> {
        if self.is_enabled && request.name == ROOT && request.role == ROOT {
            return reject(
                Reason::AuthInvalidManagement,
                "role root cannot be revoked from root while authentication is on",
            );
        }
        let mut user = self.user(&request.name)?;
        let Ok(position) = user.fields.roles.binary_search(&request.role) else {
            return reject(Reason::AuthRoleNotGranted, &request.role);
        };
        user.fields.roles.remove(position);
        self.put_user(&request.name, &user);
        Ok(Effect::NextRevision)
    }

    fn add_role(&mut self, request: &pb::AuthRoleAddRequest) -> Result<Effect, CommandError> {
        if request.name.is_empty() {
            return reject(Reason::AuthRoleEmpty, "role name empty");
        }
        if auth::role(self.overlay, &request.name)?.is_some() {
            return reject(Reason::AuthRoleExists, &request.name);
        }
        let role = authpb::Role { name: request.name.clone().into(), key_permission: Vec::new() };
        self.put_role(&request.name, &role);
        Ok(Effect::NextRevision)
    }

    /// Removes the role from all users too, or they would get a new role of the same name.
    fn delete_role(&mut self, request: &pb::AuthRoleDeleteRequest) -> Result<Effect, CommandError> {
        if self.is_enabled && request.role == ROOT {
            return reject(Reason::AuthInvalidManagement, "root cannot be deleted while authentication is on");
        }
        self.role(&request.role)?;
        self.overlay.delete(Column::Auth, auth::role_key(&request.role));
        for mut user in auth::users(self.overlay)? {
            if let Ok(position) = user.fields.roles.binary_search(&request.role) {
                user.fields.roles.remove(position);
                let name = String::from_utf8_lossy(&user.fields.name).into_owned();
                self.put_user(&name, &user);
            }
        }
        Ok(Effect::NextRevision)
    }

    /// A range has one permission: granting another type replaces it.
    fn grant_permission(&mut self, request: &pb::AuthRoleGrantPermissionRequest) -> Result<Effect, CommandError> {
        let Some(permission) = &request.perm else {
            return reject(Reason::AuthPermissionNotGiven, "permission missing");
        };
        if !has_keys(permission) {
            return reject(Reason::AuthInvalidManagement, "permission range empty");
        }
        let mut role = self.role(&request.name)?;
        let all = &mut role.key_permission;
        match all.iter_mut().find(|one| one.key == permission.key && one.range_end == permission.range_end) {
            Some(same_range) => same_range.perm_type = permission.perm_type,
            None => {
                let position = all.partition_point(|one| one.key <= permission.key);
                all.insert(position, permission.clone());
            }
        }
        self.put_role(&request.name, &role);
        Ok(Effect::NextRevision)
    }

    fn revoke_permission(&mut self, request: &pb::AuthRoleRevokePermissionRequest) -> Result<Effect, CommandError> {
        let mut role = self.role(&request.role)?;
        let all = &mut role.key_permission;
        let Some(position) = all.iter().position(|one| one.key == request.key && one.range_end == request.range_end)
        else {
            return reject(Reason::AuthPermissionNotGranted, "no permission for this range");
        };
        all.remove(position);
        self.put_role(&request.role, &role);
        Ok(Effect::NextRevision)
    }
}

fn has_keys(permission: &authpb::Permission) -> bool {
    let (key, end) = (&permission.key, &permission.range_end);
    !key.is_empty() && (end.is_empty() || end.as_ref() == [0] || end > key)
}

/// Replaces all users and roles by those of another state. Returns the names of the deleted users.
pub(super) fn replace(
    overlay: &mut Overlay<'_>,
    state: &mut AuthState,
    source: &Users,
) -> Result<Vec<String>, EngineError> {
    let name_of = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
    // Above the source's, whose JSON web tokens may have the same keys.
    state.revision = state.revision.max(source.auth_revision).saturating_add(1);
    let mut old: BTreeMap<_, _> = auth::users(overlay)?.into_iter().map(|it| (name_of(&it.fields.name), it)).collect();
    for fields in &source.users {
        let name = name_of(&fields.name);
        // Its tokens stay valid.
        let unchanged = old.remove(&name).filter(|old| old.fields.password == fields.password);
        let credential_revision = unchanged.map_or(state.revision, |old| old.credential_revision);
        let row = auth::user_row(&User { credential_revision, fields: fields.clone() });
        overlay.put(Column::Auth, auth::user_key(&name), row);
    }
    old.keys().for_each(|name| overlay.delete(Column::Auth, auth::user_key(name)));
    for role in auth::roles(overlay)? {
        overlay.delete(Column::Auth, auth::role_key(&name_of(&role.name)));
    }
    for role in &source.roles {
        overlay.put(Column::Auth, auth::role_key(&name_of(&role.name)), auth::role_row(role));
    }
    if !source.is_enabled {
        AuthUpdate { overlay, is_enabled: false, next: state.revision }.set_token_secret(state, Bytes::new())?;
    }
    state.is_enabled = source.is_enabled;
    let (key, row) = auth::state_row(state);
    overlay.put(Column::Auth, key, row);
    Ok(old.into_keys().collect())
}
