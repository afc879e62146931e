//! The start of a member whose cluster was replaced by a restore (decisions/0040). It never ends.
//!
//! The member keeps running, so that `status` and the probes show the reason, and so that its peers learn it too.
//! Its data stays as it is. `member/replaced.rs` leads a running member here. After a recovery, the member restarts
//! instead (`recovery/switch.rs`).

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_proto::peer::{ClusterReplacement, HelloRequest};
use holdfast_proto::status_text::CLUSTER_REPLACED;

use super::router::{SwappableRouter, bootstrap_peer_routes};
use super::status::StartupStatus;
use crate::archive::Archive;
use crate::member::replaced;
use crate::net::Dialer;
use crate::node::StartError;
use crate::node::bootstrap::query_peers;
use crate::node::io::Io;
use crate::node::open::{ResolvedIdentity, spawn_disk_work};
use crate::node::settings::Settings;
use crate::raft::Acknowledged;

/// A member starts without its archive after this time, and checks it again while it runs.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(2);
const QUERY_INTERVAL: Duration = Duration::from_secs(5);

/// What a member needs to stay stopped.
pub struct StoppedMember<'a> {
    pub settings: &'a Settings,
    pub io: &'a Io,
    pub resolved: &'a ResolvedIdentity,
    pub acknowledged: &'a Arc<Acknowledged>,
    pub router: &'a SwappableRouter,
    pub status: &'a StartupStatus,
}

impl StoppedMember<'_> {
    /// Does not return if an earlier run has found a replacement.
    pub async fn check_file(&self) -> Result<(), StartError> {
        let (disk, path) = (Arc::clone(&self.io.disk), self.settings.data_dir.clone());
        let load = move || replaced::load(&*disk, &path).map_err(|source| StartError::Directory { path, source });
        match spawn_disk_work(load).await? {
            Some(replacement) => self.stay(replacement).await,
            None => Ok(()),
        }
    }

    /// Does not return if the answers of the peers, or the archive, show a replacement.
    pub async fn check_evidence(&self, from_peers: Result<(), StartError>) -> Result<(), StartError> {
        let replacement = match from_peers {
            Err(StartError::Replaced(replacement)) => replacement,
            other => match self.find_in_archive().await {
                Some(replacement) => replacement,
                None => return other,
            },
        };
        self.stop(replacement).await
    }

    /// Never returns. For a start that waits for the other members, which a recovery may have taken away.
    pub async fn watch_peers<T>(&self, dialer: &Dialer) -> T {
        let (cluster, history) = (self.resolved.identity.cluster.0, self.acknowledged.history_id());
        loop {
            rt::sleep(QUERY_INTERVAL).await;
            let answers = query_peers(self.settings, dialer, HelloRequest::default()).await;
            let mut replacements = answers.into_iter().filter_map(|(_, hello)| hello.replacement);
            if let Some(replacement) = replacements.find(|it| it.is_recovery() && it.stops(cluster, history)) {
                return self.stop(replacement).await;
            }
        }
    }

    async fn stop<T>(&self, replacement: ClusterReplacement) -> T {
        replaced::store(&self.io.disk, &self.settings.data_dir, &replacement).await;
        if replacement.is_recovery() {
            self.io.halt.restart(&format!("cluster replaced by {replacement}"), "docs/runbooks/recover.md");
            return std::future::pending().await;
        }
        self.stay(replacement).await
    }

    /// Adds the replacement to this member's answers, until it is open.
    pub fn announce(&self, replacement: ClusterReplacement) {
        let (record, identity) = (Arc::clone(&self.resolved.bootstrap_record), &self.resolved.identity);
        self.router.replace(bootstrap_peer_routes(record, identity, self.acknowledged, Some(replacement)));
    }

    async fn find_in_archive(&self) -> Option<ClusterReplacement> {
        let store = self.io.open_archive(&self.settings.archive.as_ref()?.location);
        let timeline = Archive::timeline_of(self.resolved.identity.cluster, self.acknowledged.history_id());
        let archive = Archive::new(&store, &timeline).without_retries();
        rt::timeout(ARCHIVE_TIMEOUT, Box::pin(archive.find_replacement())).await.ok()?.ok()?
    }

    async fn stay<T>(&self, replacement: ClusterReplacement) -> T {
        let by = replacement.to_string();
        tracing::error!(
            event = "restore",
            by,
            doc = "docs/runbooks/wrong-data.md#cluster-replaced",
            "cluster replaced"
        );
        self.status.set_waiting(CLUSTER_REPLACED, format!("the restored cluster {by} has taken its place"));
        self.announce(replacement);
        std::future::pending().await
    }
}
