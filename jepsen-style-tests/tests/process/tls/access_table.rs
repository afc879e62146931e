//! Every method against every kind of caller. With `HOLDFAST_JEPSEN_SERVER=etcd` and `HOLDFAST_ETCD_BIN`, the same
//! tests run on etcd 3.7, and fail unless it differs exactly as [`in_etcd`] lists.

use holdfast_admin::prelude::*;
use holdfast_admin::{Access, PermittedKeys};
use holdfast_client::Client;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, Server};
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::{authpb, etcdserverpb as pb, v1, v3electionpb as election, v3lockpb as lock};
use prost::Message;
use tonic::Code;

use super::fixture::{TlsFixture, add_flag, hosts, start};
use super::raw_grpc::RawClient;

/// It has the keys of [`put_keys`].
const LEASE: i64 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Caller {
    Anonymous,
    ForgedToken,
    /// With a token from before the deletion.
    DeletedUser,
    /// With a valid certificate, whose name is no user's.
    Stranger,
    WithoutRole,
    /// May read and write other keys.
    Neighbor,
    Reader,
    Writer,
    /// May read and write.
    Editor,
    /// With a built-in role, which etcd lacks.
    Monitor,
    Backup,
    Operator,
    Root,
}

impl Caller {
    /// Also its password, and the name of its role.
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needs {
    Nothing,
    /// Any valid token or certificate. Only in etcd.
    Credentials,
    User,
    Read,
    Write,
    ReadWrite,
    /// Root, or the user that the request is about.
    Reader,
    Monitor,
    Backup,
    Operator,
    Root,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The call has passed the checks. It may fail afterwards, so that root's calls break nothing.
    Allowed,
    NoUser,
    InvalidToken,
    Denied,
    UnknownUser,
    /// A stream ends without an answer and without an error.
    Ended,
}

fn expected(needs: Needs, caller: Caller) -> Outcome {
    match (needs, caller) {
        (Needs::Nothing, _) => Outcome::Allowed,
        (_, Caller::Anonymous) => Outcome::NoUser,
        (_, Caller::ForgedToken | Caller::DeletedUser) => Outcome::InvalidToken,
        (Needs::Credentials, _) => Outcome::Allowed,
        (_, Caller::Stranger) => Outcome::Denied,
        (Needs::User, _)
        | (Needs::Read | Needs::Reader, Caller::Reader)
        | (Needs::Write, Caller::Writer)
        | (Needs::Read | Needs::Write | Needs::ReadWrite, Caller::Editor)
        | (Needs::Monitor, Caller::Monitor | Caller::Backup | Caller::Operator)
        | (Needs::Backup, Caller::Backup)
        | (Needs::Operator, Caller::Operator)
        | (_, Caller::Root) => Outcome::Allowed,
        _ => Outcome::Denied,
    }
}

fn in_holdfast(row: &Row, caller: Caller) -> Outcome {
    match expected(row.needs, caller) {
        // It ignores an invalid token, because it needs none without a leader.
        Outcome::InvalidToken if row.method() == "Topology" => Outcome::NoUser,
        outcome => outcome,
    }
}

/// All differences of etcd 3.7. docs/reference/compatibility.md lists them too.
fn in_etcd(row: &Row, caller: Caller) -> Outcome {
    let ours = in_holdfast(row, caller);
    match (row.method(), caller) {
        ("Status", _) => expected(Needs::Credentials, caller),
        ("AuthStatus", Caller::ForgedToken | Caller::DeletedUser) => Outcome::InvalidToken,
        ("Observe", _) if ours != Outcome::Allowed => Outcome::Ended,
        ("Txn empty", Caller::Anonymous) => Outcome::Allowed,
        (_, Caller::Stranger) if row.needs == Needs::User => Outcome::Allowed,
        ("Range all" | "Put other key, same lease", Caller::Stranger) => ours,
        (_, Caller::Stranger) if matches!(row.needs, Needs::Root | Needs::Reader | Needs::Backup | Needs::Operator) => {
            Outcome::UnknownUser
        }
        _ => ours,
    }
}

struct Row {
    /// Service and method, and after a space what is special about the request.
    name: String,
    needs: Needs,
    request: Vec<u8>,
}

impl Row {
    fn path(&self) -> &str {
        self.name.split(' ').next().expect("one part at least")
    }

    fn method(&self) -> &str {
        self.name.split_once('/').expect("a service and a method").1
    }
}

/// The rows of one service. A request is a message, or the fields of one that differ from the defaults.
macro_rules! rows {
    ($service:literal: $($method:literal $needs:ident $($type:ident)::+ { $($field:ident: $value:expr),* };)*) => {
        vec![$({
            #[allow(unused_mut)]
            let mut request = $($type)::+::default();
            $(request.$field = $value;)*
            Row { name: format!("{}/{}", $service, $method), needs: Needs::$needs, request: request.encode_to_vec() }
        }),*]
    };
}

fn put() -> pb::PutRequest {
    pb::PutRequest { key: "k/a".into(), ..Default::default() }
}

fn ops(op: Op) -> Vec<pb::RequestOp> {
    vec![pb::RequestOp { request: Some(op) }]
}

fn key_rows() -> Vec<Row> {
    let range = || ops(Op::RequestRange(pb::RangeRequest { key: "k/a".into(), ..Default::default() }));
    let nested = |success| ops(Op::RequestTxn(pb::TxnRequest { success, ..Default::default() }));
    let compare = vec![pb::Compare { key: "k/a".into(), ..Default::default() }];
    let watch = RequestUnion::CreateRequest(pb::WatchCreateRequest { key: "k/a".into(), ..Default::default() });
    let kv = rows! { "etcdserverpb.KV":
        "Range" Read pb::RangeRequest { key: "k/a".into() };
        "Range serializable" Read pb::RangeRequest { key: "k/a".into(), serializable: true };
        "Range count" Read pb::RangeRequest { key: "k/".into(), range_end: "k0".into(), count_only: true };
        "Range all" Root pb::RangeRequest { key: "\0".into(), range_end: "\0".into() };
        "RangeStream" Read pb::RangeRequest { key: "k/a".into() };
        "Put" Write pb::PutRequest { key: "k/a".into() };
        "Put previous" ReadWrite pb::PutRequest { key: "k/a".into(), prev_kv: true };
        "Put other key, same lease" Root pb::PutRequest { key: "other/a".into(), lease: LEASE, ignore_value: true };
        "DeleteRange" Write pb::DeleteRangeRequest { key: "k/a".into() };
        "DeleteRange previous" ReadWrite pb::DeleteRangeRequest { key: "k/a".into(), prev_kv: true };
        "Txn empty" User pb::TxnRequest {};
        "Txn compare" Read pb::TxnRequest { compare: compare };
        "Txn range" Read pb::TxnRequest { success: range() };
        "Txn put in the other branch" Write pb::TxnRequest { failure: ops(Op::RequestPut(put())) };
        "Txn nested range" Read pb::TxnRequest { success: nested(range()) };
        "Txn nested put" Write pb::TxnRequest { success: nested(ops(Op::RequestPut(put()))) };
        "Compact" Operator pb::CompactionRequest { revision: i64::MAX };
    };
    let watch = rows! { "etcdserverpb.Watch": "Watch" Read pb::WatchRequest { request_union: Some(watch) }; };
    let lease = rows! { "etcdserverpb.Lease":
        "LeaseGrant" User pb::LeaseGrantRequest { ttl: 600 };
        "LeaseRevoke" Write pb::LeaseRevokeRequest { id: LEASE };
        "LeaseKeepAlive" Write pb::LeaseKeepAliveRequest { id: LEASE };
        "LeaseKeepAlive without keys" User pb::LeaseKeepAliveRequest { id: LEASE + 1 };
        "LeaseTimeToLive" User pb::LeaseTimeToLiveRequest { id: LEASE };
        "LeaseTimeToLive keys" Read pb::LeaseTimeToLiveRequest { id: LEASE, keys: true };
        "LeaseLeases" Read pb::LeaseLeasesRequest {};
    };
    let inspect = rows! { "holdfast.v1.Inspect":
        "List" Read v1::ListRequest { prefix: "k/".into() };
        "Usage" Read v1::UsageRequest { prefix: "k/".into() };
        "History" Read v1::HistoryRequest { key: "k/a".into() };
        "Diff" Read v1::DiffRequest { prefix: "k/".into(), from_revision: 1 };
        "Locks" Read v1::LocksRequest { prefix: "k/".into() };
        "Leases" User v1::ListLeasesRequest {};
        "Load" User v1::LoadRequest {};
    };
    [kv, watch, lease, inspect].into_iter().flatten().collect()
}

fn recipe_rows() -> Vec<Row> {
    let leader = || Some(election::LeaderKey { name: "k/e".into(), key: "k/e/1".into(), rev: 1, lease: LEASE });
    let guard = || Some(v1::Guard { held: Some(v1::guard::Held::Name("k/lock".into())), token: 1 });
    let delete = pb::DeleteRangeRequest { key: "k/a".into(), ..Default::default() };
    let txn = pb::TxnRequest { success: ops(Op::RequestPut(put())), ..Default::default() };
    let lock = rows! { "v3lockpb.Lock":
        "Lock" ReadWrite lock::LockRequest { name: "k/lock".into(), lease: LEASE };
        "Unlock" Write lock::UnlockRequest { key: "k/lock/1".into() };
    };
    let election = rows! { "v3electionpb.Election":
        "Campaign" ReadWrite election::CampaignRequest { name: "k/e".into(), lease: LEASE };
        "Proclaim" ReadWrite election::ProclaimRequest { leader: leader() };
        "Leader" Read election::LeaderRequest { name: "k/e".into() };
        "Observe" Read election::LeaderRequest { name: "k/e".into() };
        "Resign" ReadWrite election::ResignRequest { leader: leader() };
    };
    let guarded = rows! { "holdfast.v1.GuardedKv":
        "Put" ReadWrite v1::GuardedPutRequest { guard: guard(), put: Some(put()) };
        "DeleteRange" ReadWrite v1::GuardedDeleteRangeRequest { guard: guard(), delete_range: Some(delete) };
        "Txn" ReadWrite v1::GuardedTxnRequest { guard: guard(), txn: Some(txn.clone()) };
        "ExtendedTxn" ReadWrite v1::GuardedTxnRequest { guard: guard(), txn: Some(txn) };
    };
    [lock, election, guarded].into_iter().flatten().collect()
}

fn operator_rows(peer_url: &str) -> Vec<Row> {
    let cluster = rows! { "etcdserverpb.Cluster":
        "MemberList" User pb::MemberListRequest {};
        "MemberAdd" Operator pb::MemberAddRequest { peer_ur_ls: vec![peer_url.to_owned()], is_learner: true };
        "MemberRemove" Operator pb::MemberRemoveRequest { id: 1 };
        "MemberUpdate" Operator pb::MemberUpdateRequest { id: 1, peer_ur_ls: vec![peer_url.to_owned()] };
        "MemberPromote" Operator pb::MemberPromoteRequest { id: 1 };
    };
    let maintenance = rows! { "etcdserverpb.Maintenance":
        "Status" Nothing pb::StatusRequest {};
        "Alarm list" User pb::AlarmRequest {};
        "Alarm disarm" Operator pb::AlarmRequest { action: pb::alarm_request::AlarmAction::Deactivate.into() };
        "Defragment" Operator pb::DefragmentRequest {};
        "Hash" Root pb::HashRequest {};
        "HashKV" Root pb::HashKvRequest {};
        "Snapshot" Backup pb::SnapshotRequest {};
        "MoveLeader" Operator pb::MoveLeaderRequest { target_id: 1 };
        "Downgrade" Root pb::DowngradeRequest {};
    };
    let with_empty_request = [
        ("grpc.health.v1.Health", "Check Watch", Needs::Nothing),
        ("holdfast.v1.Topology", "Describe", Needs::Nothing),
        ("holdfast.v1.Topology", "Topology", Needs::User),
        ("holdfast.v1.Operations", "Traffic", Needs::User),
        ("holdfast.v1.Operations", "Events Security", Needs::Monitor),
        ("holdfast.v1.Operations", "RecordEvent InjectFault Settings", Needs::Operator),
        ("holdfast.v1.Backup", "FindRevision", Needs::User),
        ("holdfast.v1.Backup", "Status List", Needs::Monitor),
        ("holdfast.v1.Backup", "Verify CreateBase Prune Doctor Drill", Needs::Backup),
        ("holdfast.v1.Backup", "ReadKeys ReadHistory Keyring", Needs::Root),
        ("holdfast.v1.Replication", "Status", Needs::User),
        ("holdfast.v1.Replication", "Demote Decline Promote LostWrites Forget", Needs::Root),
        ("holdfast.v1.Recovery", "Plan Execute ListSetAside LostWrites Discard", Needs::Root),
        ("holdfast.v1.Migration", "Start Verify Cutover Abort Finish", Needs::Root),
        ("holdfast.v1.Migration", "Status", Needs::Monitor),
        ("holdfast.v1.Policy", "SetLimit SetSwitch", Needs::Operator),
        ("holdfast.v1.Policy", "Get", Needs::Monitor),
        ("holdfast.v1.Scrub", "Run", Needs::Operator),
        ("holdfast.v1.Scrub", "Last", Needs::Monitor),
        ("holdfast.v1.Members", "Decommission", Needs::Operator),
        ("holdfast.v1.Upgrade", "Finish", Needs::Operator),
        ("holdfast.v1.Tokens", "Rotate", Needs::Root),
    ];
    let others = with_empty_request.into_iter().flat_map(|(service, methods, needs)| {
        methods.split(' ').map(move |method| Row { name: format!("{service}/{method}"), needs, request: Vec::new() })
    });
    cluster.into_iter().chain(maintenance).chain(others).collect()
}

/// They come last, because the last call disables authentication.
fn auth_rows() -> Vec<Row> {
    let perm = Some(authpb::Permission { key: "k".into(), ..Default::default() });
    rows! { "etcdserverpb.Auth":
        "Authenticate" Nothing pb::AuthenticateRequest { name: "reader".into(), password: "reader".into() };
        "AuthStatus" Nothing pb::AuthStatusRequest {};
        "UserGet" Reader pb::AuthUserGetRequest { name: "reader".into() };
        "RoleGet" Reader pb::AuthRoleGetRequest { role: "reader".into() };
        "UserList" Root pb::AuthUserListRequest {};
        "RoleList" Root pb::AuthRoleListRequest {};
        "UserAdd" Root pb::AuthUserAddRequest { name: "reader".into(), password: "new".into() };
        "UserDelete" Root pb::AuthUserDeleteRequest { name: "none".into() };
        "UserChangePassword" Root pb::AuthUserChangePasswordRequest { name: "none".into(), password: "new".into() };
        "UserGrantRole" Root pb::AuthUserGrantRoleRequest { user: "none".into(), role: "root".into() };
        "UserRevokeRole" Root pb::AuthUserRevokeRoleRequest { name: "none".into(), role: "root".into() };
        "RoleAdd" Root pb::AuthRoleAddRequest { name: "reader".into() };
        "RoleDelete" Root pb::AuthRoleDeleteRequest { role: "none".into() };
        "RoleGrantPermission" Root pb::AuthRoleGrantPermissionRequest { name: "none".into(), perm: perm };
        "RoleRevokePermission" Root pb::AuthRoleRevokePermissionRequest { role: "none".into(), key: "k".into() };
        "AuthEnable" Root pb::AuthEnableRequest {};
        "AuthDisable" Root pb::AuthDisableRequest {};
    }
}

fn all_rows(peer_url: &str) -> Vec<Row> {
    [key_rows(), recipe_rows(), operator_rows(peer_url), auth_rows()].into_iter().flatten().collect()
}

async fn enable_auth(client: &Client) {
    for user in [Caller::Root, Caller::DeletedUser, Caller::WithoutRole] {
        client.user_add(&user.name(), Some(&user.name())).await.expect("a user");
    }
    client.user_grant_role("root", "root").await.expect("the role root");
    for (user, access, prefix) in [
        (Caller::Neighbor, Access::Readwrite, "other/"),
        (Caller::Reader, Access::Read, "k/"),
        (Caller::Writer, Access::Write, "k/"),
        (Caller::Editor, Access::Readwrite, "k/"),
    ] {
        let name = user.name();
        client.user_add(&name, Some(&name)).await.expect("a user");
        client.role_add(&name).await.expect("a role");
        client.role_grant_permission(&name, access, PermittedKeys::prefix(prefix)).await.expect("a permission");
        client.user_grant_role(&name, &name).await.expect("a role of a user");
    }
    client.auth_enable().await.expect("authentication");
}

async fn put_keys(root: &RawClient) {
    let grant = pb::LeaseGrantRequest { id: LEASE, ttl: 600 };
    let _may_exist = root.call("etcdserverpb.Lease/LeaseGrant", &grant.encode_to_vec()).await;
    let put = pb::PutRequest { key: "k/leased".into(), lease: LEASE, ..Default::default() };
    root.call("etcdserverpb.KV/Put", &put.encode_to_vec()).await.expect("root may");
}

async fn log_in(client: &mut RawClient, caller: Caller) {
    client.metadata.clear();
    let request = pb::AuthenticateRequest { name: caller.name(), password: caller.name() };
    let response = client.call("etcdserverpb.Auth/Authenticate", &request.encode_to_vec()).await.expect("a login");
    let token = pb::AuthenticateResponse::decode(response).expect("a response").token;
    client.metadata.insert("token", token.parse().expect("ASCII"));
}

async fn outcome(caller: Caller, client: &RawClient, row: &Row) -> Outcome {
    let text = match client.call(row.path(), &row.request).await {
        Ok(response) if row.name == "etcdserverpb.Watch/Watch" => {
            pb::WatchResponse::decode(response).expect("a response").cancel_reason
        }
        Ok(_) => return Outcome::Allowed,
        Err(status) if status.code() == Code::Ok => return Outcome::Ended,
        Err(status) => {
            assert!(!matches!(status.code(), Code::Unimplemented | Code::Unavailable), "{}: {status}", row.name);
            status.message().to_owned()
        }
    };
    if caller == Caller::Stranger && text.contains("user name not found") {
        return Outcome::UnknownUser;
    }
    let rejections = [
        ("user name is empty", Outcome::NoUser),
        ("invalid auth token", Outcome::InvalidToken),
        ("permission denied", Outcome::Denied),
    ];
    rejections.into_iter().find(|(words, _)| text.contains(words)).map_or(Outcome::Allowed, |(_, outcome)| outcome)
}

/// The last caller is root.
async fn check_table(cluster: &ProcessCluster, mut callers: Vec<(Caller, RawClient)>) {
    let is_etcd = cluster.server() == Server::Etcd;
    put_keys(&callers.last().expect("root").1).await;
    let mut wrong = Vec::new();
    for row in all_rows(&cluster.peer_url(0)).iter().filter(|row| !(is_etcd && row.name.starts_with("holdfast."))) {
        for (caller, client) in &callers {
            let wanted = if is_etcd { in_etcd(row, *caller) } else { in_holdfast(row, *caller) };
            let found = outcome(*caller, client, row).await;
            if found != wanted {
                wrong.push(format!("{}, {caller:?}: {found:?} instead of {wanted:?}", row.name));
            }
            if row.method() == "LeaseRevoke" {
                put_keys(&callers.last().expect("root").1).await;
            }
        }
        for (caller, client) in callers.iter_mut().filter(|_| row.method() == "Rotate") {
            if client.metadata.contains_key("token") && expected(Needs::User, *caller) == Outcome::Allowed {
                log_in(client, *caller).await;
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn access_table_has_every_method() {
    let rows = all_rows("");
    for service in prost_reflect::DescriptorPool::decode(holdfast_proto::CLIENT_DESCRIPTORS).unwrap().services() {
        for method in service.methods() {
            let path = format!("{}/{}", service.full_name(), method.name());
            assert!(rows.iter().any(|row| row.path() == path), "no row for {path}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn access_table_holds_for_tokens() {
    use Caller::*;
    let cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(1).flag("--bcrypt-cost", 4)).await;
    let builtin = if cluster.server() == Server::Etcd { Vec::new() } else { vec![Monitor, Backup, Operator] };
    for name in builtin.iter().map(|caller| caller.name()) {
        cluster.client().user_add(&name, Some(&name)).await.expect("a user");
        cluster.client().user_grant_role(&name, &format!("holdfast:{name}")).await.expect("a built-in role");
    }
    enable_auth(&cluster.client()).await;
    let mut callers = Vec::new();
    let others = [Anonymous, ForgedToken, DeletedUser, WithoutRole, Neighbor, Reader, Writer, Editor];
    for caller in others.into_iter().chain(builtin).chain([Root]) {
        let mut client = RawClient::plain(&cluster.endpoint(0)).await;
        match caller {
            Anonymous => {}
            ForgedToken => drop(client.metadata.insert("token", "forged.1".parse().expect("ASCII"))),
            _ => log_in(&mut client, caller).await,
        }
        callers.push((caller, client));
    }
    let delete = pb::AuthUserDeleteRequest { name: DeletedUser.name() }.encode_to_vec();
    callers.last().expect("root").1.call("etcdserverpb.Auth/UserDelete", &delete).await.expect("root may");
    check_table(&cluster, callers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn access_table_holds_for_certificates() {
    use Caller::*;
    let fixture = TlsFixture::new();
    let (roots, tls) = (fixture.authority.file(), fixture.tls_as(&fixture.authority.issue("root", &[])));
    let spec = ProcessClusterSpec::from_env(1).https_for_clients(tls).flag("--bcrypt-cost", 4);
    let mut cluster = ProcessCluster::prepare(&spec.flag("--client-cert-auth", true));
    let own = fixture.authority.issue("n1", &hosts(&cluster, 0));
    add_flag(&mut cluster, 0, "cert-file", &own.certificate);
    add_flag(&mut cluster, 0, "key-file", &own.key);
    add_flag(&mut cluster, 0, "trusted-ca-file", &roots);
    start(&mut cluster).await;
    enable_auth(&cluster.client()).await;
    let mut callers = Vec::new();
    for caller in [Stranger, WithoutRole, Neighbor, Reader, Writer, Editor, Root] {
        let shown = fixture.authority.issue(&caller.name(), &[]);
        callers.push((caller, RawClient::with_certificate(&cluster.endpoint(0), &roots, &shown).await));
    }
    check_table(&cluster, callers).await;
}
