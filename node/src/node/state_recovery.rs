//! Replaces a state that cannot be opened, before the node starts. Log and vote stay.
//!
//! If the log has every entry, an empty state is enough: it is filled as after a crash. Otherwise another member sends
//! a snapshot. `repair/state/mod.rs` repairs damage that is found later.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::metrics::RepairMetrics;
use holdfast_base::rt;
use holdfast_base::types::LogId;
use holdfast_proto::peer::HelloRequest;
use holdfast_proto::status_text::START_NEEDS_REPAIR;
use holdfast_store::storage::{EngineError, Store};
use holdfast_store::wal;

use super::first_state::marker;
use super::open::{OpenContext, ResolvedIdentity, open_log, spawn_disk_work};
use super::startup::status::StartupStatus;
use super::{StartError, bootstrap};
use crate::node::io::Io;
use crate::node::settings::Settings;
use crate::raft::{MemberList, PeerPool, SnapshotReceiver};
use crate::repair::{Attempts, fetch_at_start, install_at_start};

/// What recovery needs to know of the log.
struct LogSummary {
    purged: Option<LogId>,
    last_corrupt: Option<u64>,
    has_every_entry: bool,
    /// Peer URLs as of the newest membership entry.
    addresses: BTreeMap<u64, Vec<String>>,
}

/// Whether the state is unusable, and the rest of the data directory is not.
pub fn is_recoverable(error: &StartError) -> bool {
    match error {
        StartError::State { source, .. } => matches!(source, EngineError::Corrupt { .. }),
        StartError::Reading { source, .. } => source.is_corruption(),
        StartError::WalGap { .. } => true,
        _ => false,
    }
}

/// Returns once the state can be opened. Fails with `error` if there is no other member, or if none has sent a whole
/// state within `limit`.
pub async fn recover(
    settings: &Settings,
    io: &Io,
    context: OpenContext<'_>,
    error: StartError,
    limit: Duration,
) -> Result<(), StartError> {
    let OpenContext { resolved, network: (tls, acknowledged), status, metrics } = context;
    let doc = "docs/runbooks/corruption.md#state";
    tracing::error!(event = "damage", %error, doc, "state corrupt");
    let log = read_log(settings, io, resolved).await?;
    let (disk, data_dir) = (Arc::clone(&io.disk), settings.data_dir.clone());
    if log.has_every_entry {
        tracing::warn!(event = "repair", source = "raft log", "state rebuild started");
        metrics.states.inc();
        return spawn_disk_work(move || {
            let set_aside = Store::set_aside(disk.as_ref(), &data_dir);
            let removed = set_aside.and_then(|()| Store::remove_set_aside(disk.as_ref(), &data_dir));
            removed.map_err(|source| StartError::State { dir: data_dir, source })
        })
        .await;
    }
    let peers = PeerPool::new(
        resolved.identity.cluster,
        (resolved.identity.member, settings.role),
        tls.clone(),
        Arc::clone(acknowledged),
    );
    peers.set_addresses(log.addresses.clone());
    let incoming = data_dir.join("incoming");
    let (receiver_disk, root) = (Arc::clone(&disk), incoming.clone());
    let receiver = spawn_disk_work(move || {
        SnapshotReceiver::open(receiver_disk, root).map_err(|source| StartError::Directory { path: incoming, source })
    })
    .await?;
    let index = log.purged.map_or(0, |purged| purged.index).max(log.last_corrupt.unwrap_or(0));
    let fetching = Box::pin(fetch_from_any(settings, &peers, &receiver, index, status, metrics));
    let Some(received) = rt::timeout(limit, fetching).await.unwrap_or(None) else { return Err(error) };
    status.set_waiting(START_NEEDS_REPAIR, "installing a snapshot from another member");
    let (engines, level) = (Arc::clone(&io.engines), settings.feature_level);
    spawn_disk_work(move || {
        install_at_start(engines, &disk, &data_dir, level, &received)
            .map_err(|source| StartError::State { dir: data_dir.clone(), source })
    })
    .await?;
    metrics.states.inc();
    tracing::warn!(event = "repair", source = "snapshot", doc, "state repaired");
    status.clear();
    Ok(())
}

async fn read_log(settings: &Settings, io: &Io, resolved: &ResolvedIdentity) -> Result<LogSummary, StartError> {
    let (settings, io) = (settings.clone(), io.clone());
    let identity = wal::WalIdentity { cluster: resolved.identity.cluster, member: resolved.identity.member };
    spawn_disk_work(move || {
        let (log, found) = open_log(&settings, &io, identity, None)?;
        // The data of a restored state was never in the log.
        let is_restored = marker::is_restored(io.disk.as_ref(), &settings.data_dir)
            .map_err(|source| StartError::Directory { path: settings.data_dir.clone(), source })?;
        let begins_at_first = !is_restored && found.first.is_none_or(|first| first.index == 0);
        Ok(LogSummary {
            purged: found.purged,
            last_corrupt: found.corrupt_entries.last().map(|entry| entry.index),
            has_every_entry: found.purged.is_none() && begins_at_first && found.corrupt_entries.is_empty(),
            addresses: MemberList::at_start(&log, None).addresses(),
        })
    })
    .await
}

/// Returns the directory of a snapshot that another member has sent. `None` if no other member is known.
async fn fetch_from_any(
    settings: &Settings,
    peers: &PeerPool,
    receiver: &SnapshotReceiver,
    index: u64,
    status: &StartupStatus,
    metrics: &RepairMetrics,
) -> Option<PathBuf> {
    let mut attempts = Attempts::default();
    loop {
        // Also finds members whose addresses are no longer in the log.
        let answers = bootstrap::query_peers(settings, peers.dialer(), HelloRequest::default()).await;
        bootstrap::learn_addresses(peers, answers.iter().map(|(_url, answer)| answer));
        if peers.others().is_empty() && bootstrap::other_urls(settings).is_empty() {
            return None;
        }
        match fetch_at_start(peers, receiver, index, metrics).await {
            Ok(dir) => return Some(dir),
            Err(failed) => {
                status.set_waiting(START_NEEDS_REPAIR, format!("waiting for a snapshot from another member: {failed}"));
                attempts.wait(failed).await;
            }
        }
    }
}
