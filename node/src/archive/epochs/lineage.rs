//! The timelines that restores have made from one another, and the marks of those that were replaced (decisions/0040).
//!
//! ```text
//! epochs/<id of the restored cluster>-<digest>      in each timeline that it replaces
//! ```
//!
//! The marks are beside the records of promotions, so that one listing finds both.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::{try_join, try_join_all};
use holdfast_base::rt;
use holdfast_proto::archive::{LogEnd, ReplacementRecord};
use holdfast_proto::peer::{BackupOrigin, ClusterReplacement};

use crate::archive::error::split_damage;
use crate::archive::objects::{BASES, ENDS, EPOCHS, PROBES, numbers_in};
use crate::archive::{Archive, ArchiveError, ArchiveStore, ObjectInfo};

/// For a few small requests to each timeline.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);

/// A timeline of the same line of restores as a backup.
#[derive(Clone, Debug)]
pub struct RelatedTimeline {
    pub archive: Archive,
    pub cluster_id: u64,
    pub history_id: u64,
    /// Empty if it has no whole base.
    pub cluster_name: String,
    /// Of its members, as of its newest base.
    pub peer_urls: Vec<String>,
    /// `None` if it has no whole base.
    pub base_unix_ms: Option<u64>,
    /// Of its oldest base.
    pub first_unix_ms: Option<u64>,
    /// See [`Archive::last_sign_of_life`].
    pub last_sign_of_life: Option<ObjectInfo>,
    pub replaced_by: Option<ClusterReplacement>,
    /// The timeline from which it was restored; empty if there is none.
    parent: String,
}

impl RelatedTimeline {
    async fn read(archive: Archive) -> Result<Self, ArchiveError> {
        let bases = archive.list_bases().await?;
        let first_unix_ms = bases.first().and_then(|(_, key)| numbers_in(key, BASES)).map(|[_, created]| created);
        let base = match bases.last() {
            Some((_, key)) => split_damage(archive.get_base(key).await)?.ok(),
            None => None,
        };
        let base_unix_ms = base.as_ref().map(|base| base.info.created_unix_ms);
        let cluster_name = base.as_ref().map(|base| base.cluster_name().to_owned()).unwrap_or_default();
        let cluster = base.and_then(|base| base.manifest.cluster).unwrap_or_default();
        let (cluster_id, history_id) = archive.ids();
        Ok(Self {
            cluster_id,
            history_id,
            cluster_name,
            peer_urls: cluster.members.iter().filter_map(|it| Some(it.split_once('=')?.1.to_owned())).collect(),
            base_unix_ms,
            first_unix_ms,
            last_sign_of_life: archive.last_sign_of_life().await?,
            replaced_by: archive.find_replacement().await?,
            parent: cluster.parent_timeline,
            archive,
        })
    }

    /// Restores from before feature level 6 have left no mark. One that has run beside its source is a copy.
    fn is_followed_by(&self, other: &Self) -> bool {
        let is_marked = self.replaced_by.as_ref().is_some_and(|by| by.cluster_id == other.cluster_id);
        let has_ended_before = self.last_upload_unix_ms() <= other.first_unix_ms;
        is_marked || (other.parent == self.archive.timeline() && has_ended_before)
    }

    /// When its cluster last uploaded, as far as a listing shows.
    pub fn last_upload_unix_ms(&self) -> Option<u64> {
        self.last_sign_of_life.as_ref().map(|object| object.modified_unix_ms).max(self.base_unix_ms)
    }

    /// Of `all`: the timeline of a backup's cluster, those that it has followed, and those that have followed any of
    /// them. A timeline with one of the backup's peer URLs counts too, because not every backup records its history.
    pub fn select(all: Vec<Self>, origin: &BackupOrigin) -> Vec<Self> {
        let histories: BTreeSet<_> = origin.replaced_history_ids.iter().chain([&origin.history_id]).collect();
        let (mut related, mut others): (Vec<_>, Vec<_>) = all.into_iter().partition(|timeline| {
            histories.contains(&timeline.history_id)
                || timeline.peer_urls.iter().any(|url| origin.peer_urls.contains(url))
        });
        let are_linked = |a: &Self, b: &Self| a.is_followed_by(b) || b.is_followed_by(a);
        while let Some(at) = others.iter().position(|other| related.iter().any(|known| are_linked(known, other))) {
            related.push(others.remove(at));
        }
        related
    }
}

impl Archive {
    pub async fn read_timelines(store: &ArchiveStore) -> Result<Vec<RelatedTimeline>, ArchiveError> {
        let reading = async {
            let archives = Self::timelines(store).await?.into_iter().map(|timeline| Self::new(store, &timeline));
            try_join_all(archives.map(|archive| RelatedTimeline::read(archive.passing_unreadable()))).await
        };
        let no_answer = |_elapsed| ArchiveError::Local(format!("no answer in {SEARCH_TIMEOUT:?}"));
        rt::timeout(SEARCH_TIMEOUT, Box::pin(reading)).await.map_err(no_answer)?
    }

    /// See [`RelatedTimeline::select`].
    pub async fn related(store: &ArchiveStore, origin: &BackupOrigin) -> Result<Vec<RelatedTimeline>, ArchiveError> {
        Ok(RelatedTimeline::select(Self::read_timelines(store).await?, origin))
    }

    /// What a restore can learn of this timeline's cluster before it downloads a state.
    pub async fn origin(&self) -> Result<BackupOrigin, ArchiveError> {
        let RelatedTimeline { history_id, peer_urls, .. } = RelatedTimeline::read(self.clone()).await?;
        Ok(BackupOrigin { history_id, peer_urls, ..BackupOrigin::default() })
    }

    /// A cluster with a quorum writes a new one within [`crate::archive::LOG_END_INTERVAL`] of a
    /// [signal](Self::signal), and every minute without one: a record of the log's end, or else a probe.
    pub async fn last_sign_of_life(&self) -> Result<Option<ObjectInfo>, ArchiveError> {
        let (ends, probes) = try_join(self.list(ENDS), self.list(PROBES)).await?;
        Ok(ends.into_iter().chain(probes).max_by_key(|object| (object.modified_unix_ms, object.key.clone())))
    }

    /// Writes a probe, and returns its key. Deletes the `previous` one if it can; retention deletes the others.
    pub async fn put_sign_of_life(&self, previous: Option<String>) -> Result<String, ArchiveError> {
        let empty = LogEnd { timeline: self.timeline().to_owned(), ..LogEnd::default() };
        let key = self.put_message(PROBES, &[rt::wall_unix_ms()], empty).await?;
        if let Some(previous) = previous.filter(|previous| *previous != key) {
            let _left_to_retention = self.delete(&previous).await;
        }
        Ok(key)
    }

    /// The cluster that has replaced this timeline. Of several, the last one.
    pub async fn find_replacement(&self) -> Result<Option<ClusterReplacement>, ArchiveError> {
        self.replacement_among(&self.list(EPOCHS).await?).await
    }

    /// Passes over damaged marks, so that an object that anyone can add to the store neither stops a cluster nor hides
    /// a mark.
    pub(super) async fn replacement_among(
        &self,
        objects: &[ObjectInfo],
    ) -> Result<Option<ClusterReplacement>, ArchiveError> {
        let mut marks: Vec<_> = objects.iter().filter(|it| numbers_in::<1>(&it.key, EPOCHS).is_some()).collect();
        marks.sort_by_key(|object| object.modified_unix_ms);
        for object in marks.into_iter().rev() {
            let record = self.get_message(&object.key, |record: &ReplacementRecord| &record.timeline).await;
            let replacement = split_damage(record)?.ok().and_then(|record| record.replacement);
            if let Some(replacement) = replacement.filter(|it| it.replaces(self.ids().1)) {
                return Ok(Some(replacement));
            }
        }
        Ok(None)
    }

    pub async fn put_replacement(&self, replacement: &ClusterReplacement) -> Result<(), ArchiveError> {
        let record = ReplacementRecord { timeline: self.timeline().to_owned(), replacement: Some(replacement.clone()) };
        self.signaled(self.put_message(EPOCHS, &[replacement.cluster_id], record)).await
    }
}
