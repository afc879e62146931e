//! Opens the data on disk: identity, log and state.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::{Disk, sometimes};
use holdfast_base::metrics::RepairMetrics;
use holdfast_base::rt;
use holdfast_base::types::{LogId, MemberRole, Revision};
use holdfast_proto::status_text::START_NEEDS_SPACE;
use holdfast_store::lease::LeaseTable;
use holdfast_store::policy::{self, PolicyCache};
use holdfast_store::storage::{CheckpointError, EngineError, Store, is_no_space};
use holdfast_store::wal::{self, Origin, Wal};
use holdfast_store::{auth, mvcc, state};

use super::bootstrap::join::{Joined, join};
use super::bootstrap::predecessors::Predecessors;
use super::bootstrap::wait::{self, InitialMember, Start};
use super::bootstrap::{self, earlier_data};
use super::data_dir::directories::check_log_exists;
use super::data_dir::identity::{IdentityError, NodeIdentity};
use super::data_dir::known_peers;
use super::first_state::marker;
use super::log_damage::report_unapplied;
use super::recovery::{set_aside, switch};
use super::startup::router::{SwappableRouter, bootstrap_peer_routes};
use super::startup::status::StartupStatus;
use super::{StartError, has_data, lost_terms, self_replacement, state_recovery};
use crate::api;
use crate::apply::CorruptEntries;
use crate::net::Dialer;
use crate::node::io::Io;
use crate::node::settings::{ClusterState, Settings};
use crate::raft::{Acknowledged, BootstrapRecord, Incarnation, MemberAttributes};

/// Delay before log and state are opened again after the disk was full.
const SPACE_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The delay grows with each failed replacement of the state, because each may fetch a snapshot.
const RECOVERY_RETRY_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How long a member with a damaged state that it can open waits for a whole one, before it takes part.
const USABLE_STATE_TIMEOUT: Duration = Duration::from_secs(20);
/// Without a state it cannot take part: a year.
const UNUSABLE_STATE_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// The identity of this node, and the initial members if it bootstraps a cluster.
pub struct ResolvedIdentity {
    pub identity: NodeIdentity,
    pub first_members: Option<BTreeMap<u64, MemberAttributes>>,
    pub bootstrap_record: Arc<BootstrapRecord>,
    /// The identity was stored at an earlier start: this member may have voted and acknowledged entries.
    pub ran_before: bool,
    /// It starts together with the other initial members.
    pub bootstraps_cluster: bool,
    /// The peer URLs of all members, if this one has just joined them.
    pub joined_addresses: BTreeMap<u64, Vec<String>>,
}

/// Completes what an earlier run has begun, and adjusts the settings to a restore, a recovery or a self-replacement.
pub async fn apply_markers(settings: Settings, io: &Io) -> Result<Settings, StartError> {
    let (settings, disk) = (self_replacement::apply_marker(settings, io).await?, Arc::clone(&io.disk));
    spawn_disk_work(move || {
        let (disk, dir) = (&*disk, settings.data_dir.clone());
        let failed = |source| StartError::Directory { path: dir.clone(), source };
        switch::finish(disk, &dir, &settings.wal_dir).map_err(failed)?;
        let known_peer_urls = known_peers::load(disk, &dir);
        let mut settings = Settings { known_peer_urls, ..marker::apply_marker(settings, disk)? };
        // Its --initial-cluster describes the cluster before the recovery.
        if settings.join_urls.is_empty() && !has_data(disk, &dir) && set_aside::last_notice(disk, &dir).is_some() {
            settings.join_urls = [bootstrap::other_urls(&settings), settings.advertise_peer_urls.clone()].concat();
            settings.join_urls.sort();
        }
        Ok(settings)
    })
    .await
}

/// Reads the last known acknowledged positions of all members.
pub async fn read_acknowledged(settings: &Settings, io: &Io) -> Result<Arc<Acknowledged>, StartError> {
    // Zero means none.
    let (disk, data_dir, drawn) = (Arc::clone(&io.disk), settings.data_dir.clone(), rt::random_u64().max(1));
    spawn_disk_work(move || {
        let read = Acknowledged::load(disk.as_ref(), &data_dir, drawn);
        read.map(Arc::new).map_err(|source| StartError::Directory { path: data_dir.join("ACKNOWLEDGED"), source })
    })
    .await
}

/// `None` only if the directory never had an identity, which is stored before the log is created.
pub fn load_identity(disk: &dyn Disk, data_dir: &Path) -> Result<Option<NodeIdentity>, IdentityError> {
    match NodeIdentity::load(disk, data_dir)? {
        None if NodeIdentity::has_created_log(disk, data_dir)? => {
            Err(IdentityError::Corrupt { path: data_dir.join("IDENTITY") })
        }
        known => Ok(known),
    }
}

/// Reads the identity of this node, or determines it. An initial member may have to wait for others; `router` answers
/// their queries meanwhile.
pub async fn resolve_identity(
    settings: &Settings,
    io: &Io,
    dialer: &Dialer,
    (router, acknowledged): (&SwappableRouter, &Arc<Acknowledged>),
    status: &StartupStatus,
) -> Result<ResolvedIdentity, StartError> {
    let (disk, data_dir) = (Arc::clone(&io.disk), settings.data_dir.clone());
    let known = spawn_disk_work(move || Ok(load_identity(disk.as_ref(), &data_dir)?)).await?;
    if let Some(identity) = known {
        bootstrap::check_known(settings, &identity)?;
        let bootstrap_record = load_bootstrap_record(settings, io, &identity, None).await?;
        // Members that lost their disks must learn of this member's data before they bootstrap a new cluster.
        router.replace(bootstrap_peer_routes(Arc::clone(&bootstrap_record), &identity, acknowledged, None));
        return Ok(ResolvedIdentity {
            ran_before: true,
            ..new_resolved_identity(settings, identity, bootstrap_record)
        });
    }
    earlier_data::reject_old_wal(settings, io).await?;
    let initial = match settings.initial_cluster_state {
        ClusterState::New => resolve_initial_member(settings, io, dialer, (router, acknowledged), status).await?,
        ClusterState::Existing => None,
    };
    let resolved = match initial {
        Some(resolved) => resolved,
        None => {
            let Joined { identity, addresses } = join(settings, dialer).await?;
            let bootstrap_record = load_bootstrap_record(settings, io, &identity, None).await?;
            let resolved = new_resolved_identity(settings, identity, bootstrap_record);
            ResolvedIdentity { joined_addresses: addresses, ..resolved }
        }
    };
    let (disk, data_dir, to_store) = (Arc::clone(&io.disk), settings.data_dir.clone(), resolved.identity.clone());
    spawn_disk_work(move || Ok(to_store.store(disk.as_ref(), &data_dir)?)).await?;
    Ok(resolved)
}

/// `None` if the member was added to a cluster that exists.
async fn resolve_initial_member(
    settings: &Settings,
    io: &Io,
    dialer: &Dialer,
    (router, acknowledged): (&SwappableRouter, &Arc<Acknowledged>),
    status: &StartupStatus,
) -> Result<Option<ResolvedIdentity>, StartError> {
    let (predecessors, obstacle) = match Predecessors::at_first_start(settings, io, dialer).await? {
        Some((old, obstacle)) => (Some(old), obstacle.map(StartError::from)),
        None => (None, earlier_data::check(settings, io).await?.map(StartError::from)),
    };
    let identity = bootstrap::initial_member_identity(settings);
    // Zero means none.
    let drawn = Incarnation(rt::random_u64().max(1));
    let bootstrap_record = load_bootstrap_record(settings, io, &identity, Some(drawn)).await?;
    let answer_peers =
        || router.replace(bootstrap_peer_routes(Arc::clone(&bootstrap_record), &identity, acknowledged, None));
    // A member that will not bootstrap must not count for the bootstrap quorum of the others.
    if obstacle.is_none() {
        answer_peers();
    }
    let (disk, dir) = (Arc::clone(&io.disk), settings.data_dir.clone());
    let is_restored = spawn_disk_work(move || Ok(marker::is_restored(&*disk, &dir).unwrap_or(true))).await?;
    let initial_member = InitialMember::new(settings, &bootstrap_record, &identity, is_restored);
    let start = wait::wait_for_bootstrap_quorum(settings, dialer, &initial_member, obstacle, status).await?;
    if let Some(old) = predecessors.filter(|_| start == Start::WithNewCluster) {
        old.replace(identity.cluster, dialer, &settings.confirmed_new_cluster).await?;
    }
    status.clear();
    if start == Start::Added {
        router.close();
        return Ok(None);
    }
    answer_peers();
    let bootstraps_cluster = start == Start::WithNewCluster;
    Ok(Some(ResolvedIdentity { bootstraps_cluster, ..new_resolved_identity(settings, identity, bootstrap_record) }))
}

fn new_resolved_identity(
    settings: &Settings,
    identity: NodeIdentity,
    bootstrap_record: Arc<BootstrapRecord>,
) -> ResolvedIdentity {
    let first_members = bootstrap::first_members(settings, &identity);
    ResolvedIdentity {
        identity,
        first_members,
        bootstrap_record,
        ran_before: false,
        bootstraps_cluster: false,
        joined_addresses: BTreeMap::new(),
    }
}

/// Reads the bootstrap record of this node. An initial member that starts for the first time passes `drawn`.
async fn load_bootstrap_record(
    settings: &Settings,
    io: &Io,
    identity: &NodeIdentity,
    drawn: Option<Incarnation>,
) -> Result<Arc<BootstrapRecord>, StartError> {
    let (disk, data_dir, member_id) = (Arc::clone(&io.disk), settings.data_dir.clone(), identity.member);
    spawn_disk_work(move || {
        let bootstrap_record = match drawn {
            Some(drawn) => BootstrapRecord::load_or_create(disk, &data_dir, member_id, drawn),
            None => BootstrapRecord::load(disk, &data_dir, member_id),
        };
        bootstrap_record
            .map(Arc::new)
            .map_err(|source| StartError::BootstrapRecord { path: data_dir.join("BOOTSTRAP"), source })
    })
    .await
}

pub async fn spawn_disk_work<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StartError> + Send + 'static,
) -> Result<T, StartError> {
    rt::spawn_blocking(work)
        .await
        .map_err(|source| StartError::Directory { path: std::path::PathBuf::new(), source })
        .and_then(|done| done)
}

pub struct OpenedData {
    pub log: Arc<Wal>,
    pub corrupt_entries: CorruptEntries,
    pub store: Arc<Store>,
    pub leases: LeaseTable,
    pub revision: Revision,
    pub auth: Arc<auth::AuthCache>,
    pub policy: Arc<PolicyCache>,
    pub role: holdfast_proto::log::Replication,
    pub applied: Option<LogId>,
    /// Whether recovery has seen damage in the entries that it has read.
    pub is_log_damaged: bool,
}

/// What opening needs to repair a member from its peers, and to report on it.
#[derive(Clone, Copy)]
pub struct OpenContext<'a> {
    pub resolved: &'a ResolvedIdentity,
    pub network: (&'a Dialer, &'a Arc<Acknowledged>),
    pub status: &'a StartupStatus,
    pub metrics: &'a RepairMetrics,
}

/// Opens log and state. Waits while the disk is full, because a supervisor would restart the node in a loop. Replaces a
/// damaged state once.
pub async fn open_all(settings: &Settings, io: &Io, context: OpenContext<'_>) -> Result<OpenedData, StartError> {
    let OpenContext { resolved, network, status, .. } = context;
    tracing::info!(
        event = "member",
        name = settings.name,
        zone = settings.zone,
        cluster_id = %resolved.identity.cluster,
        member_id = %resolved.identity.member,
        "node starting"
    );
    let mut settings = settings.clone();
    let (mut is_reported, mut is_recovered, mut recoveries) = (false, false, 0);
    loop {
        let recovered = match open_once(&settings, io, resolved).await {
            // A state that only differs from others is replaced later, because not every member may repair it.
            Ok(opened) => match opened.store.damage().filter(|_| !is_recovered && !opened.store.is_different()) {
                None => return Ok(opened),
                Some(detail) => {
                    recoveries += 1;
                    replace_damaged(&settings, io, context, opened, detail).await
                }
            },
            Err(StartError::Log { dir, source }) if lost_entries(&source).is_some() => {
                let terms = match lost_entries(&source) {
                    Some((lost, next)) => lost_terms::fetch(&settings, resolved, network, lost, next).await,
                    None => None,
                };
                let Some(terms) = terms else { return Err(StartError::Log { dir, source }) };
                settings.log.known_terms.extend(terms);
                continue;
            }
            Err(error) if !is_recovered && state_recovery::is_recoverable(&error) => {
                recoveries += 1;
                state_recovery::recover(&settings, io, context, error, UNUSABLE_STATE_TIMEOUT).await
            }
            Err(error) => Err(error),
        };
        let Err(error) = recovered else {
            is_recovered = true;
            continue;
        };
        if !is_no_space(&error) {
            return Err(error);
        }
        status.set_waiting(START_NEEDS_SPACE, &error);
        if !std::mem::replace(&mut is_reported, true) {
            tracing::error!(event = "disk", %error, doc = "docs/runbooks/disk-full.md", "disk full, startup waiting");
            // The log's reserve may be all that the start needs.
            let (disk, wal_dir) = (Arc::clone(&io.disk), settings.wal_dir.clone());
            let _still_full = rt::spawn_blocking(move || wal::remove_spare(&*disk, &wal_dir)).await;
        }
        rt::sleep((SPACE_RETRY_INTERVAL * recoveries.max(1)).min(RECOVERY_RETRY_INTERVAL_MAX)).await;
    }
}

/// An earlier run found the damage. If no other member sends a whole state, this one serves what it can read.
async fn replace_damaged(
    settings: &Settings,
    io: &Io,
    context: OpenContext<'_>,
    opened: OpenedData,
    detail: String,
) -> Result<(), StartError> {
    // With a purged log, Raft starts only with a checkpoint. A state that lacks a file cannot make one.
    let is_usable = move || {
        let checkpoint = || opened.store.copy_state().map(drop);
        let is_corrupt = |error| matches!(error, CheckpointError::Engine(EngineError::Corrupt { .. }));
        Ok(opened.log.purged().is_none() || !checkpoint().is_err_and(is_corrupt))
    };
    let limit = if spawn_disk_work(is_usable).await? { USABLE_STATE_TIMEOUT } else { UNUSABLE_STATE_TIMEOUT };
    let error = StartError::State { dir: settings.data_dir.clone(), source: EngineError::Corrupt { detail } };
    if let Err(error) = state_recovery::recover(settings, io, context, error, limit).await {
        // The damaged state may be set aside already.
        if is_no_space(&error) {
            return Err(error);
        }
        tracing::warn!(%error, doc = "docs/runbooks/corruption.md#state", "starting with a damaged state");
        context.status.clear();
    }
    Ok(())
}

/// Entries of unknown term, and the one after them.
fn lost_entries(error: &wal::WalOpenError) -> Option<(Range<u64>, LogId)> {
    match error {
        wal::WalOpenError::Unrecoverable { first, last, next: Some(next), .. } => Some((*first..last + 1, *next)),
        _ => None,
    }
}

/// Entries before `applied` may stay unverified until the first file check.
pub fn open_log(
    settings: &Settings,
    io: &Io,
    identity: wal::WalIdentity,
    applied: Option<LogId>,
) -> Result<(Wal, wal::WalOpenReport), StartError> {
    let started = rt::now();
    let options = wal::WalOptions { applied_index: applied.map_or(0, |last| last.index), ..settings.log.clone() };
    let (log, found) = Wal::open(Arc::clone(&io.disk), &settings.wal_dir, options, identity)
        .map_err(|source| StartError::Log { dir: settings.wal_dir.clone(), source })?;
    let entries = found.first.zip(found.last).map_or(0, |(first, last)| last.index - first.index + 1);
    let (bytes, took_ms) = (log.stored_bytes(), rt::elapsed_since(started).as_millis());
    tracing::info!(entries, bytes, took_ms, "raft log recovered");
    Ok((log, found))
}

/// After a repair, the state may have committed entries where the log still has uncommitted ones of an earlier leader.
/// As after a snapshot (Raft, figure 13), these and all later ones are discarded.
fn discard_conflicting_tail(log: &Wal, applied: Option<LogId>) -> Result<(), wal::WalError> {
    let Some(applied) = applied else { return Ok(()) };
    let here = log.log_id_at(applied.index);
    if here.is_none_or(|here| here == applied) {
        return Ok(());
    }
    tracing::warn!(first = applied.index, reason = "state is newer", "uncommitted log entries discarded");
    log.truncate_after(applied.index.checked_sub(1).and_then(|before| log.log_id_at(before)))
}

/// A data member would serve the empty state of a witness, and a witness would let a copy of the data go stale.
fn check_role(settings: &Settings, applied: Option<LogId>, is_of_witness: bool) -> Result<(), StartError> {
    let dir = settings.data_dir.clone();
    match (settings.role == MemberRole::Witness, is_of_witness) {
        (false, true) => Err(StartError::WitnessState { dir }),
        (true, false) if applied.is_some() => Err(StartError::DataState { dir }),
        _ => Ok(()),
    }
}

/// Also returns the last applied entry and the revision.
fn open_state(settings: &Settings, io: &Io) -> Result<(Store, Option<LogId>, Revision), StartError> {
    let started = rt::now();
    let in_state = |source| StartError::State { dir: settings.data_dir.clone(), source };
    let in_reading = |source| StartError::Reading { dir: settings.data_dir.clone(), source };
    let (engines, disk) = (Arc::clone(&io.engines), Arc::clone(&io.disk));
    let store = Store::open(engines, disk, &settings.data_dir, settings.feature_level).map_err(in_state)?;
    api::remove_leftover_checkpoints(&store).map_err(in_state)?;
    let engine = store.engine();
    let view = engine.view();
    state::check_rows(view.as_ref()).map_err(in_state)?;
    let applied = state::applied(view.as_ref()).map_err(in_state)?;
    check_role(settings, applied, state::is_of_witness(view.as_ref()).map_err(in_state)?)?;
    let revision = mvcc::revision(view.as_ref()).map_err(in_reading)?;
    let (applied_index, took_ms) = (applied.map_or(0, |last| last.index), rt::elapsed_since(started).as_millis());
    tracing::info!(applied_index, revision = revision.0, took_ms, "state opened");
    Ok((store, applied, revision))
}

/// Returns whether this is the first start after a restore. Then, as after a snapshot, the entry that the state covers
/// was never in the log.
fn begin_restored_log(settings: &Settings, io: &Io, log: &Wal, found: &wal::WalOpenReport) -> Result<bool, StartError> {
    let (disk, dir) = (io.disk.as_ref(), &settings.data_dir);
    let begins = !NodeIdentity::has_created_log(disk, dir)?
        && (found.last, found.purged) == (None, None)
        && marker::is_restored(disk, dir).map_err(|source| StartError::Directory { path: dir.clone(), source })?;
    if begins {
        let in_purge = |source| StartError::Restored { dir: settings.wal_dir.clone(), source };
        log.purge(marker::BOOTSTRAP_LOG_ID).map_err(in_purge)?;
    }
    Ok(begins)
}

async fn open_once(settings: &Settings, io: &Io, resolved: &ResolvedIdentity) -> Result<OpenedData, StartError> {
    let (settings, io) = (settings.clone(), io.clone());
    let identity = wal::WalIdentity { cluster: resolved.identity.cluster, member: resolved.identity.member };
    spawn_disk_work(move || {
        // First, so that a directory that is still being copied gets no empty state or log.
        check_log_exists(io.disk.as_ref(), &settings.data_dir, &settings.wal_dir)?;
        let opened_state = open_state(&settings, &io);
        // A witness, and a member with a damaged state, may need every entry.
        let covered = match &opened_state {
            Ok((store, applied, _)) if settings.role != MemberRole::Witness && store.damage().is_none() => *applied,
            _ => None,
        };
        // An error of the log comes first, because the repair of a state needs the log.
        let (log, found) = open_log(&settings, &io, identity, covered)?;
        // Also if the state is damaged, or an empty log would rebuild it as an empty one.
        let has_run = matches!(&opened_state, Ok((_, Some(applied), _)) if *applied != marker::BOOTSTRAP_LOG_ID);
        let begins_restored = !has_run && begin_restored_log(&settings, &io, &log, &found)?;
        let in_state = |source| StartError::State { dir: settings.data_dir.clone(), source };
        let (store, applied, revision) = opened_state?;
        // Recovery's repairs do not count: an old copy of a running member's disk has torn writes too.
        let is_log_damaged = !found.corrupt_entries.is_empty() || log.ends_before_committed();
        let engine = store.engine();
        let view = engine.view();
        if found.origin == Origin::Created && applied.is_some() && !begins_restored {
            return Err(StartError::WalMissing { dir: settings.wal_dir.clone(), data_dir: settings.data_dir.clone() });
        }
        NodeIdentity::mark_log_created(io.disk.as_ref(), &settings.data_dir)?;
        if let Some(purged) = log.purged()
            && applied.is_none_or(|applied| applied.index < purged.index)
        {
            return Err(StartError::WalGap { dir: settings.data_dir.clone(), purged, applied });
        }
        if found.last.map(|last| last.index) > applied.map(|applied| applied.index) {
            sometimes!(StateFlushedLate);
        }
        discard_conflicting_tail(&log, applied)
            .map_err(|source| StartError::LogCorrupt { dir: settings.wal_dir.clone(), source })?;
        let leases = LeaseTable::load(view.as_ref()).map_err(in_state)?;
        let auth = Arc::new(auth::AuthCache::new(&auth::AuthState::load(view.as_ref()).map_err(in_state)?));
        let policy = Arc::new(PolicyCache::new(policy::load(view.as_ref()).map_err(in_state)?));
        let role = holdfast_store::state::replication(view.as_ref()).map_err(in_state)?;
        drop(view);
        // Left by an interrupted replacement of the state.
        Store::remove_set_aside(io.disk.as_ref(), &settings.data_dir).map_err(in_state)?;
        let corrupt_entries = report_unapplied(&log.corrupt_entries(), applied);
        let (log, store) = (Arc::new(log), Arc::new(store));
        Ok(OpenedData { log, corrupt_entries, store, leases, revision, auth, policy, role, applied, is_log_damaged })
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use holdfast_base::env::FaultyDisk;

    use super::*;

    #[test]
    fn entries_in_conflict_with_the_state_are_discarded() {
        let identity =
            wal::WalIdentity { cluster: holdfast_base::types::ClusterId(1), member: holdfast_base::types::MemberId(1) };
        let disk = Arc::new(FaultyDisk::new(1));
        let log = Wal::open(disk, Path::new("/log"), wal::WalOptions::default(), identity).unwrap().0;
        let at = |term, index| LogId { term, index };
        let entry = |index| wal::RawEntry { log_id: at(1, index), kind: 0, payload: bytes::Bytes::new() };
        log.append(&[0, 1, 2, 3].map(entry)).unwrap();
        log.sync().unwrap();
        for kept in [None, Some(at(1, 2)), Some(at(2, 9))] {
            discard_conflicting_tail(&log, kept).unwrap();
            assert_eq!(log.last(), Some(at(1, 3)));
        }
        discard_conflicting_tail(&log, Some(at(2, 2))).unwrap();
        assert_eq!(log.last(), Some(at(1, 1)));
    }
}
