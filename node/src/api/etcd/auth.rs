//! Auth: users, roles, authentication and tokens.
//!
//! Changes are replicated like writes and validated in apply (`state/auth.rs`). Passwords are replicated only as
//! hashes.

use std::net::IpAddr;
use std::time::Duration;

use holdfast_base::metrics::RpcKind::Unary;
use holdfast_proto::etcdserverpb::auth_server::Auth;
use holdfast_proto::etcdserverpb::{self as pb, ResponseHeader};
use holdfast_proto::log::AuthEnable;
use holdfast_proto::log::auth_change::Change;
use holdfast_proto::log::outcome::Result as Outcome;
use holdfast_store::auth::{self, AuthState, Caller, RequiredAccess};
use holdfast_store::state::command;
use holdfast_store::storage::{CountedView, View};
use tonic::{Request, Response, Status};

use crate::api::call::audit_log::{describe_keys, shorten};
use crate::api::call::authenticator::{Authenticator, authorize_in};
use crate::api::call::{ApiContext, CallContext, RequiredRole, RpcMethod};
use crate::api::grpc_status::{self, OrStatus as _};
use crate::api::proxy;
use crate::member::Deadline;

const SERVICE: &str = "etcdserverpb.Auth";

/// Default deadline of calls that hash a password.
const HASH_TIMEOUT: Duration = Duration::from_secs(60);

pub struct AuthService {
    context: ApiContext,
    enable: RpcMethod,
    disable: RpcMethod,
    status: RpcMethod,
    authenticate: RpcMethod,
    user_add: RpcMethod,
    user_get: RpcMethod,
    user_list: RpcMethod,
    user_delete: RpcMethod,
    user_change_password: RpcMethod,
    user_grant_role: RpcMethod,
    user_revoke_role: RpcMethod,
    role_add: RpcMethod,
    role_get: RpcMethod,
    role_list: RpcMethod,
    role_delete: RpcMethod,
    role_grant_permission: RpcMethod,
    role_revoke_permission: RpcMethod,
}

type Header = Option<ResponseHeader>;

impl AuthService {
    pub fn new(context: &ApiContext) -> Self {
        let rpc = |method| context.rpc(Unary, SERVICE, method);
        Self {
            context: context.clone(),
            enable: rpc("AuthEnable"),
            disable: rpc("AuthDisable"),
            status: rpc("AuthStatus").require_role(RequiredRole::Nothing),
            authenticate: rpc("Authenticate").require_role(RequiredRole::Nothing).audited(),
            user_add: rpc("UserAdd"),
            user_get: rpc("UserGet").require_role(RequiredRole::User).audited(),
            user_list: rpc("UserList"),
            user_delete: rpc("UserDelete"),
            user_change_password: rpc("UserChangePassword"),
            user_grant_role: rpc("UserGrantRole"),
            user_revoke_role: rpc("UserRevokeRole"),
            role_add: rpc("RoleAdd"),
            role_get: rpc("RoleGet").require_role(RequiredRole::User).audited(),
            role_list: rpc("RoleList"),
            role_delete: rpc("RoleDelete"),
            role_grant_permission: rpc("RoleGrantPermission"),
            role_revoke_permission: rpc("RoleRevokePermission"),
        }
    }

    async fn propose_change(&self, change: Change, call: &CallContext) -> Result<Header, Status> {
        let changed = self.context.propose(command::auth_change(change), call, |outcome| match outcome {
            Outcome::AuthChange(changed) => Some(changed),
            _ => None,
        });
        let mut header = changed.await?.header;
        self.context.complete_header(&mut header);
        Ok(header)
    }

    /// Creates the token secret of a restored state on the first authentication. A restore drops it, so that no
    /// token of the old cluster is valid.
    async fn create_token_secret(&self, call: &CallContext) -> Result<(), Status> {
        let lacks_secret = {
            let engine = self.context.member().store().engine();
            let state = AuthState::load(engine.view().as_ref()).or_status()?;
            state.is_enabled && state.token_secret.is_empty()
        };
        if lacks_secret {
            let by_member = CallContext { caller: Caller::Internal, ..call.clone() };
            let change = Change::Enable(AuthEnable { token_secret: Authenticator::generate_secret().into() });
            self.propose_change(change, &by_member).await?;
        }
        Ok(())
    }

    async fn hash_password(&self, password: String, call: &CallContext) -> Result<String, Status> {
        self.context.authenticator().hash(password, call.deadline).await
    }

    /// Linearizable read.
    async fn linearizable_read<A>(
        &self,
        call: &CallContext,
        answer: impl FnOnce(&dyn View, Header) -> Result<A, Status>,
    ) -> Result<A, Status> {
        self.context.read_barrier(call).await?;
        let header = Some(self.context.member().header()?);
        let engine = self.context.member().store().engine();
        let view = engine.view();
        answer(view.as_ref(), header)
    }

    async fn answer_user_add(
        &self,
        mut request: pb::AuthUserAddRequest,
        call: CallContext,
    ) -> Result<pb::AuthUserAddResponse, Status> {
        let call = with_hash_deadline(call);
        let password = std::mem::take(&mut request.password);
        let has_password = !request.options.as_ref().is_some_and(|options| options.no_password);
        request.hashed_password = if has_password { self.hash_password(password, &call).await? } else { String::new() };
        Ok(pb::AuthUserAddResponse { header: self.propose_change(Change::UserAdd(request), &call).await? })
    }

    async fn answer_change_password(
        &self,
        mut request: pb::AuthUserChangePasswordRequest,
        call: CallContext,
    ) -> Result<pb::AuthUserChangePasswordResponse, Status> {
        let call = with_hash_deadline(call);
        let password = std::mem::take(&mut request.password);
        // As in etcd, an empty password disables login.
        request.hashed_password =
            if password.is_empty() { String::new() } else { self.hash_password(password, &call).await? };
        let header = self.propose_change(Change::UserChangePassword(request), &call).await?;
        Ok(pb::AuthUserChangePasswordResponse { header })
    }

    /// Users may read their own entry.
    async fn answer_user_get(
        &self,
        request: pb::AuthUserGetRequest,
        call: CallContext,
    ) -> Result<pb::AuthUserGetResponse, Status> {
        let is_own = call.caller.name() == request.name;
        let answer = |view: &dyn View, header| {
            authorize_in(view, &call.caller, &[if is_own { RequiredAccess::User } else { RequiredAccess::Root }])?;
            let user = auth::user(view, &request.name).or_status()?.ok_or_else(grpc_status::user_not_found)?;
            Ok(pb::AuthUserGetResponse { header, roles: user.fields.roles })
        };
        self.linearizable_read(&call, answer).await
    }

    /// Users may read their own roles.
    async fn answer_role_get(
        &self,
        request: pb::AuthRoleGetRequest,
        call: CallContext,
    ) -> Result<pb::AuthRoleGetResponse, Status> {
        let answer = |view: &dyn View, header| {
            let is_own = has_role(view, &call.caller, &request.role)?;
            authorize_in(view, &call.caller, &[if is_own { RequiredAccess::User } else { RequiredAccess::Root }])?;
            let role = auth::role(view, &request.role).or_status()?.ok_or_else(grpc_status::role_not_found)?;
            Ok(pb::AuthRoleGetResponse { header, perm: role.key_permission })
        };
        self.linearizable_read(&call, answer).await
    }

    /// Allowed without login, as in etcd 3.7: shows clients whether they must log in.
    async fn answer_status(&self, call: CallContext) -> Result<pb::AuthStatusResponse, Status> {
        let answer = |view: &dyn View, header| {
            let state = AuthState::load(view).or_status()?;
            Ok(pb::AuthStatusResponse { header, enabled: state.is_enabled, auth_revision: state.revision })
        };
        self.linearizable_read(&call, answer).await
    }

    async fn answer_user_list(&self, call: CallContext) -> Result<pb::AuthUserListResponse, Status> {
        let answer = |view: &dyn View, header| {
            let users = auth::users(view).or_status()?;
            let users = users.into_iter().map(|user| lossy_text(&user.fields.name)).collect();
            Ok(pb::AuthUserListResponse { header, users })
        };
        self.linearizable_list(call, answer).await
    }

    async fn answer_role_list(&self, call: CallContext) -> Result<pb::AuthRoleListResponse, Status> {
        let answer = |view: &dyn View, header| {
            let roles = auth::roles(view).or_status()?.into_iter().map(|role| lossy_text(&role.name)).collect();
            Ok(pb::AuthRoleListResponse { header, roles })
        };
        self.linearizable_list(call, answer).await
    }

    /// Linearizable read of many rows, for root.
    async fn linearizable_list<A: Send + 'static>(
        &self,
        call: CallContext,
        answer: fn(&dyn View, Header) -> Result<A, Status>,
    ) -> Result<A, Status> {
        self.context.read_barrier(&call).await?;
        let context = self.context.clone();
        let read = move |view: &CountedView<'_>| {
            authorize_in(view, &call.caller, &[RequiredAccess::Root])?;
            answer(view, Some(context.member().header()?))
        };
        self.context.reads().read(None, call.class, call.deadline, read).await
    }

    async fn answer_authenticate(
        &self,
        request: pb::AuthenticateRequest,
        client: Option<IpAddr>,
        call: CallContext,
    ) -> Result<pb::AuthenticateResponse, Status> {
        let call = with_hash_deadline(call);
        // An operator may log in without a leader.
        if request.name != auth::ROOT {
            self.context.reject_if_leaderless(call.client_kind).await?;
        }
        self.create_token_secret(&call).await?;
        let token =
            self.context.authenticator().authenticate(&request.name, request.password, client, call.deadline).await?;
        Ok(pb::AuthenticateResponse { header: Some(self.context.member().header()?), token })
    }
}

/// Hashing requests queue, so their default deadline is longer.
fn with_hash_deadline(call: CallContext) -> CallContext {
    let deadline = if call.has_client_deadline { call.long_deadline } else { Deadline::after(HASH_TIMEOUT) };
    CallContext { deadline, ..call }
}

fn has_role(view: &dyn View, caller: &Caller, role: &str) -> Result<bool, Status> {
    let user = auth::user(view, caller.name()).or_status()?;
    Ok(user.is_some_and(|user| user.fields.roles.iter().any(|own| own == role)))
}

fn lossy_text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

fn describe_user(name: &str) -> String {
    format!("user {:?}", shorten(name))
}

fn describe_role(name: &str) -> String {
    format!("role {:?}", shorten(name))
}

impl Auth for AuthService {
    async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Result<Response<pb::AuthEnableResponse>, Status> {
        let enable = |pb::AuthEnableRequest {}, call: CallContext| async move {
            let change = Change::Enable(AuthEnable { token_secret: Authenticator::generate_secret().into() });
            let header = self.propose_change(change, &call).await?;
            Ok(pb::AuthEnableResponse { header })
        };
        self.enable.unary(request, enable).await
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Result<Response<pb::AuthDisableResponse>, Status> {
        let disable = |disable, call: CallContext| async move {
            Ok(pb::AuthDisableResponse { header: self.propose_change(Change::Disable(disable), &call).await? })
        };
        self.disable.unary(request, disable).await
    }

    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Result<Response<pb::AuthStatusResponse>, Status> {
        self.status.unary(request, |pb::AuthStatusRequest {}, call| self.answer_status(call)).await
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        let about = describe_user(&request.get_ref().name);
        let client = proxy::client_address(request.extensions()).map(|address| address.ip());
        self.authenticate
            .unary_about(about, request, |requested, call| self.answer_authenticate(requested, client, call))
            .await
    }

    async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Result<Response<pb::AuthUserAddResponse>, Status> {
        let about = describe_user(&request.get_ref().name);
        self.user_add.unary_about(about, request, |add, call| self.answer_user_add(add, call)).await
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Result<Response<pb::AuthUserGetResponse>, Status> {
        let about = describe_user(&request.get_ref().name);
        self.user_get.unary_about(about, request, |get, call| self.answer_user_get(get, call)).await
    }

    async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Result<Response<pb::AuthUserListResponse>, Status> {
        self.user_list.unary(request, |pb::AuthUserListRequest {}, call| self.answer_user_list(call)).await
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Result<Response<pb::AuthUserDeleteResponse>, Status> {
        let about = describe_user(&request.get_ref().name);
        let delete = |delete, call: CallContext| async move {
            Ok(pb::AuthUserDeleteResponse { header: self.propose_change(Change::UserDelete(delete), &call).await? })
        };
        self.user_delete.unary_about(about, request, delete).await
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<Response<pb::AuthUserChangePasswordResponse>, Status> {
        let about = describe_user(&request.get_ref().name);
        let answer = |change, call| self.answer_change_password(change, call);
        self.user_change_password.unary_about(about, request, answer).await
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Result<Response<pb::AuthUserGrantRoleResponse>, Status> {
        let about = format!("{}, {}", describe_user(&request.get_ref().user), describe_role(&request.get_ref().role));
        let grant = |grant, call: CallContext| async move {
            Ok(pb::AuthUserGrantRoleResponse {
                header: self.propose_change(Change::UserGrantRole(grant), &call).await?,
            })
        };
        self.user_grant_role.unary_about(about, request, grant).await
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Result<Response<pb::AuthUserRevokeRoleResponse>, Status> {
        let about = format!("{}, {}", describe_user(&request.get_ref().name), describe_role(&request.get_ref().role));
        let revoke = |revoke, call: CallContext| async move {
            Ok(pb::AuthUserRevokeRoleResponse {
                header: self.propose_change(Change::UserRevokeRole(revoke), &call).await?,
            })
        };
        self.user_revoke_role.unary_about(about, request, revoke).await
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Result<Response<pb::AuthRoleAddResponse>, Status> {
        let about = describe_role(&request.get_ref().name);
        let add = |add, call: CallContext| async move {
            Ok(pb::AuthRoleAddResponse { header: self.propose_change(Change::RoleAdd(add), &call).await? })
        };
        self.role_add.unary_about(about, request, add).await
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Result<Response<pb::AuthRoleGetResponse>, Status> {
        let about = describe_role(&request.get_ref().role);
        self.role_get.unary_about(about, request, |get, call| self.answer_role_get(get, call)).await
    }

    async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Result<Response<pb::AuthRoleListResponse>, Status> {
        self.role_list.unary(request, |pb::AuthRoleListRequest {}, call| self.answer_role_list(call)).await
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Result<Response<pb::AuthRoleDeleteResponse>, Status> {
        let about = describe_role(&request.get_ref().role);
        let delete = |delete, call: CallContext| async move {
            Ok(pb::AuthRoleDeleteResponse { header: self.propose_change(Change::RoleDelete(delete), &call).await? })
        };
        self.role_delete.unary_about(about, request, delete).await
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<pb::AuthRoleGrantPermissionResponse>, Status> {
        let permission = request.get_ref().perm.clone().unwrap_or_default();
        let (access, keys) =
            (permission.perm_type().as_str_name(), describe_keys(&permission.key, &permission.range_end));
        let about = format!("{}, {access} {keys}", describe_role(&request.get_ref().name));
        let grant = |grant, call: CallContext| async move {
            let header = self.propose_change(Change::RoleGrantPermission(grant), &call).await?;
            Ok(pb::AuthRoleGrantPermissionResponse { header })
        };
        self.role_grant_permission.unary_about(about, request, grant).await
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<pb::AuthRoleRevokePermissionResponse>, Status> {
        let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = request.get_ref();
        let about = format!("{}, {}", describe_role(role), describe_keys(key, range_end));
        let revoke = |revoke, call: CallContext| async move {
            let header = self.propose_change(Change::RoleRevokePermission(revoke), &call).await?;
            Ok(pb::AuthRoleRevokePermissionResponse { header })
        };
        self.role_revoke_permission.unary_about(about, request, revoke).await
    }
}
