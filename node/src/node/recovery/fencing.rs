//! Stops the old cluster for the recovered one.
//!
//! The old members probe the host's address, and stop when they find its answer there. Those that are cut off from it
//! find the mark in their archive. Both come after the commit, so no crash leaves them stopped without a successor.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use holdfast_base::types::ClusterId;
use holdfast_base::{mutant_active, rt};
use holdfast_proto::peer::{ClusterReplacement, RecoveryRecord};
use holdfast_store::state::{self, RevisionJump};
use holdfast_store::storage::{EngineError, View};

use super::source::in_time;
use super::survey::{Reply, query};
use crate::archive::{Archive, ArchiveError, ArchiveStore};
use crate::member::Member;
use crate::net::Dialer;
use crate::node::StartError;
use crate::node::bootstrap::predecessors::STOP_TIME;
use crate::node::io::Io;
use crate::node::open::OpenedData;
use crate::node::settings::Settings;
use crate::node::startup::replaced::StoppedMember;

const QUERY_INTERVAL: Duration = Duration::from_millis(50);
/// Members probe each other every second.
const NOTICE_TIME: Duration = Duration::from_secs(2);
const RETRY_BACKOFF: rt::Backoff = rt::Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
const STATE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// On the host, before it issues a revision: returns when the old cluster cannot commit a write any more.
pub async fn stop_old_cluster(
    member: &StoppedMember<'_>,
    dialer: &Dialer,
    opened: &OpenedData,
) -> Result<(), StartError> {
    let settings = member.settings;
    let engine = opened.store.engine();
    let pending = pending_recovery(&*engine.view(), member.resolved.identity.cluster, &settings.cluster_name);
    let pending = pending.map_err(|source| StartError::State { dir: settings.data_dir.clone(), source })?;
    let Some((replacement, RecoveryRecord { stops_needed: needed, running_urls, voter_urls, .. })) = pending else {
        return Ok(());
    };
    member.announce(replacement.clone());
    if mutant_active!(RecoveredClusterServesAtOnce) {
        return Ok(());
    }
    // A client fails while its endpoints belong to two clusters.
    let all_running = join_all(running_urls.iter().map(|url| wait_until_stopped(url, dialer, &replacement)));
    let _stopped_or_late = rt::timeout(NOTICE_TIME, Box::pin(all_running)).await;
    let waiting = format!("the recovered cluster waits until {needed} more of the old voters have stopped");
    member.status.set(format!("{waiting}; let them reach this member or the archive, or empty them"));
    let mut stopping: FuturesUnordered<_> =
        voter_urls.iter().map(|url| wait_until_stopped(url, dialer, &replacement)).collect();
    let enough_stopped = async {
        for _ in 0..needed {
            if stopping.next().await.is_none() {
                std::future::pending::<()>().await;
            }
        }
    };
    let through_archive = async {
        mark_archive(settings, member.io, &replacement).await;
        if settings.archive.is_some() { rt::sleep(STOP_TIME).await } else { std::future::pending().await }
    };
    tokio::select! {
        biased;
        () = enough_stopped => {}
        () = through_archive => {}
    }
    member.status.clear();
    Ok(())
}

/// `None` unless the state is of a recovery, and has issued no revision yet.
fn pending_recovery(
    view: &dyn View,
    cluster: ClusterId,
    name: &str,
) -> Result<Option<(ClusterReplacement, RecoveryRecord)>, EngineError> {
    if RevisionJump::pending(view)?.is_none() {
        return Ok(None);
    }
    Ok(state::replacement(view, cluster, name)?.zip(state::recovery(view)?))
}

async fn wait_until_stopped(url: &str, dialer: &Dialer, replacement: &ClusterReplacement) {
    loop {
        match query(url, dialer).await {
            Reply::Empty(_) => return,
            // It has lost its disk, or belongs to another cluster.
            Reply::Hello(hello) if hello.is_fresh && hello.history_id == 0 => return,
            Reply::Hello(hello) if hello.history_id != 0 && !replacement.replaces(hello.history_id) => return,
            Reply::Hello(_) | Reply::Silence => rt::sleep(QUERY_INTERVAL).await,
        }
    }
}

/// Returns when all replaced timelines have the mark.
async fn mark_archive(settings: &Settings, io: &Io, replacement: &ClusterReplacement) {
    let Some(archive) = &settings.archive else { return };
    let (store, mut backoff) = (io.open_archive(&archive.location), RETRY_BACKOFF);
    while let Err(reason) = in_time(put_marks(&store, replacement)).await {
        tracing::warn!(reason, doc = "docs/runbooks/recover.md", "old cluster not marked as replaced, retrying");
        rt::sleep(backoff.next_delay()).await;
    }
}

async fn put_marks(store: &ArchiveStore, replacement: &ClusterReplacement) -> Result<(), ArchiveError> {
    for timeline in Archive::timelines(store).await? {
        let archive = Archive::new(store, &timeline).without_retries();
        let is_older = |mark: ClusterReplacement| mark.recovered_unix_ms < replacement.recovered_unix_ms;
        if replacement.replaces(archive.ids().1) && archive.find_replacement().await?.is_none_or(is_older) {
            archive.put_replacement(replacement).await?;
            tracing::info!(event = "restore", timeline, "old cluster marked as replaced");
        }
    }
    Ok(())
}

/// On each member, because the host may be lost before the archive is back.
pub async fn run_marking(member: Arc<Member>, settings: Settings, io: Io) {
    while !member.applied_members().is_ok_and(|applied| !applied.members.is_empty()) {
        rt::sleep(STATE_POLL_INTERVAL).await;
    }
    if let Some(replacement) = member.replacement().filter(ClusterReplacement::is_recovery) {
        mark_archive(&settings, &io, &replacement).await;
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::types::Revision;
    use holdfast_store::storage::{Batch, Column, empty_engine};

    use super::*;

    #[test]
    fn unreadable_record_is_not_taken_for_a_missing_one() {
        let engine = empty_engine();
        RevisionJump { issued: Revision(5), at_least: Revision(9) }.store(&*engine).unwrap();
        assert!(pending_recovery(&*engine.view(), ClusterId(1), "prod").unwrap().is_none());

        let mut damage = Batch::default();
        damage.put(Column::Meta, "recovery", &b"\xff"[..]);
        engine.write(damage).unwrap();
        assert!(pending_recovery(&*engine.view(), ClusterId(1), "prod").is_err());
    }
}
