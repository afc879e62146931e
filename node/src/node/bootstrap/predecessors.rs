//! The clusters whose place a restored one takes. It stops them before it serves. See decisions/0040.
//!
//! | the restored cluster has | so it replaces | whose members learn it from |
//! |---|---|---|
//! | an archive with timelines of the backup's line | the clusters of these timelines | a mark in their archive |
//! | a peer URL of the backup's cluster | that cluster | the answer at that URL |
//! | neither | nothing: it is a copy | |
//!
//! A copy that was given production's settings by mistake looks like a replacement. So a cluster that shows life is
//! replaced only if the operator confirms it: one of its members answers, or its uploads go on.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::types::ClusterId;
use holdfast_base::{mutant_active, rt};
use holdfast_proto::peer::{BackupOrigin, ClusterReplacement, HelloRequest};

use super::{CONFIRM_ALWAYS, confirmation_code, confirms, query_urls};
use crate::archive::{Archive, ArchiveError, Liveness};
use crate::net::Dialer;
use crate::node::StartError;
use crate::node::first_state::marker::{self, RestoreOrigin};
use crate::node::first_state::{FirstStateError, NewCluster};
use crate::node::io::Io;
use crate::node::open::spawn_disk_work;
use crate::node::settings::Settings;

/// The leader of a running cluster finds the mark within two seconds, and its members learn of it a second later.
pub const STOP_TIME: Duration = Duration::from_secs(6);

#[derive(Debug, thiserror::Error)]
pub enum PredecessorError {
    #[error(
        "old cluster is running: {signs}; for a copy, give the new members another --archive-url and other peer URLs; \
         to replace it, stop its members, or add --confirm-new-cluster {code}, which stops it for good"
    )]
    Running { signs: String, code: String },
    #[error(
        "archive unreadable: {reason}; the old cluster cannot be stopped through it; repair that, or keep the old \
         members off and add --confirm-new-cluster {code}"
    )]
    Unreadable { reason: String, code: String },
    #[error("old cluster not stopped: {0}; repair the archive, or give the new members another --archive-url")]
    Archive(#[from] ArchiveError),
    #[error("restore rejected: {0}; empty the data directories, and repeat the restore with that and --config-file")]
    Restore(FirstStateError),
}

pub struct Predecessors {
    history_ids: BTreeSet<u64>,
    /// Of their members, without this member's own.
    peer_urls: Vec<String>,
    /// In the archive of the restored cluster, as of [`Self::find`].
    archived: Liveness,
    /// Why that archive cannot be read, and the code that confirms it.
    unreadable: Option<(String, String)>,
    /// Of the restored cluster.
    cluster_name: String,
}

impl Predecessors {
    pub async fn find(settings: &Settings, io: &Io, origin: &BackupOrigin, cluster: &NewCluster) -> Self {
        let (mut timelines, mut unreadable) = (Vec::new(), None);
        if let Some(location) = settings.archive.as_ref().map(|archive| &archive.location) {
            // A cluster with this archive and one of the new addresses is replaced too, whatever its data.
            let peer_urls = origin.peer_urls.iter().chain(cluster.peer_urls()).cloned().collect();
            match Archive::related(&io.open_archive(location), &BackupOrigin { peer_urls, ..origin.clone() }).await {
                Ok(related) => timelines = related,
                Err(error) => {
                    let code =
                        confirmation_code("unmarked", format!("{}{}", location.url, origin.history_id).as_bytes());
                    unreadable = Some((format!("{}: {error}", location.url), code));
                }
            }
        }
        let mut history_ids: BTreeSet<u64> = timelines.iter().map(|timeline| timeline.history_id).collect();
        let mut peer_urls: BTreeSet<&String> = timelines.iter().flat_map(|timeline| &timeline.peer_urls).collect();
        if cluster.takes_peer_url_of(origin) || history_ids.contains(&origin.history_id) {
            history_ids.insert(origin.history_id);
            peer_urls.extend(&origin.peer_urls);
        }
        history_ids.remove(&0);
        let peer_urls =
            peer_urls.into_iter().filter(|url| !settings.advertise_peer_urls.contains(url)).cloned().collect();
        let cluster_name = settings.cluster_name.clone();
        Self { history_ids, peer_urls, archived: Liveness::of(timelines), unreadable, cluster_name }
    }

    /// For a directory that was restored without `init`, and so without the member's settings. Call it before the other
    /// members are queried, because the new cluster soon has a timeline too.
    /// Also returns why the cluster must not start, if there is a reason.
    pub async fn at_first_start(
        settings: &Settings,
        io: &Io,
        dialer: &Dialer,
    ) -> Result<Option<(Self, Option<PredecessorError>)>, StartError> {
        let (disk, path) = (Arc::clone(&io.disk), settings.data_dir.clone());
        let read = move || marker::read_origin(&*disk, &path).map_err(|source| StartError::Directory { path, source });
        let Some(RestoreOrigin { backup, checks }) = spawn_disk_work(read).await? else { return Ok(None) };
        let cluster =
            NewCluster { members: settings.initial_cluster.clone(), awaited: Vec::new(), token: String::new() };
        let old = Self::find(settings, io, &backup, &cluster).await;
        let mut obstacle = old.check_stopped(dialer, &settings.confirmed_new_cluster).await.err();
        // Without timelines, the archive has nothing to compare, or the operator has confirmed that it is unreadable.
        if let Some(checks) = checks.filter(|_| obstacle.is_none() && !old.archived.timelines.is_empty()) {
            obstacle = Box::pin(checks.run(&backup, settings, io)).await.err().map(PredecessorError::Restore);
        }
        Ok(Some((old, obstacle)))
    }

    pub fn is_empty(&self) -> bool {
        self.history_ids.is_empty() && self.archived.timelines.is_empty()
    }

    pub fn history_ids(&self) -> Vec<u64> {
        self.history_ids.iter().copied().collect()
    }

    /// Fails if one of them may be running, unless the operator has confirmed that. Returns whether one is.
    pub async fn check_stopped(&self, dialer: &Dialer, confirmation: &str) -> Result<bool, PredecessorError> {
        if let Some((reason, code)) = self.unreadable.clone()
            && !confirms(confirmation, &code)
            && !confirms(confirmation, CONFIRM_ALWAYS)
        {
            return Err(PredecessorError::Unreadable { reason, code });
        }
        let mut signs = self.answering_members(dialer).await;
        if signs.is_empty() {
            let uploading = self.archived.uploading_cluster().await?;
            signs.extend(uploading.map(|cluster| format!("{cluster} uploads to this archive")));
        }
        // Of all of them, so that it stays the same while members start and stop.
        let code = confirmation_code("replace", format!("{:?}", self.history_ids).as_bytes());
        if signs.is_empty() || confirms(confirmation, &code) {
            return Ok(!signs.is_empty());
        }
        Err(PredecessorError::Running { signs: signs.join(", "), code })
    }

    /// Checks again, because they may have returned meanwhile, and marks their timelines.
    pub async fn replace(&self, by: ClusterId, dialer: &Dialer, confirmation: &str) -> Result<(), PredecessorError> {
        let is_running = self.check_stopped(dialer, confirmation).await?;
        let cluster_name = self.cluster_name.clone();
        let replacement = ClusterReplacement {
            cluster_id: by.0,
            cluster_name,
            replaced_history_ids: self.history_ids(),
            ..Default::default()
        };
        for timeline in self.archived.timelines.iter().filter(|_| !mutant_active!(RestoreLeavesNoMark)) {
            timeline.archive.put_replacement(&replacement).await?;
            tracing::info!(event = "restore", timeline = timeline.archive.timeline(), "old cluster marked as replaced");
        }
        if is_running {
            rt::sleep(STOP_TIME).await;
        }
        Ok(())
    }

    async fn answering_members(&self, dialer: &Dialer) -> Vec<String> {
        let mut answers = query_urls(&self.peer_urls, dialer, HelloRequest::default()).await.answers;
        answers.retain(|(_, hello)| {
            let is_stopped = hello.replacement.as_ref().is_some_and(|by| by.replaces(hello.history_id));
            self.history_ids.contains(&hello.history_id) && !is_stopped
        });
        answers
            .iter()
            .map(|(url, hello)| format!("a member of {} answers at {url}", ClusterId(hello.cluster_id)))
            .collect()
    }
}
