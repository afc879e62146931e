//! Users, roles and callers, in rounds with authentication. A round starts with authentication on, root logged in, and
//! some users and roles; then all of that changes at random.
//!
//! Root sends any request. Other users are limited to what etcd 3.5.1 authorizes correctly: transactions that are not
//! nested, and whose puts return no previous value and attach no lease; nothing about members, alarms, history, or the
//! remaining TTL of leases; no range that can contain no key. No alarm is raised.

use bytes::Bytes;
use holdfast_proto::authpb::{self, permission};
use holdfast_proto::etcdserverpb as pb;
use holdfast_proto::etcdserverpb::request_op::Request as Op;

use super::kv::prefix_end;
use super::{DiffStep, Generator, Planned};
use crate::differential::request::{Reply, Request};
use crate::differential::watching::WatchStep;

const ROOT: &str = "root";
/// Has no password, and so cannot log in.
const LOCKED: &str = "locked";
const USERS: [&str; 5] = [ROOT, "ann", "bob", "cee", LOCKED];
const ROLES: [&str; 5] = [ROOT, "r1", "r2", "r3", "r4"];
const PASSWORDS: [&str; 3] = ["one", "two", ""];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallerIdentity {
    Anonymous,
    /// With the last token that this user received, valid or not.
    User(&'static str),
    /// With a token that no server has issued.
    InvalidToken,
}

/// What the generator needs to log users in.
pub(super) struct DiffPlan {
    is_enabled: bool,
    /// On the reference server.
    roots_password: &'static str,
}

impl Generator {
    pub fn with_auth(seed: u64) -> Self {
        let mut generator = Self::new(seed);
        generator.auth = Some(DiffPlan { is_enabled: false, roots_password: PASSWORDS[0] });
        let mut requests = vec![
            user_add(ROOT, PASSWORDS[0]),
            Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() }),
            Request::UserAdd(pb::AuthUserAddRequest {
                name: LOCKED.into(),
                options: Some(authpb::UserAddOptions { no_password: true }),
                ..pb::AuthUserAddRequest::default()
            }),
        ];
        for (user, role) in [("ann", "r1"), ("bob", "r2")] {
            requests.push(user_add(user, PASSWORDS[0]));
            requests.push(Request::RoleAdd(pb::AuthRoleAddRequest { name: role.into() }));
            requests
                .push(Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() }));
            for _ in 0..3 {
                requests.push(generator.grant_permission(role));
            }
        }
        requests.push(Request::AuthEnable(pb::AuthEnableRequest {}));
        requests.extend(["ann", "bob"].map(|user| authenticate(user, PASSWORDS[0])));
        let requests = requests
            .into_iter()
            .map(|request| Planned { who: CallerIdentity::Anonymous, step: DiffStep::Request(request) });
        generator.next.extend(requests);
        generator
    }

    pub(super) fn step_with_auth(&mut self, is_enabled: bool) -> Planned {
        if self.rng.percent(25) {
            let who = self.who(is_enabled);
            return Planned { who, step: DiffStep::Request(self.auth_request(is_enabled)) };
        }
        let who = self.who(is_enabled);
        self.keys_lie_in_ranges = is_enabled && who != CallerIdentity::User(ROOT);
        let step = if self.keys_lie_in_ranges { self.users_step(&who) } else { self.any_step() };
        self.keys_lie_in_ranges = false;
        // Holdfast cancels a long-lived watch when its permission is revoked, etcd does not.
        let step = match step {
            DiffStep::Watch(watch) if !matches!(watch, WatchStep::OneShot { .. }) => DiffStep::Watch(self.peek()),
            step => step,
        };
        Planned { who, step }
    }

    fn who(&mut self, is_enabled: bool) -> CallerIdentity {
        if !is_enabled {
            // etcd 3.5.1 rejects an invalid token even with authentication off.
            return CallerIdentity::Anonymous;
        }
        match self.rng.weighted(&[45, 25, 15, 7, 4, 4]) {
            0 => CallerIdentity::User(ROOT),
            1 => CallerIdentity::User("ann"),
            2 => CallerIdentity::User("bob"),
            3 => CallerIdentity::User("cee"),
            4 => CallerIdentity::Anonymous,
            _ => CallerIdentity::InvalidToken,
        }
    }

    /// Requests whose authorization is the same on both servers.
    fn users_step(&mut self, who: &CallerIdentity) -> DiffStep {
        match self.rng.weighted(&[30, 30, 10, 25, 5, 5]) {
            0 => DiffStep::Request(Request::Put(self.put())),
            1 => DiffStep::Request(Request::Range(self.lone_range())),
            2 => DiffStep::Request(Request::DeleteRange(self.delete_range())),
            3 => DiffStep::Request(Request::Txn(self.flat_txn())),
            // etcd 3.5.1 lets unauthenticated callers revoke a lease without keys; these two users have tokens.
            4 if matches!(who, CallerIdentity::User("ann" | "bob")) => {
                DiffStep::Request(Request::LeaseRevoke(pb::LeaseRevokeRequest { id: self.known_lease() }))
            }
            _ => DiffStep::Watch(self.peek()),
        }
    }

    fn flat_txn(&mut self) -> pb::TxnRequest {
        let mut txn = self.txn_without_nesting();
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            if let Some(Op::RequestPut(put)) = &mut op.request {
                (put.prev_kv, put.lease) = (false, 0);
            }
        }
        txn
    }

    /// Dropped after its first response.
    fn peek(&mut self) -> WatchStep {
        let (key, range_end) = self.keys();
        // For a range without end, etcd before 3.5.28 checks only its first key.
        let range_end = if range_end.as_ref() == b"\0" { Bytes::new() } else { range_end };
        WatchStep::OneShot { request: pb::WatchCreateRequest { key, range_end, ..pb::WatchCreateRequest::default() } }
    }

    fn auth_request(&mut self, is_enabled: bool) -> Request {
        if !is_enabled && self.rng.percent(50) {
            return self.next_enabling_request();
        }
        let (user, role) = (self.user(), self.role());
        match self.rng.weighted(&[2, 1, 6, 30, 5, 6, 4, 3, 5, 8, 7, 5, 6, 3, 3, 14, 8]) {
            0 => Request::AuthEnable(pb::AuthEnableRequest {}),
            1 => Request::AuthDisable(pb::AuthDisableRequest {}),
            2 => Request::AuthStatus(pb::AuthStatusRequest {}),
            3 => self.log_in(user),
            4 => user_add(user, self.password()),
            // etcd lets an unauthenticated caller get the user with the empty name, as its own.
            5 => Request::UserGet(pb::AuthUserGetRequest { name: if user.is_empty() { "ann" } else { user }.into() }),
            6 => Request::UserList(pb::AuthUserListRequest {}),
            7 => Request::UserDelete(pb::AuthUserDeleteRequest { name: self.mostly_not_root(user).into() }),
            8 => self.change_password(user),
            9 => Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() }),
            10 => Request::UserRevokeRole(pb::AuthUserRevokeRoleRequest {
                name: self.mostly_not_root(user).into(),
                role: role.into(),
            }),
            11 => Request::RoleAdd(pb::AuthRoleAddRequest { name: role.into() }),
            12 => Request::RoleGet(pb::AuthRoleGetRequest { role: role.into() }),
            13 => Request::RoleList(pb::AuthRoleListRequest {}),
            14 => Request::RoleDelete(pb::AuthRoleDeleteRequest { role: role.into() }),
            15 => self.grant_permission(role),
            _ => self.revoke_permission(role),
        }
    }

    /// Restores root and authentication, without which the round would test little.
    fn next_enabling_request(&mut self) -> Request {
        match self.rng.weighted(&[20, 20, 60]) {
            0 => user_add(ROOT, PASSWORDS[0]),
            1 => Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() }),
            _ => Request::AuthEnable(pb::AuthEnableRequest {}),
        }
    }

    fn user(&mut self) -> &'static str {
        if self.rng.percent(3) { self.rng.pick(&["", "nobody", "ann "]) } else { self.rng.pick(&USERS) }
    }

    fn role(&mut self) -> &'static str {
        if self.rng.percent(3) { self.rng.pick(&["", "none"]) } else { self.rng.pick(&ROLES) }
    }

    fn mostly_not_root(&mut self, user: &'static str) -> &'static str {
        if user == ROOT && self.rng.percent(80) { "cee" } else { user }
    }

    fn password(&mut self) -> &'static str {
        PASSWORDS[self.rng.weighted(&[70, 20, 10])]
    }

    fn log_in(&mut self, user: &'static str) -> Request {
        // For a user without a password, etcd's error differs from that for an unknown user, Holdfast's intentionally
        // does not.
        let user = if user == LOCKED { "ann" } else { user };
        let roots = self.auth.as_ref().map_or("", |plan| plan.roots_password);
        let password = if user == ROOT && self.rng.percent(80) { roots } else { self.password() };
        authenticate(user, password)
    }

    fn change_password(&mut self, user: &'static str) -> Request {
        // With an empty password root could not log in.
        let password = if user == ROOT { self.rng.pick(&PASSWORDS[..2]) } else { self.password() }.to_owned();
        let name = user.to_owned();
        Request::UserChangePassword(pb::AuthUserChangePasswordRequest {
            name,
            password,
            ..pb::AuthUserChangePasswordRequest::default()
        })
    }

    /// Contains keys: etcd before 3.5.2 accepts empty ranges, later versions reject them. Each start key has a single
    /// end: with several, etcd may not find a permission that is granted again, and stores it twice.
    fn permitted_range(&mut self) -> (Bytes, Bytes) {
        let key = std::iter::repeat_with(|| self.keys().0).find(|key| !key.is_empty()).unwrap_or_default();
        let range_end = match key.iter().map(|byte| u32::from(*byte)).sum::<u32>() % 4 {
            0 => Bytes::new(),
            1 => Bytes::from_static(b"\0"),
            _ => prefix_end(&key),
        };
        (key, range_end)
    }

    fn grant_permission(&mut self, role: &str) -> Request {
        let (key, range_end) = self.permitted_range();
        let perm_type = self.rng.pick(&[permission::Type::Read, permission::Type::Write, permission::Type::Readwrite]);
        let perm = authpb::Permission { perm_type: perm_type as i32, key, range_end };
        let perm = (!self.rng.one_in(50)).then_some(perm);
        Request::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: role.into(), perm })
    }

    fn revoke_permission(&mut self, role: &str) -> Request {
        let (key, range_end) = self.permitted_range();
        Request::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest { role: role.into(), key, range_end })
    }

    pub(super) fn record_auth_response(&mut self, request: &Request, reply: &Reply) {
        let Some(plan) = &mut self.auth else { return };
        let log_in = |user| Planned { who: CallerIdentity::Anonymous, step: DiffStep::Request(user) };
        match (request, reply) {
            (Request::AuthEnable(_), Reply::AuthEnable(_)) => {
                plan.is_enabled = true;
                self.next.push_back(log_in(authenticate(ROOT, plan.roots_password)));
                // Holdfast cancels the earlier one if it has no user, or if root was deleted meanwhile.
                let step = DiffStep::Watch(WatchStep::OpenFullWatch);
                self.next.push_back(Planned { who: CallerIdentity::User(ROOT), step });
            }
            (Request::AuthDisable(_), Reply::AuthDisable(_)) => plan.is_enabled = false,
            (Request::UserAdd(request), _) if request.name == ROOT => plan.roots_password = known(&request.password),
            (Request::UserChangePassword(request), _) if request.name == ROOT => {
                plan.roots_password = known(&request.password);
                if plan.is_enabled {
                    self.next.push_back(log_in(authenticate(ROOT, plan.roots_password)));
                }
            }
            _ => {}
        }
    }

    /// Root, if authentication is on.
    pub(super) fn authorized_user(&self) -> CallerIdentity {
        if self.auth_is_on() == Some(true) { CallerIdentity::User(ROOT) } else { CallerIdentity::Anonymous }
    }

    /// `None` in a round without users.
    pub(super) fn auth_is_on(&self) -> Option<bool> {
        self.auth.as_ref().map(|plan| plan.is_enabled)
    }
}

fn known(password: &str) -> &'static str {
    PASSWORDS.into_iter().find(|one| *one == password).unwrap_or_default()
}

fn user_add(name: &str, password: &str) -> Request {
    let (name, password) = (name.to_owned(), password.to_owned());
    Request::UserAdd(pb::AuthUserAddRequest { name, password, ..pb::AuthUserAddRequest::default() })
}

fn authenticate(name: &str, password: &str) -> Request {
    let (name, password) = (name.to_owned(), password.to_owned());
    Request::Authenticate(pb::AuthenticateRequest { name, password })
}
