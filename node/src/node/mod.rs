//! A node: built bottom-up, started, drained, stopped. This is the composition root.
//!
//! ```text
//!   IDENTITY -> cluster and member id   (new cluster: computed; existing one: from its members)
//!   wal      -> vote, entries, corrupt entries
//!   storage  -> state as of the last flush
//!   raft     -> replays the rest, elects, replicates       <- peer port
//!   member   -> health, requests, control and repair (components.rs)
//!   api      -> gRPC services                              <- client port
//!   gateway  -> JSON over HTTP                             <- client port
//! ```
//!
//! A new member starts with `bootstrap/`, and a restarted one with `rejoin.rs`. `startup/` answers on the ports
//! meanwhile. `first_state/` and `offline/` work on the directory of a member that does not run. `recovery/` leads
//! from a cluster to its successor.
//!
//! A node that cannot start safely does not start: the error contains the file, what is wrong, and what to do.

mod bootstrap;
mod components;
pub(crate) mod data_dir;
mod error;
pub mod first_state;
pub mod io;
pub(crate) mod listeners;
mod log_damage;
mod lost_terms;
#[cfg(not(madsim))]
mod offline;
mod open;
mod recovery;
mod rejoin;
mod self_replacement;
pub mod settings;
mod shutdown;
mod startup;
mod state_recovery;
#[cfg(test)]
mod supervision_tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::api::Components;
use crate::archive::ArchiverDeps;
use crate::member::{Member, MemberSettings};
use crate::net::{self, Dialer};

pub use error::StartError;
#[cfg(not(madsim))]
pub use offline::verify::{Finding, Integrity, bytes_to_verify, verify};
#[cfg(not(madsim))]
pub use offline::{ReplayStop, SaveError, SavedSnapshot, save_snapshot};

use holdfast_base::env::{Disk, DiskLock};
use holdfast_base::memory::Share;
use holdfast_base::metrics::{self, EarlyMetrics, Metrics};
use holdfast_base::rt;
use holdfast_base::rt::watch::WatchReceiver as _;
use holdfast_base::tls::{NodeTls, PeerPortAccess};
use holdfast_base::types::{LogId, MemberId, MemberRole};
use holdfast_proto::status_text::START_REPLACES_MEMBER;
use holdfast_store::auth::TokenProvider;
use holdfast_store::state::{self, KeyCounts};
use holdfast_store::storage::RowCache;
use holdfast_store::watch::WatchHub;

use crate::apply::{Applier, ApplyStops, Markers, PendingParts, RoleCache};
use crate::archive::{Archiver, Scratch};
use crate::node::io::Io;
use crate::node::settings::Settings;
use crate::raft::{self, AckSaver, MemberAttributes, PeerPool, PurgeHold, Replica};
use crate::replication::{Migrator, MigratorDeps, Replicator, ReplicatorDeps};
use crate::{admin, api, gateway, journal};
use bootstrap::self_join;
use data_dir::identity::NodeIdentity;
use listeners::{Listeners, PortOptions, RunningServers, ServerBuilder, self_signed_hosts};
use open::{OpenContext, OpenedData, ResolvedIdentity, open_all, resolve_identity};
use startup::ports::StartupPorts;
use startup::router::SwappableRouter;
use startup::{jwt_keys, publish, replaced};

/// Whether the data directory belongs to a member, which ran before or was restored from a snapshot file. A directory
/// that cannot be read is reported when the node starts.
pub fn has_data(disk: &dyn Disk, data_dir: &Path) -> bool {
    let is_there = |found: std::io::Result<bool>| found.unwrap_or(false);
    is_there(NodeIdentity::exists(disk, data_dir)) || is_there(first_state::marker::is_restored(disk, data_dir))
}

/// The cache of recently written rows gets 1/n of the share of the write buffer.
const ROW_CACHE_DIVISOR: usize = 8;

/// All metrics, with those that counted before the member's id was known.
fn node_metrics(settings: &Settings, identity: &NodeIdentity, early: &EarlyMetrics) -> Metrics {
    let mut metrics = Metrics::new(&metrics::NodeLabels {
        member_id: identity.member.to_string(),
        cluster_id: identity.cluster.to_string(),
        zone: settings.zone.clone(),
        etcd_version: api::ETCD_VERSION,
        holdfast_version: api::HOLDFAST_VERSION,
    });
    metrics.add_early(early);
    metrics
}

/// Determines the identity, opens log and state, and compares them with what the other members know.
async fn open_member(
    settings: &Settings,
    io: &Io,
    (dial, router): (&Dialer, &SwappableRouter),
    startup: &StartupPorts,
    early_metrics: &EarlyMetrics,
) -> Result<(ResolvedIdentity, OpenedData, PeerPool), StartError> {
    let acknowledged = open::read_acknowledged(settings, io).await?;
    let resolved = resolve_identity(settings, io, dial, (router, &acknowledged), startup.status()).await?;
    let (network, status) = ((dial, &acknowledged), startup.status());
    let stopped =
        replaced::StoppedMember { settings, io, resolved: &resolved, acknowledged: &acknowledged, router, status };
    stopped.check_file().await?;
    let context = OpenContext { resolved: &resolved, network, status, metrics: &early_metrics.repair };
    let opened = tokio::select! {
        biased;
        opened = open_all(settings, io, context) => opened?,
        never = Box::pin(stopped.watch_peers(dial)) => never,
    };
    let peers = PeerPool::new(
        resolved.identity.cluster,
        (resolved.identity.member, settings.role),
        dial.clone(),
        Arc::clone(&acknowledged),
    );
    peers.acknowledged().watch_log(Arc::clone(&opened.log), io.halt.clone());
    resolved.bootstrap_record.watch_log(Arc::clone(&opened.log));
    if resolved.ran_before {
        let confirmed = rejoin::confirm_with_peers(settings, dial, &resolved, &peers, &opened).await;
        stopped.check_evidence(confirmed).await?;
    } else {
        peers.set_addresses(resolved.joined_addresses.clone());
    }
    Box::pin(recovery::fencing::stop_old_cluster(&stopped, dial, &opened)).await?;
    Ok((resolved, opened, peers))
}

/// Empties a member that cannot take part under its id any more, and restarts it. Returns only if that is no remedy for
/// `error`, or has failed.
async fn start_as_new_member(
    settings: &Settings,
    io: &Io,
    (dial, router): (&Dialer, &SwappableRouter),
    startup: &StartupPorts,
    error: StartError,
) -> StartError {
    let emptying = async {
        if matches!(error, StartError::Removed { .. }) && settings.may_rejoin() {
            self_join::wait_until_added(settings, dial, startup.status()).await?;
            self_replacement::remove_member_files(settings, io).await
        } else if settings.rejoins && self_replacement::is_needed(&error) {
            startup.status().set_waiting(START_REPLACES_MEMBER, "waiting for a healthy leader");
            self_replacement::run(settings, io, (dial, router), error).await
        } else {
            Err(error)
        }
    };
    if let Err(error) = Box::pin(emptying).await {
        return error;
    }
    io.halt.restart("member replaced", "docs/runbooks/corruption.md#rejoin");
    std::future::pending().await
}

pub struct Node {
    components: Components,
    archiver: Option<Archiver>,
    ack_saver: AckSaver,
    /// True once the node begins to stop.
    stopping: rt::watch::Sender<bool>,
    clients: RunningServers,
    inbound_calls: api::InboundCalls,
    peers: RunningServers,
    client_addresses: Vec<SocketAddr>,
    /// True once this member is published in the cluster, which requires a leader, and no longer replays its log.
    ready: rt::watch::Receiver<bool>,
}

impl Node {
    /// Opens all data, binds the ports, and joins the cluster. Returns when requests are accepted; there may be no
    /// leader yet. A member that has lost its vote or log replaces itself, if the settings allow it.
    pub async fn start(settings: Settings, io: Io) -> Result<Self, StartError> {
        // Certificates first: if they are invalid, no directory has been created yet.
        let tls = NodeTls::open(&settings.tls, &self_signed_hosts(&settings), &settings.data_dir, &io.disk).await?;
        let locks = data_dir::directories::lock_directories(&settings, &io).await?;
        let mut settings = open::apply_markers(settings, &io).await?;
        open_journal(&settings, &io).await;
        let (dial, access) = (Dialer::new(tls.dial()), tls.peer_port_access(&settings.listen_peer_urls, &settings.tls));
        let (stopping, stopping_seen) = rt::watch::channel(false);
        if net::KEEPS_CONNECTIONS {
            data_dir::peer_addresses::run_saving(&settings.data_dir, &io, dial.resolver(), stopping_seen.clone()).await;
        }
        let listeners = Listeners::bind(&settings, &tls).await?;
        let client_addresses = listeners.client.iter().filter_map(|listener| listener.local_addr().ok()).collect();
        // The ports are served before any data is open, so that probes are answered and initial members can query each
        // other.
        let startup = StartupPorts::new();
        let early_metrics = EarlyMetrics::default();
        let report = settings.report(&tls, &io.disk);
        tls.watch(&early_metrics.tls, &io.halt);
        let options = PortOptions::new(&settings.limits, settings.keepalive, &early_metrics.connections);
        let mut clients = ServerBuilder::new(&io.halt);
        let pages = gateway::PageRules::new(&settings.access, &settings.advertise_client_urls);
        clients.add_all(listeners.client, &options.client, &pages.guard(startup.client_routes()));
        clients.add_all(listeners.metrics, &options.metrics, &pages.guard(startup.metrics_routes()));
        let router = SwappableRouter::closed();
        let mut peer_port = ServerBuilder::new(&io.halt);
        let pages = gateway::PageRules::new(&gateway::HttpAccess::default(), &settings.advertise_peer_urls);
        peer_port.add_all(listeners.peer, &options.peer, &pages.guard(dial.proofs().answer_dialbacks(router.routes())));
        let tokens = jwt_keys::read(&settings.auth.tokens, &io.disk).await?;
        if !settings.join_urls.is_empty() {
            settings = Box::pin(self_join::run(settings, &io, (&dial, &router), &startup)).await?;
        }
        let opening = open_member(&settings, &io, (&dial, &router), &startup, &early_metrics);
        let (resolved, opened, peers) = match opening.await {
            Ok(opened) => opened,
            Err(error) => return Err(start_as_new_member(&settings, &io, (&dial, &router), &startup, error).await),
        };
        let ack_saver =
            AckSaver::start(peers.acknowledged(), Arc::clone(&io.disk), settings.data_dir.clone(), &io.halt);
        let metrics = node_metrics(&settings, &resolved.identity, &early_metrics);
        let (components, purge_hold) = build(&settings, &io, (&resolved, peers), opened, locks, &metrics).await?;
        let (archiver, replicator) = start_archives(&settings, &io, &components, purge_hold).await;
        let recovery = recovery::start_with(&settings, &io, &dial, (&components, archiver.clone(), &replicator));

        let parts = (&components, archiver.clone(), replicator, recovery);
        let options = api_options(&settings, &io, parts, &metrics, (tokens, access, report), stopping_seen);
        let inbound_calls = open_ports(&options, &settings, (&router, startup), resolved.first_members).await?;
        let (ready_sender, ready) = rt::watch::channel(false);
        let publish = publish::run(components.clone(), settings, ready_sender);
        io.halt.supervise_job("publish", publish);
        let (clients, peers) = (clients.finish(), peer_port.finish());
        Ok(Self { components, archiver, ack_saver, stopping, clients, inbound_calls, peers, client_addresses, ready })
    }

    /// For tests in the same process.
    pub fn components(&self) -> &Components {
        &self.components
    }

    pub fn member(&self) -> &Arc<Member> {
        &self.components.member
    }

    /// `None` if the node does not archive. For tests in the same process.
    pub fn archiver(&self) -> Option<&Archiver> {
        self.archiver.as_ref()
    }

    /// Resolves once this member is published in the cluster, which requires a leader, and no longer replays its log.
    pub async fn ready(&self) {
        let mut ready = self.ready.clone();
        while !*ready.borrow_and_update() {
            if ready.changed().await.is_err() {
                return;
            }
        }
    }

    /// The bound client addresses, for ports chosen by the system.
    pub fn client_addresses(&self) -> &[SocketAddr] {
        &self.client_addresses
    }
}

/// Replaces the answers of a starting member by the services. `first_members` are those of a new cluster.
async fn open_ports(
    options: &api::ApiOptions,
    settings: &Settings,
    (peer_port, client_ports): (&SwappableRouter, StartupPorts),
    first_members: Option<BTreeMap<u64, MemberAttributes>>,
) -> Result<api::InboundCalls, StartError> {
    let api::ApiOptions { components, metrics, .. } = options;
    let (services, replica) = (api::client_services(options), components.member.replica());
    let admin = admin::routes(options);
    let pages = gateway::PageRules::new(&settings.access, &settings.advertise_client_urls);
    let json = gateway::routes(&services.grpc, components.member.limits(), pages, &metrics.gateway);
    let http =
        gateway::with_access_rules(admin.clone().merge(json).merge(admin::console_routes()), settings.access.clone());
    // The peer port first: elections need it.
    let gate =
        api::PeerGate::new(components.member.clone(), options.peer_port.clone(), bootstrap::other_urls(settings));
    peer_port.replace(api::peer_routes(&services, gate, replica.service(), admin::peer_routes(options)));
    if let Some(first_members) = first_members
        && !replica.is_initialized().await?
    {
        replica.initialize(first_members).await?;
    }
    client_ports.open(api::with_http(services.grpc, http), admin);
    Ok(services.inbound_calls)
}

/// The member works without its files, for example if the disk is full.
async fn open_journal(settings: &Settings, io: &Io) {
    let Some(journal) = io.journal.clone() else { return };
    let (disk, data_dir, given) = (Arc::clone(&io.disk), settings.data_dir.clone(), settings.given.clone());
    let open = move || {
        journal.open(disk.as_ref(), &data_dir)?;
        journal::record_changed_settings(disk.as_ref(), &data_dir, &given)
    };
    if let Err(error) = rt::spawn_blocking(open).await.and_then(|opened| opened) {
        tracing::warn!(%error, doc = "docs/operate/monitoring.md#events", "journal files unavailable");
    }
}

fn api_options(
    settings: &Settings,
    io: &Io,
    (components, archiver, replicator, recovery): (
        &Components,
        Option<Archiver>,
        Arc<Replicator>,
        Arc<dyn api::Recover>,
    ),
    metrics: &Metrics,
    (tokens, peer_port, report): (TokenProvider, PeerPortAccess, api::SettingsReport),
    stopping: rt::watch::Receiver<bool>,
) -> api::ApiOptions {
    api::ApiOptions {
        metrics: metrics.clone(),
        tokens,
        hash_cost: settings.auth.hash_cost,
        peer_port,
        audit: settings.audit.clone(),
        components: components.clone(),
        archiver,
        replicator,
        recovery,
        monitor: journal::Monitor::start(
            &components.member,
            io.journal.clone(),
            metrics::TrafficMeter::new(&metrics.grpc),
        ),
        allows_gameday: settings.allows_gameday,
        security: settings.security_checks(&io.disk),
        settings: report,
        tracer: io.tracer.clone(),
        disk: Arc::clone(&io.disk),
        watch_progress_interval: settings.watch_progress_interval,
        stopping,
    }
}

/// Takes the leases out of `opened`. Also returns the last applied entry, for readers.
fn new_applier(
    settings: &Settings,
    io: &Io,
    member: MemberId,
    opened: &mut OpenedData,
    metrics: &Metrics,
) -> (Arc<Applier>, rt::watch::Receiver<LogId>) {
    let (applied_seen, applied) = rt::watch::channel(opened.applied.unwrap_or_default());
    let (lease_epoch, leases) = (rt::now(), Arc::new(Mutex::new(std::mem::take(&mut opened.leases))));
    let applier = Arc::new(Applier {
        store: Arc::clone(&opened.store),
        row_cache: RowCache::new(settings.limits.memory.share(Share::WriteBuffer).bytes_max() / ROW_CACHE_DIVISOR),
        state_machine: state::StateMachine {
            supported: settings.feature_level,
            is_witness: settings.role == MemberRole::Witness,
        },
        leases,
        hub: WatchHub::new(opened.revision, settings.limits.clone()),
        auth_cache: Arc::clone(&opened.auth),
        policy: Arc::clone(&opened.policy),
        halt: io.halt.clone(),
        role: RoleCache::new(std::mem::take(&mut opened.role)),
        corrupt_entries: opened.corrupt_entries.clone(),
        state_lock: Arc::default(),
        key_counts: KeyCounts::default(),
        metrics: metrics.state.clone(),
        batch_limit: Default::default(),
        lease_epoch,
        applied: applied_seen,
        pending_parts: PendingParts::new(member),
        markers: Markers::default(),
        steps: Default::default(),
        stops: ApplyStops::default(),
    });
    (applier, applied)
}

/// Starts replication and operations on the opened data.
async fn build(
    settings: &Settings,
    io: &Io,
    (resolved, peers): (&ResolvedIdentity, PeerPool),
    mut opened: OpenedData,
    locks: Vec<Arc<dyn DiskLock>>,
    metrics: &Metrics,
) -> Result<(Components, PurgeHold), StartError> {
    let (applier, applied) = new_applier(settings, io, peers.member_id(), &mut opened, metrics);
    let purge_hold = settings.archive.as_ref().map(|archive| PurgeHold::new(archive.log_bytes_max)).unwrap_or_default();
    let membership = holdfast_store::state::membership(opened.store.engine().view().as_ref()).ok().flatten();
    // While the cluster forms, only the applied members show when that has ended.
    let is_forming = membership.clone().is_some_and(|(_, applied)| raft::MemberList::from_wire(applied).is_forming());
    let members = raft::MemberList::at_start(&opened.log, membership);
    let has_published = members.has_published(peers.member_id());
    let replica = Replica::start(raft::ReplicaDeps {
        purge_hold: purge_hold.clone(),
        peers,
        log: opened.log,
        applier: Arc::clone(&applier),
        disk: Arc::clone(&io.disk),
        incoming_dir: settings.data_dir.join("incoming"),
        timing: settings.timing.clone(),
        halt: io.halt.clone(),
        applied,
        metrics: metrics.clone(),
    })
    .await?;
    let member_settings = MemberSettings {
        cluster_name: settings.cluster_name.clone(),
        may_rejoin: settings.may_rejoin(),
        data_dir: settings.data_dir.clone(),
        wal_dir: settings.wal_dir.clone(),
        zone: settings.zone.clone(),
        placement: settings.placement.clone(),
        limits: settings.limits.clone(),
        timing: settings.timing.clone(),
        shared: settings.shared(),
    };
    let (disk, record) = ((Arc::clone(&io.disk), locks), Arc::clone(&resolved.bootstrap_record));
    let member = Arc::new(Member::new(member_settings, replica, applier, disk, record, metrics.clone()));
    let has_joined = (resolved.bootstraps_cluster || has_published) && !is_forming && !members.is_forming();
    Ok((components::start(&member, settings, &resolved.identity, has_joined), purge_hold))
}

/// The work on this cluster's archive, if it has one, and on those of others.
async fn start_archives(
    settings: &Settings,
    io: &Io,
    components: &Components,
    purge_hold: PurgeHold,
) -> (Option<Archiver>, Arc<Replicator>) {
    let (Components { member, health, reads, writes, leases, .. }, access) =
        (components.clone(), settings.store_access.clone());
    let (disk, engines) = (Arc::clone(&io.disk), Arc::clone(&io.engines));
    let scratch = Scratch::open(disk, engines, access.scratch_dir.clone(), member.member_id()).await;
    let archiver = settings.archive.clone().map(|archive| {
        Archiver::start(ArchiverDeps {
            member: Arc::clone(&member),
            health,
            reads: Arc::clone(&reads),
            store: io.open_archive(&archive.location),
            settings: archive,
            cluster_name: settings.cluster_name.clone(),
            scratch: scratch.clone(),
            purge_hold,
            metrics: member.metrics().add_archive(),
        })
    });
    let stores = Arc::clone(&io.object_stores);
    let deps = MigratorDeps { member: member.clone(), reads, writes: writes.clone(), leases, scratch: scratch.clone() };
    let migrator = Arc::new(Migrator::new(deps));
    let deps = ReplicatorDeps { member, writes, archiver: archiver.clone(), stores, access, scratch, migrator };
    (archiver, Replicator::start(deps))
}
