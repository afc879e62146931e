//! Records of promotions, through which clusters find each other (decisions/0036).
//!
//! ```text
//! epochs/<number>-<first revision if it was forced, otherwise 0>-<digest>
//! ```
//!
//! Each cluster records the epochs that it enters in its own timeline. A forced one is also put into the timelines of
//! the clusters that may still be primaries, where it is *the mark*. Retention keeps them all.

use holdfast_proto::archive::EpochRecord;
use holdfast_proto::log::Epoch;

use super::error::split_damage;
use super::objects::{EPOCHS, numbers_in};
use super::{Archive, ArchiveError, ObjectInfo};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EpochEntry {
    pub number: u64,
    /// See [`Epoch::jump`].
    pub jump: i64,
    key: String,
}

impl EpochEntry {
    pub fn is_of(&self, epoch: &Epoch) -> bool {
        (self.number, self.jump) == (epoch.number, epoch.jump())
    }
}

impl Archive {
    /// By their numbers.
    pub async fn list_epochs(&self) -> Result<Vec<EpochEntry>, ArchiveError> {
        let parse = |ObjectInfo { key, .. }| {
            let [number, jump] = numbers_in(&key, EPOCHS)?;
            Some(EpochEntry { number, jump: jump.try_into().ok()?, key })
        };
        Ok(self.list(EPOCHS).await?.into_iter().filter_map(parse).collect())
    }

    /// Another timeline in the same store that was restored from this one.
    pub async fn find_restored(&self) -> Result<Option<String>, ArchiveError> {
        for other in self.other_timelines().await? {
            if let Some((_, key)) = other.list_bases().await?.pop()
                && let Ok(base) = split_damage(other.get_base(&key).await)?
                && base.manifest.cluster.is_some_and(|cluster| cluster.parent_timeline == self.timeline())
            {
                return Ok(Some(other.timeline().to_owned()));
            }
        }
        Ok(None)
    }

    pub async fn get_epoch(&self, entry: &EpochEntry) -> Result<Epoch, ArchiveError> {
        let record = self.get_message(&entry.key, |record: &EpochRecord| &record.timeline).await?;
        let epoch = record.epoch.filter(|epoch| entry.is_of(epoch) && epoch.primary.is_some() && epoch.start.is_some());
        epoch.ok_or_else(|| ArchiveError::damaged(&entry.key, "content does not match the name"))
    }

    pub async fn put_epoch(&self, epoch: &Epoch) -> Result<(), ArchiveError> {
        let record = EpochRecord { timeline: self.timeline().to_owned(), epoch: Some(epoch.clone()) };
        self.put_message(EPOCHS, &[epoch.number, epoch.jump().unsigned_abs()], record).await.map(drop)
    }
}
