//! Records of promotions, through which clusters find each other (decisions/0036).
//!
//! ```text
//! epochs/<number>-<first revision if it was forced, otherwise 0>-<digest>
//! ```
//!
//! Each cluster records the epochs that it enters in its own timeline. A forced one is also put into the timelines of
//! the clusters that may still be primaries, where it is *the mark*. Retention keeps them all.

mod lineage;
mod liveness;
mod secondaries;

use bytes::Bytes;
use holdfast_proto::archive::EpochRecord;
use holdfast_proto::log::Epoch;
use holdfast_proto::peer::ClusterReplacement;
use holdfast_proto::v1::ReplicatedCluster;
use prost::Message as _;

pub use self::lineage::RelatedTimeline;
pub use self::liveness::{Liveness, OBSERVATION_TIME};
use super::error::split_damage;
use super::objects::{EPOCHS, numbers_in};
use super::{Archive, ArchiveError, ObjectInfo};

/// For three clusters with all their URLs.
const RECORD_BYTES_MAX: usize = 64 * 1024;
/// Leaves revisions for a later promotion, and for its writes.
const JUMP_MAX: i64 = i64::MAX / 2;

fn is_valid(epoch: &Epoch) -> bool {
    let old = epoch.fork.iter().flat_map(|fork| fork.old_primary.iter().chain(&fork.old_successor));
    let clusters = epoch.primary.iter().chain(old);
    let mut texts = clusters.flat_map(|it| it.client_urls.iter().chain([&it.name, &it.archive_url, &it.timeline]));
    epoch.primary.is_some() && epoch.start.is_some() && texts.all(|text| !text.contains(char::is_control))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EpochEntry {
    pub number: u64,
    /// See [`Epoch::jump`].
    pub jump: i64,
    key: String,
}

impl EpochEntry {
    fn parse(ObjectInfo { key, .. }: ObjectInfo) -> Option<Self> {
        let [number, jump] = numbers_in(&key, EPOCHS)?;
        Some(Self { number, jump: jump.try_into().ok().filter(|jump| *jump <= JUMP_MAX)?, key })
    }

    pub fn is_of(&self, epoch: &Epoch) -> bool {
        (self.number, self.jump) == (epoch.number, epoch.jump())
    }
}

impl Archive {
    /// By their numbers.
    pub async fn list_epochs(&self) -> Result<Vec<EpochEntry>, ArchiveError> {
        Ok(self.list(EPOCHS).await?.into_iter().filter_map(EpochEntry::parse).collect())
    }

    /// The same, and from the same listing the cluster that has replaced this timeline.
    pub async fn list_epochs_and_replacement(
        &self,
    ) -> Result<(Vec<EpochEntry>, Option<ClusterReplacement>), ArchiveError> {
        let objects = self.list(EPOCHS).await?;
        let replacement = self.replacement_among(&objects).await?;
        Ok((objects.into_iter().filter_map(EpochEntry::parse).collect(), replacement))
    }

    /// `None` if it is of another history than that of `origin`, or invalid. Clusters keep it in their state and
    /// show it, and a cluster puts its mark wherever a record points.
    pub async fn get_epoch(&self, entry: &EpochEntry, origin: &str) -> Result<Option<Epoch>, ArchiveError> {
        Ok(self.get_valid_epoch(entry).await?.filter(|epoch| epoch.origin == origin))
    }

    /// The primary after the last promotion that this timeline knows of, if that is another cluster.
    pub async fn other_primary(&self) -> Result<Option<ReplicatedCluster>, ArchiveError> {
        let listed = self.list_epochs().await?;
        let mut epochs = Vec::new();
        for entry in listed.last().into_iter().chain(listed.iter().max_by_key(|entry| entry.jump)) {
            epochs.extend(split_damage(self.get_valid_epoch(entry).await)?.ok().flatten());
        }
        let last = epochs.into_iter().max_by_key(|it| (it.fork.as_ref().map(|fork| fork.first_revision), it.number));
        Ok(last.and_then(|epoch| epoch.primary).filter(|primary| primary.timeline != self.timeline()))
    }

    async fn get_valid_epoch(&self, entry: &EpochEntry) -> Result<Option<Epoch>, ArchiveError> {
        let decode =
            |content: Bytes| Ok(Some(content).filter(|it| it.len() <= RECORD_BYTES_MAX).map(EpochRecord::decode));
        let record = self.get(&entry.key, decode).await?.and_then(Result::ok);
        let epoch = record.filter(|record| record.timeline == self.timeline()).and_then(|record| record.epoch);
        Ok(epoch.filter(|epoch| entry.is_of(epoch) && is_valid(epoch)))
    }

    /// Also `None` if it is damaged, so that an object that anyone can add to the store hides no mark.
    pub async fn get_whole_epoch(&self, entry: &EpochEntry, origin: &str) -> Result<Option<Epoch>, ArchiveError> {
        Ok(split_damage(self.get_epoch(entry, origin).await)?.ok().flatten())
    }

    /// The forced promotion with the highest revision among `listed`, above `jump`.
    pub async fn last_forced(
        &self,
        mut listed: Vec<EpochEntry>,
        jump: i64,
        origin: &str,
    ) -> Result<Option<Epoch>, ArchiveError> {
        listed.sort_by_key(|entry| entry.jump);
        for entry in listed.iter().rev().take_while(|entry| entry.jump > jump) {
            if let Some(epoch) = self.get_whole_epoch(entry, origin).await? {
                return Ok(Some(epoch));
            }
        }
        Ok(None)
    }

    pub async fn put_epoch(&self, epoch: &Epoch) -> Result<(), ArchiveError> {
        let record = EpochRecord { timeline: self.timeline().to_owned(), epoch: Some(epoch.clone()) };
        self.signaled(self.put_message(EPOCHS, &[epoch.number, epoch.jump().unsigned_abs()], record)).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_proto::log::SourcePosition;
    use holdfast_proto::v1::Fork;

    use super::*;
    use crate::archive::objects::key_of;
    use crate::archive::{ArchiveStore, MemoryObjectStore, PutMode};

    #[tokio::test]
    async fn foreign_and_crafted_marks_do_not_count_and_hide_none() {
        let archive = Archive::new(&ArchiveStore::without_key(Arc::new(MemoryObjectStore::default())), "own");
        let mark = |origin: &str, name: String, first_revision| Epoch {
            origin: origin.to_owned(),
            primary: Some(ReplicatedCluster { name, ..ReplicatedCluster::default() }),
            start: Some(SourcePosition::default()),
            fork: Some(Fork { first_revision, ..Fork::default() }),
            is_forced: true,
            ..Epoch::default()
        };
        let marks = [
            mark("own", "west".into(), 5),
            mark("other", "west".into(), 6),
            mark("own", "\x1b[2J".into(), 7),
            mark("own", "x".repeat(RECORD_BYTES_MAX), 8),
            mark("own", "west".into(), i64::MAX),
        ];
        for mark in &marks {
            archive.put_epoch(mark).await.unwrap();
        }
        let junk = archive.path(&key_of(EPOCHS, &[9, 9], &[0; 32]));
        archive.store().put(&junk, Bytes::from("junk"), PutMode::Create).await.unwrap();
        let last = async |jump| archive.last_forced(archive.list_epochs().await.unwrap(), jump, "own").await.unwrap();
        assert_eq!((last(0).await, last(5).await), (Some(marks[0].clone()), None));
    }
}
