//! The gRPC API, with one module for each service.
//!
//! ```text
//!   etcd/       the services that etcd has               client port
//!   holdfast/   the services of holdfast.v1              client port
//!   peer/       forwarded requests, probes and scrubs    peer port, beside the services of raft/ and repair/
//!
//!   call/       around each call of a client: deadline, caller, read barrier, metrics, audit log
//!   route/      decides where a call is executed: here, at another member, at the source of a migration, or nowhere
//!   write/      proposes a command, after the checks of its permissions, limits and cost
//!   wire/       requests and responses as bytes
//!   proxy/      passes calls to a healthy member
//! ```
//!
//! A call goes one way. This is the way of a put:
//!
//! ```text
//!   receive        proxy/calls.rs   Proxy::answer       passes the call on, if route/member.rs chooses an upstream
//!   authenticate   call/mod.rs      RpcMethod::serve    the member's state, the deadline, the caller
//!   validate       etcd/kv.rs       answer_put          makes the command
//!   authorize      write/mod.rs     check_caller        permissions, and the limits of tenants
//!   route          route/mod.rs     write               here, at the source of a migration, or rejected
//!   admit          write/cost.rs    WriteCost::check    what the write will cost in apply
//!   execute        write/mod.rs     execute             queue, log and apply; or write/forward.rs, at the source
//! ```
//!
//! - Handlers validate the request (`state::validate`) and build a command or read a view. Decisions that depend on the
//!   state are made in apply.
//! - Only `grpc_status.rs` maps errors to gRPC statuses. Codes and texts are those of etcd, because clients match on
//!   them.
//! - No view of the engine is held across an await. Reads of many rows run in a pool (`Reads::read`), and their
//!   responses are encoded there.
//! - A member that is damaged or behind passes calls to a healthy one (`proxy/`). One that cannot serve rejects them
//!   so that the client repeats them elsewhere (`call/client_kind.rs`).
//! - Responses of streams are built when the client reads them, so slow clients use bounded memory.

mod call;
mod etcd;
mod grpc_status;
mod holdfast;
mod peer;
mod proxy;
mod route;
mod wire;
mod write;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use holdfast_proto::archive::archiver_server::ArchiverServer;
use holdfast_proto::etcdserverpb::auth_server::AuthServer;
use holdfast_proto::etcdserverpb::cluster_server::ClusterServer;
use holdfast_proto::etcdserverpb::kv_server::KvServer;
use holdfast_proto::etcdserverpb::lease_server::LeaseServer;
use holdfast_proto::etcdserverpb::maintenance_server::MaintenanceServer;
use holdfast_proto::etcdserverpb::watch_server::WatchServer;
use holdfast_proto::health::health_server::HealthServer;
use holdfast_proto::peer::monitor_server::MonitorServer;
use holdfast_proto::peer::peer_scrub_server::PeerScrubServer;
use holdfast_proto::peer::peer_server::PeerServer;
use holdfast_proto::peer::proxy_server::ProxyServer;
use holdfast_proto::peer::raft_server::RaftServer;
use holdfast_proto::peer::repair_server::RepairServer;
use holdfast_proto::v1::SettingsResponse;
use holdfast_proto::v1::backup_server::BackupServer;
use holdfast_proto::v1::guarded_kv_server::GuardedKvServer;
use holdfast_proto::v1::inspect_server::InspectServer;
use holdfast_proto::v1::members_server::MembersServer;
use holdfast_proto::v1::migration_server::MigrationServer;
use holdfast_proto::v1::operations_server::OperationsServer;
use holdfast_proto::v1::policy_server::PolicyServer;
use holdfast_proto::v1::recovery_server::RecoveryServer;
use holdfast_proto::v1::replication_server::ReplicationServer;
use holdfast_proto::v1::scrub_server::ScrubServer;
use holdfast_proto::v1::tokens_server::TokensServer;
use holdfast_proto::v1::topology_server::TopologyServer;
use holdfast_proto::v1::upgrade_server::UpgradeServer;
use holdfast_proto::v3electionpb::election_server::ElectionServer;
use holdfast_proto::v3lockpb::lock_server::LockServer;
use tonic::Status;
use tonic::service::Routes;

use crate::control::{Compaction, LeadershipController, Membership, Space};
use crate::health::Health;
use crate::member::Member;
use crate::net;
use crate::repair::{RepairService, Scrubber};
use crate::replication::Replicator;
use crate::requests::{Admission, Leases, Reads, Writes};

pub use call::audit_files::{AuditChain, AuditRetention, verify_audit_log};
pub use call::audit_log::{AuditSettings, audit_init};
pub use call::authenticator::FromGateway;
pub use call::client_kind::ClientKind;
pub use etcd::snapshot_stream::remove_leftover_checkpoints;
pub use grpc_status::starting;
pub use holdfast::recovery::{Answer, Recover, SendWrites};
pub use peer::gate::{PeerGate, not_proven};
pub use proxy::{InboundCalls, client_address};
pub use wire::large_response::EncodedResponse;
pub use wire::pieces::PieceWriter;

use holdfast_base::env::Disk;
use holdfast_base::metrics::Metrics;
use holdfast_base::rt;
use holdfast_base::tls::PeerPortAccess;
use holdfast_base::types::Limits;
use holdfast_store::auth::TokenProvider;

use crate::archive::Archiver;
use crate::journal::Monitor;
use crate::raft::{PEER_MESSAGE_BYTES_MAX, RaftService};
use call::ApiContext;

/// Requests are decoded before their caller is known, and a million empty URLs would take most of a second.
const MEMBER_REQUEST_BYTES_MAX: usize = 64 * 1024;

/// The newest etcd release that the tests compare with. Clients parse it and reject old ones, so it has no suffix.
/// To adopt a newer etcd, change it here and in the `go.mod` of those tests, and run `make clientv3 differential`.
pub const ETCD_VERSION: &str = "3.7.5";
pub const ETCD_CLUSTER_VERSION: &str = "3.7.0";
pub const HOLDFAST_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Message overhead on top of the largest request, in bytes. As in etcd.
const REQUEST_OVERHEAD_BYTES: usize = 512 * 1024;

/// The components of a member. Every call needs the first five; a service takes those of the others that it needs.
#[derive(Clone)]
pub struct Components {
    pub member: Arc<Member>,
    pub health: Arc<Health>,
    pub admission: Arc<Admission>,
    pub reads: Arc<Reads>,
    pub writes: Arc<Writes>,
    pub leases: Arc<Leases>,
    pub leadership: Arc<LeadershipController>,
    pub membership: Arc<Membership>,
    pub compaction: Arc<Compaction>,
    pub space: Arc<Space>,
    pub scrubber: Arc<Scrubber>,
}

#[derive(Clone)]
pub struct ApiOptions {
    pub components: Components,
    pub metrics: Metrics,
    pub tokens: TokenProvider,
    pub hash_cost: u32,
    pub peer_port: PeerPortAccess,
    pub audit: AuditSettings,
    /// `None` if the member does not archive.
    pub archiver: Option<Archiver>,
    pub replicator: Arc<Replicator>,
    pub recovery: Arc<dyn Recover>,
    pub monitor: Monitor,
    pub allows_gameday: bool,
    pub security: SecurityChecks,
    pub settings: SettingsReport,
    /// `None` if spans are not exported.
    pub tracer: Option<rt::Tracer>,
    /// For reading checkpoint files.
    pub disk: Arc<dyn Disk>,
    /// Idle time after which a watcher gets a progress notice, if requested.
    pub watch_progress_interval: Duration,
    /// True once the node shuts down. Streams must end then, because the server waits for them.
    pub stopping: rt::watch::Receiver<bool>,
}

/// Returns the name of each check, and what is wrong, if anything. Blocks.
pub type SecurityChecks = Arc<dyn Fn() -> Vec<(&'static str, Option<String>)> + Send + Sync>;

/// Returns the answer to Settings, without its header.
pub type SettingsReport = Arc<dyn Fn() -> BoxFuture<'static, SettingsResponse> + Send + Sync>;

/// The gRPC services for clients.
pub struct ClientServices {
    /// For the client port.
    pub grpc: net::Handler,
    pub inbound_calls: InboundCalls,
    /// For calls that other members pass on.
    proxied: net::Handler,
    context: ApiContext,
    options: ApiOptions,
}

pub fn client_services(options: &ApiOptions) -> ClientServices {
    let context = ApiContext::start(options);
    let decode_max = message_bytes_max(context.member().limits());
    let proxy = proxy::Proxy::new(&context, options);
    let kv = Arc::new(etcd::kv::KvService::new(&context, &proxy, options));
    let guarded = Arc::new(holdfast::guarded_kv::GuardedKvService::new(&context, Arc::clone(&kv)));
    let watch = Arc::new(etcd::watch::WatchService::new(&context, &proxy, options));
    let proxied_watch = ProxyServer::from_arc(Arc::clone(&watch)).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
    let lease = Arc::new(etcd::lease::LeaseService::new(&context, options));
    let recipes = etcd::recipes::LockRecipe::new(&context, &kv, &lease, options);
    let lock = LockServer::new(etcd::recipes::lock::LockService::new(&context, Arc::clone(&recipes)));
    let election = ElectionServer::new(etcd::recipes::election::ElectionService::new(&context, recipes, options));
    let cluster = ClusterServer::new(etcd::cluster::ClusterService::new(&context, options));
    let maintenance = MaintenanceServer::new(etcd::maintenance::MaintenanceService::new(&context, options));
    let auth = AuthServer::new(etcd::auth::AuthService::new(&context));
    let topology = TopologyServer::new(holdfast::topology::TopologyService::new(&context, options));
    let members = MembersServer::new(holdfast::members::MembersService::new(&context, options));
    let upgrade = UpgradeServer::new(holdfast::upgrade::UpgradeService::new(&context, options));
    let policy = PolicyServer::new(holdfast::policy::PolicyService::new(&context));
    let scrub = ScrubServer::new(holdfast::scrub::ScrubService::new(&context, options));
    let backup = BackupServer::new(holdfast::backup::BackupService::new(&context, options));
    let replication = ReplicationServer::new(holdfast::replication::ReplicationService::new(&context, options));
    let health = HealthServer::new(etcd::health::HealthService::new(&context, options));
    let operations = OperationsServer::new(holdfast::operations::OperationsService::new(&context, options));
    // The generated server types have no common trait. Responses have no limit: clients choose the size of a range.
    macro_rules! configured {
        ($server:expr) => {
            $server
                .max_decoding_message_size(decode_max)
                .max_encoding_message_size(usize::MAX)
                .accept_compressed(wire::transport::COMPRESSION)
                .send_compressed(wire::transport::COMPRESSION)
        };
    }
    let routes = Routes::new(configured!(KvServer::from_arc(Arc::clone(&kv))))
        .add_service(configured!(GuardedKvServer::from_arc(Arc::clone(&guarded))))
        .add_service(configured!(WatchServer::from_arc(watch)))
        .add_service(configured!(lock))
        .add_service(configured!(election))
        .add_service(configured!(LeaseServer::from_arc(lease)))
        .add_service(configured!(cluster).max_decoding_message_size(MEMBER_REQUEST_BYTES_MAX))
        .add_service(configured!(maintenance))
        .add_service(configured!(auth))
        .add_service(configured!(TokensServer::new(holdfast::tokens::TokensService::new(&context))))
        .add_service(configured!(topology))
        .add_service(configured!(members).max_decoding_message_size(MEMBER_REQUEST_BYTES_MAX))
        .add_service(configured!(upgrade))
        .add_service(configured!(policy))
        .add_service(configured!(scrub))
        .add_service(configured!(backup))
        .add_service(configured!(replication).max_decoding_message_size(MEMBER_REQUEST_BYTES_MAX))
        .add_service(configured!(MigrationServer::new(holdfast::migration::MigrationService::new(&context, options))))
        .add_service(configured!(RecoveryServer::new(holdfast::recovery::RecoveryService::new(&context, options))))
        .add_service(configured!(operations))
        .add_service(configured!(InspectServer::new(holdfast::inspect::InspectService::new(&context, options))))
        .add_service(configured!(health));
    let routes = wire::txn_shape::add_routes(routes, Arc::clone(&kv), guarded, context.member().limits());
    let handler = |routes| wire::transport::wrap(with_unknown_methods(routes), &options.metrics.grpc);
    let proxied = handler(routes.clone().add_service(proxied_watch));
    let grpc = proxy.wrap(proxy::LocalServices {
        router: handler(etcd::reflection::add(routes)),
        direct: Box::new(move |path, head, message| wire::direct::call(&kv, path, head, message)),
    });
    let grpc = wire::batch::wrap(grpc);
    ClientServices { grpc, inbound_calls: InboundCalls::default(), proxied, context, options: options.clone() }
}

/// Largest message that a client may send, in bytes.
pub fn message_bytes_max(limits: &Limits) -> usize {
    limits.request_bytes_max + REQUEST_OVERHEAD_BYTES
}

/// Services of the peer port.
pub fn peer_routes(clients: &ClientServices, gate: PeerGate, raft: RaftService, http: axum::Router) -> net::Handler {
    let components = &clients.options.components;
    let bytes_max = PEER_MESSAGE_BYTES_MAX;
    let raft = RaftServer::new(raft).max_decoding_message_size(bytes_max).max_encoding_message_size(bytes_max);
    let peer = PeerServer::new(peer::PeerService::new(&clients.context, components));
    let peer = peer.max_decoding_message_size(bytes_max).max_encoding_message_size(bytes_max);
    let peer_scrub = PeerScrubServer::new(peer::scrub::PeerScrubService::new(components));
    let archiver = ArchiverServer::new(holdfast::backup::ArchiverService {
        member: Arc::clone(&components.member),
        archiver: clients.options.archiver.clone(),
        replicator: Arc::clone(&clients.options.replicator),
    });
    let monitor = MonitorServer::new(holdfast::operations::MonitorService(clients.options.monitor.clone()));
    let repair = RepairServer::new(RepairService::new(Arc::clone(&components.member)));
    let services = Routes::new(raft)
        .add_service(repair.max_decoding_message_size(bytes_max))
        .add_service(peer)
        .add_service(peer_scrub)
        .add_service(holdfast::migration::SourceLoginsService::server(&clients.context))
        .add_service(archiver)
        .add_service(monitor);
    let services = with_unknown_methods(services);
    let (context, calls) = (clients.context.clone(), clients.inbound_calls.clone());
    with_http(gate.guard(proxy::accept_proxied(context, calls, clients.proxied.clone(), services)), http)
}

/// Serves gRPC and plain HTTP on one port.
pub fn with_http(grpc: net::Handler, http: axum::Router) -> net::Handler {
    let http = net::Handler::from(http.fallback(async || (http::StatusCode::NOT_FOUND, "404 page not found\n")));
    net::Handler::new(move |mut request| {
        if request.method() == http::Method::POST && net::is_grpc(request.headers()) {
            return grpc.handle(request);
        }
        if let Some(uri) = with_single_slashes(request.uri()) {
            *request.uri_mut() = uri;
        }
        http.handle(request)
    })
}

/// Clients append a path to an endpoint that ends in a slash, and etcd accepts that. The slashes after `/kv/` belong to
/// a key. `None` if nothing changes.
fn with_single_slashes(uri: &http::Uri) -> Option<http::Uri> {
    let mut path: Vec<u8> = uri.path().contains("//").then(|| uri.path().into())?;
    match uri.path().trim_start_matches('/') {
        of_key if of_key.starts_with("kv/") => path = format!("/{of_key}").into_bytes(),
        _ => path.dedup_by(|one, other| *one == b'/' && *other == b'/'),
    }
    path.extend(uri.query().into_iter().flat_map(|query| format!("?{query}").into_bytes()));
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(path.try_into().ok()?);
    http::Uri::from_parts(parts).ok()
}

/// Names the method in the error for a call that no service has.
fn with_unknown_methods(services: Routes) -> net::Handler {
    let unknown = async |uri: http::Uri| -> axum::response::Response {
        Status::unimplemented(format!("unknown method {}", uri.path())).into_http()
    };
    services.into_axum_router().fallback(unknown).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_version_matches_the_tested_etcd() {
        let go_mod = include_str!("../../../jepsen-style-tests/compat/go/etcd/go.mod");
        assert!(go_mod.contains(&format!("\tgo.etcd.io/etcd/client/v3 v{ETCD_VERSION}\n")), "{ETCD_VERSION}");
        let release = ETCD_VERSION.rsplit_once('.').map(|(release, _)| release);
        assert_eq!(release, ETCD_CLUSTER_VERSION.strip_suffix(".0"));
    }
}
